//! Tests that oversized or malformed input is refused with a clear error, on a small stack.

use std::path::Path;
use std::thread;

use replink_transport::config::{CONFIG_FILE_BYTES_MAX, Config, ConfigErrors, SECRET_FILE_BYTES_MAX};

use crate::support::{Fake, SECRET, text};

fn sources() -> Fake {
    Fake::default().variable(SECRET.as_bytes())
}

fn parse_on_a_small_stack(text: String) -> Result<Config, ConfigErrors> {
    let thread = thread::Builder::new().stack_size(512 << 10);
    thread.spawn(move || sources().parse(&text)).unwrap().join().unwrap()
}

#[track_caller]
fn assert_refused(text: String, expected: &str) {
    let errors = parse_on_a_small_stack(text).unwrap_err();
    assert!(errors.iter().count() == 1 && errors.to_string().contains(expected), "{errors}");
}

fn dotted(parts: usize) -> String {
    vec!["a"; parts].join(".")
}

#[test]
fn every_kind_of_nesting_counts_toward_one_limit() {
    let inline =
        |key: &str, levels| format!("{key}={}1{}", format!("{{{key}=").repeat(levels), "}".repeat(levels));
    for text in [
        inline(&dotted(79), 79),
        inline(&dotted(8), 8),
        inline("a", 10_000),
        format!("a={}{}", "[".repeat(100_000), "]".repeat(100_000)),
        format!("a={}1{}", "[{a.a.a=".repeat(10), "}]".repeat(10)),
        format!("a={}1{}", "{a.a.a.a\n=\n".repeat(10), "}".repeat(10)),
        format!("{}=1", dotted(33)),
        format!("[{}]", dotted(100_000)),
        format!("[[{}]]\n{}=1", dotted(20), dotted(20)),
    ] {
        assert_refused(text, "is nested more than 32 levels deep");
    }
    // Siblings do not add up.
    let deepest = format!("{0}=1\nb.{1}=1\nc=[{2}]", dotted(32), dotted(31), "[[1]],".repeat(100));
    let errors = parse_on_a_small_stack(deepest).unwrap_err().to_string();
    assert!(errors.contains("cluster: is missing"), "{errors}");
}

fn numbered_lines(count: usize, line: impl Fn(usize) -> String) -> String {
    (0..count).map(line).collect::<Vec<_>>().join("\n")
}

#[test]
fn the_numbers_of_bytes_keys_values_and_nodes_are_limited() {
    assert_refused("#".repeat(CONFIG_FILE_BYTES_MAX + 1), "has more than 1048576 bytes");
    assert_refused(numbered_lines(1000, |n| format!("k{n}.{}=1", dotted(20))), "has more than 16384 keys");
    assert_refused(format!("a=[{}]", "1,".repeat(300_000)), "has more than 262144 values");
    let nodes = format!("[cluster]\nname='orders'\nnodes=[{}]", "{},".repeat(257));
    assert_refused(nodes, "cluster.nodes: has 257 entries; must have at most 256");
}

#[test]
fn the_largest_roster_and_a_long_allow_list_load() {
    let nodes =
        numbered_lines(256, |id| format!("[[cluster.nodes]]\nid={id}\naddress='n{id}:1'\nrole='voter'"));
    let text = format!("[cluster]\nname='orders'\nauth.allow=[{}]\n{nodes}", "'::',".repeat(50_000));
    assert_eq!(parse_on_a_small_stack(text).unwrap().nodes.len(), 256);
}

#[test]
fn the_number_of_errors_is_limited() {
    let pairs = format!("pair secrets of replica 0, app replink\n{}", "x\n".repeat(5000));
    for errors in [
        sources().parse(&"=\n".repeat(5000)),
        sources().parse(&"a=1\n".repeat(5000)),
        sources().parse(&text(&numbered_lines(5000, |n| format!("k{n}=1")), "", "", "")),
        sources().parse(&text("", &format!("allow=[{}]", "1,".repeat(5000)), "", "")),
        Fake::default().file("/k", pairs.as_bytes()).parse(&text("", "pairwise='/k'", "", "")),
    ] {
        let errors = errors.unwrap_err();
        assert_eq!(errors.iter().count(), 1000);
        assert!(errors.to_string().ends_with("\nand over 950 more"));
    }
}

#[test]
fn the_size_limit_of_secret_files_applies_to_custom_sources() {
    let sources = Fake::default().file("/k", &vec![b'x'; SECRET_FILE_BYTES_MAX + 1]);
    for auth in ["shared_secret_file='/k'", "pairwise='/k'"] {
        let errors = sources.parse(&text("", auth, "", "")).unwrap_err().to_string();
        assert!(errors.contains("has more than 65536 bytes"), "{errors}");
    }
}

#[test]
fn an_error_says_if_its_line_has_a_character_that_an_editor_may_hide() {
    const CLAUSE: &str = "the line has a character that is not printable ASCII";
    let valid = text("", "", "", "");
    for damaged in [
        valid.replace("name =", "name\u{A0}="),
        valid.replace("name = ", "name =\u{A0}"),
        valid.replace("id = 1", "\u{A0}\u{A0}id = 1"),
        valid.replace("id = 1", "id = 1\u{200B}"),
        valid.replace("\"orders\"", "\u{201C}orders\u{201D}"),
    ] {
        let errors = sources().parse(&damaged).unwrap_err();
        assert!(errors.iter().all(|error| error.problem.contains(CLAUSE)), "{errors}");
    }
    let errors = sources().parse("# \u{A0}\r\n\tname = orders\r\n# \u{A0}").unwrap_err();
    assert!(!errors.to_string().contains(CLAUSE), "{errors}");

    let pairs = format!("pair secrets of replica 0, app replink\n1 {}\n", "5e".repeat(32));
    for damaged in [pairs.replace("pair ", "pair\u{A0}"), pairs.replace("1 ", "1\u{A0}")] {
        let fake = Fake::default().file("/k", damaged.as_bytes());
        let errors = fake.parse(&text("", "pairwise = '/k'", "", "")).unwrap_err();
        assert!(errors.to_string().contains(CLAUSE), "{errors}");
    }
}

#[test]
fn a_file_that_is_not_utf_8_is_refused_with_its_line() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("cluster.toml");
    let utf16: Vec<_> = "\u{FEFF}[cluster]".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (bytes, line) in [(&utf16[..], 1), (b"# a\n\n# caf\xE9\n", 3)] {
        std::fs::write(&path, bytes).unwrap();
        let pairs = Fake::default().file("/k", bytes).parse(&text("", "pairwise = '/k'", "", ""));
        for errors in [Config::load(&path).unwrap_err(), pairs.unwrap_err()] {
            assert!(errors.to_string().contains(&format!(":{line}: is not UTF-8 text")), "{errors}");
        }
    }
}

#[test]
fn a_leading_byte_order_mark_is_skipped() {
    sources().parse(&format!("\u{FEFF}{}", text("", "", "", ""))).unwrap();
}

#[test]
fn errors_escape_control_and_direction_characters() {
    let text = text("\"a\\u202Eb\" = 1", "shared_secret_file='k'", "sealed = \"\\u001b[2J\\u009b\"", "");
    let errors = Config::parse(&text, Path::new("/a\u{1b}[2J\n/cluster.toml"), &Fake::default()).unwrap_err();
    assert_eq!(errors.iter().count(), 3);
    for error in &errors {
        assert!(error.to_string().bytes().all(|byte| (b' '..=b'~').contains(&byte)), "{error}");
    }
}
