//! Runs the Verifpal models against an active attacker. The cases cover the properties that hold, those known
//! not to, and weakened variants in which an attack must be found.

use std::fs;
use std::path::Path;
use std::process::Command;

const MODELS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/verifpal");

struct Case {
    /// A description for the test's output.
    name: &'static str,
    model: &'static str,
    /// Text replacements to apply to the model file, as pairs of old and new text.
    changes: &'static [(&'static str, &'static str)],
    /// The number of concurrent sessions per end. Attacks that need only one are found faster with one.
    sessions: u8,
    /// The queries for which an attack must be found. All others must hold.
    broken: &'static [&'static str],
}

const VERSION_2: &[Case] = &[
    Case {
        name: "version 2 with flags 4 and 8, and a secret that leaks later",
        model: "version_2",
        changes: &[],
        sessions: 2,
        broken: &[],
    },
    Case {
        name: "without flag 4 a leaked secret decrypts recorded traffic",
        model: "version_2",
        changes: &[("DH_KEX(share_a, private_d)", "nil"), ("DH_KEX(share_d, private_a)", "nil")],
        sessions: 1,
        broken: &["confidentiality? frame_d", "confidentiality? frame_a"],
    },
    Case {
        name: "without flag 8 frames can be read and modified",
        model: "version_2",
        changes: &[
            ("AEAD_ENC(MAC(session_d, to_acceptor), number, frame_d, nil)", "CONCAT(number, frame_d)"),
            ("AEAD_DEC(MAC(session_a, to_acceptor), number, record_d, nil)?", "HASH(record_d)"),
        ],
        sessions: 1,
        broken: &["confidentiality? frame_d", "authentication? Dialer -> Acceptor: record_d"],
    },
    Case {
        name: "the shared secret allows impersonating any replica",
        model: "version_2",
        changes: &[("generates nonce_d", "leaks secret\n\tgenerates nonce_d")],
        sessions: 1,
        broken: &[
            "confidentiality? frame_d",
            "confidentiality? frame_a",
            "authentication? Dialer -> Acceptor: mac_d",
            "authentication? Acceptor -> Dialer: mac_a",
            "authentication? Dialer -> Acceptor: record_d",
            "authentication? Acceptor -> Dialer: record_a",
            "authentication? Dialer -> Acceptor: fields_d",
            "authentication? Acceptor -> Dialer: fields_a",
            "equivalence? session_d, session_a",
        ],
    },
    Case {
        name: "weakened: the MACs omit the fields of the Challenge",
        model: "version_2",
        changes: &[("CONCAT(nonce_a, fields_a, share_a)", "CONCAT(nonce_a, share_a)")],
        sessions: 1,
        broken: &["authentication? Acceptor -> Dialer: fields_a"],
    },
    Case {
        name: "weakened: the MACs omit the fields of the Hello",
        model: "version_2",
        changes: &[("CONCAT(nonce_d, fields_d, share_d)", "CONCAT(nonce_d, share_d)")],
        sessions: 1,
        broken: &["authentication? Dialer -> Acceptor: fields_d"],
    },
    Case {
        name: "weakened: the MACs omit the shares",
        model: "version_2",
        changes: &[
            ("CONCAT(nonce_d, fields_d, share_d)", "CONCAT(nonce_d, fields_d)"),
            ("CONCAT(nonce_a, fields_a, share_a)", "CONCAT(nonce_a, fields_a)"),
        ],
        sessions: 1,
        broken: &["equivalence? session_d, session_a"],
    },
    Case {
        name: "weakened: both directions have the same key for records",
        model: "version_2",
        changes: &[("to_dialer)", "to_acceptor)")],
        sessions: 1,
        broken: &["authentication? Acceptor -> Dialer: record_a"],
    },
];

/// The queries that fail in version 1 by design.
const CLEAR: [&str; 3] = [
    "confidentiality? frame_d",
    "authentication? Dialer -> Acceptor: frame_d",
    "authentication? Acceptor -> Dialer: status",
];

const VERSION_1: &[Case] = &[
    Case {
        name: "version 1 authenticates both ends and nothing else",
        model: "version_1",
        changes: &[],
        sessions: 2,
        broken: &CLEAR,
    },
    Case {
        name: "weakened: version 1 without the direction in its MACs",
        model: "version_1",
        changes: &[("dialer_dir))", "acceptor_dir))")],
        sessions: 1,
        broken: &["authentication? Dialer -> Acceptor: mac_d", CLEAR[0], CLEAR[1], CLEAR[2]],
    },
    Case {
        name: "weakened: version 1 without the acceptor's nonce in its MACs",
        model: "version_1",
        changes: &[("nonce_d, nonce_a)", "nonce_d)")],
        sessions: 2,
        broken: &["authentication? Dialer -> Acceptor: mac_d", CLEAR[0], CLEAR[1], CLEAR[2]],
    },
];

const PAIR_SECRETS: &[Case] = &[
    Case {
        name: "with pair secrets a compromised replica cannot impersonate others",
        model: "pair_secrets",
        changes: &[],
        sessions: 2,
        broken: &[],
    },
    Case {
        name: "weakened: two pairs share a secret",
        model: "pair_secrets",
        changes: &[("pair_01, pair_label", "pair_02, pair_label")],
        sessions: 1,
        broken: &[
            "confidentiality? mac_key_0",
            "authentication? Zero -> One: mac_d",
            "authentication? One -> Zero: mac_a",
        ],
    },
];

#[test]
#[ignore = "needs Verifpal: `.ci/run verifpal_models` runs it"]
#[allow(clippy::print_stdout, reason = "the queries and verdicts are the test's output")]
fn every_query_has_the_expected_answer() {
    let folder = tempfile::tempdir().unwrap();
    for case in VERSION_2.iter().chain(VERSION_1).chain(PAIR_SECRETS) {
        let mut text = fs::read_to_string(format!("{MODELS}/{}.vp", case.model)).unwrap();
        for (from, to) in case.changes {
            assert!(text.contains(from), "{}: {from} is not in {}.vp", case.name, case.model);
            text = text.replace(from, to);
        }
        let file = folder.path().join("case.vp");
        fs::write(&file, &text).unwrap();
        let broken = broken(&file, case.sessions, &queries(&text));
        println!(
            "{}: {}",
            case.name,
            if broken.is_empty() { "all queries hold".into() } else { broken.join("; ") }
        );
        assert_eq!(
            broken,
            queries(&text).into_iter().filter(|query| case.broken.contains(query)).collect::<Vec<_>>()
        );
        assert_eq!(broken.len(), case.broken.len(), "{}: a query that is not in the model", case.name);
    }
}

/// Returns a model's queries, in order and without their preconditions.
fn queries(text: &str) -> Vec<&str> {
    let (_, block) = text.split_once("\nqueries[\n").unwrap();
    let lines = block.lines().filter_map(|line| line.strip_prefix('\t'));
    lines.filter(|line| line.contains("? ")).map(|line| line.trim_end_matches('[')).collect()
}

/// Runs Verifpal and returns the queries for which it found an attack.
fn broken<'a>(file: &Path, sessions: u8, queries: &[&'a str]) -> Vec<&'a str> {
    let mut verifpal = Command::new("verifpal");
    verifpal.args([
        "verify",
        "--quiet",
        "--result-code",
        "--color=never",
        "--sessions",
        &sessions.to_string(),
    ]);
    let output = verifpal.arg(file).output().expect("verifpal is on PATH");
    let [code, error] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
    assert!(output.status.success(), "{error}");
    // The result code has a letter and a digit per query; 1 means an attack.
    let verdicts: Vec<char> = code.trim().chars().skip(1).step_by(2).collect();
    assert_eq!(verdicts.len(), queries.len(), "{code}");
    queries.iter().zip(verdicts).filter(|(_, verdict)| *verdict == '1').map(|(query, _)| *query).collect()
}
