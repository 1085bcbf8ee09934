//! Checks that the sweeps stay in the corpora of the handshake targets, where `corpus.rs` and libFuzzer run
//! them.

use replink_fuzz::sweep::Sweep;

use crate::support::inputs;

fn sweeps(target: &str) -> Vec<String> {
    let [corpus, _] = inputs(target);
    let texts = corpus.into_iter().filter_map(|input| String::from_utf8(input).ok());
    texts.filter(|text| text.starts_with("sweep v")).map(|text| text.trim_end().to_owned()).collect()
}

#[test]
fn both_handshake_targets_have_the_same_valid_sweeps() {
    let committed = sweeps("acceptor");
    assert_eq!(committed, sweeps("dialer"));
    for sweep in &committed {
        assert!(Sweep::parse(sweep.as_bytes()).is_some(), "`{sweep}` is not a valid sweep");
    }
    assert!(replink_fuzz::acceptor::run(b"sweep v1").swept > 0);
    assert!(replink_fuzz::dialer::run(b"sweep v1").swept > 0);
    for handshake in ["v1", "v2", "v2 sealed shares", "v2 introduction"] {
        for keys in ["", " pair"] {
            let sweep = format!("sweep {handshake}{keys}");
            assert!(committed.contains(&sweep), "the corpora lack `{sweep}`");
        }
    }
}
