//! Checks that the programs shown in the documentation match those in `src/bin`, and runs them.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::fmt::Write as _;
use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{ChildStdout, Command as Program, Stdio};

use replink_tests::free_addresses::free_addresses;
use replink_tests::process::Started;
use replink_tests::shard_threads::ShardThreads;
use replink_tests::watchdog::with_watchdog;
use replink_transport::config::Config;
use replink_transport::frame::{Command, GenericHeader, ReplicaId};
use replink_transport::node::{Event, Node, NodeOptions};

/// For each program: the document that shows it, its name, its executable, and a line that it prints on success.
const PROGRAMS: [(&str, &str, &str, &str); 4] = [
    ("docs/embedding.md", "page-node", env!("CARGO_BIN_EXE_page-node"), "replica 1: 2 bytes"),
    (
        "crates/transport/README.md",
        "page-transport",
        env!("CARGO_BIN_EXE_page-transport"),
        "replica 1 sent 2 bytes",
    ),
    (
        "crates/tokio/README.md",
        "page-tokio-shard",
        env!("CARGO_BIN_EXE_page-tokio-shard"),
        "PrepareOk (7) from replica 1",
    ),
    ("crates/tokio/README.md", "page-tokio-stream", env!("CARGO_BIN_EXE_page-tokio-stream"), "PrepareOk (7)"),
];

#[test]
fn documented_programs_match_their_sources() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    for (page, name, ..) in PROGRAMS {
        let source = fs::read_to_string(package.join(format!("src/bin/{name}.rs"))).unwrap();
        // Documents omit the module comment and the lint attributes.
        let (_, program) = source.split_once("\n\n").unwrap();
        let page_text = fs::read_to_string(package.join("../..").join(page)).unwrap();
        assert!(page_text.contains(&format!("\n{program}```\n")), "{page} differs from {name}.rs");
    }
}

#[test]
fn documented_programs_link_with_a_peer() {
    for (_, name, path, expected) in PROGRAMS {
        let folder = tempfile::tempdir().unwrap();
        let _peer = start_peer(folder.path());
        let program = Program::new(path).current_dir(folder.path()).stdout(Stdio::piped()).spawn();
        let mut program = Started(program.unwrap());
        let lines = BufReader::new(program.0.stdout.take().unwrap()).lines();
        with_watchdog(move || {
            let mut output = Vec::new();
            for line in lines {
                output.push(line.unwrap());
                if output.iter().any(|line| line == expected) {
                    return;
                }
            }
            panic!("{name} printed {output:?}, but not {expected:?}");
        });
    }
}

/// Writes a configuration to `folder` and starts replica 1, which sends a frame on each new link and answers
/// each Prepare.
fn start_peer(folder: &Path) -> ShardThreads {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses = [free_addresses(1)[0], listener.local_addr().unwrap()];
    let mut text =
        String::from("[cluster]\nname = \"pages\"\n[cluster.auth]\nshared_secret_file = \"key\"\n");
    for (id, address) in addresses.iter().enumerate() {
        writeln!(text, "[[cluster.nodes]]\nid = {id}\naddress = \"{address}\"").unwrap();
    }
    fs::write(folder.join("key"), "a secret for tests, 32 bytes or more").unwrap();
    fs::set_permissions(folder.join("key"), Permissions::from_mode(0o600)).unwrap();
    let file = folder.join("cluster.toml");
    fs::write(&file, text).unwrap();
    let node = Node::with_listener(Config::load(&file).unwrap(), NodeOptions::new(ReplicaId(1)), listener);
    let shards = node.unwrap().into_shards(1).unwrap();
    let handle = shards[0].handle();
    let answer = GenericHeader::new(handle.cluster(), Command::PREPARE_OK, 2);
    ShardThreads::start(shards, move |_, event| {
        let to = match event {
            Event::Up(up) => up.peer.replica,
            Event::Frame { peer, frame, .. } if frame.header().command == Command::PREPARE => *peer,
            _ => return,
        };
        let _ = handle.queue(to, &answer, "ok");
    })
}

/// Returns the tutorial's code blocks in this language.
fn tutorial_blocks(language: &str) -> Vec<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/tutorial.md");
    let tutorial = fs::read_to_string(path).unwrap();
    let fence = format!("```{language}\n");
    tutorial.split(&fence).skip(1).map(|rest| rest.split("```").next().unwrap().to_owned()).collect()
}

#[test]
fn the_tutorial_matches_its_source() {
    let (_, program) = include_str!("../src/bin/page-tutorial.rs").split_once("\n\n").unwrap();
    assert_eq!(tutorial_blocks("rust").join("\n"), program);
}

/// A running replica of the tutorial's program.
struct TutorialReplica {
    process: Started,
    stdout: BufReader<ChildStdout>,
}

impl TutorialReplica {
    /// Starts the program with the arguments of the tutorial's `cargo run` command.
    fn start(folder: &Path, command: &str) -> Self {
        let mut program = Program::new(env!("CARGO_BIN_EXE_page-tutorial"));
        program.arg(command.strip_prefix("cargo run -- ").unwrap()).current_dir(folder);
        let mut process = Started(program.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        let stdout = BufReader::new(process.0.stdout.take().unwrap());
        Self { process, stdout }
    }

    fn enter(&mut self, line: &str) {
        writeln!(self.process.0.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    /// Reads output until a line contains all of `parts`.
    fn wait_for(&mut self, parts: &[&str]) {
        let mut lines = (&mut self.stdout).lines().map(Result::unwrap);
        let found = lines.any(|line| parts.iter().all(|part| line.contains(part)));
        assert!(found, "the program exited without printing {parts:?}");
    }
}

#[test]
fn the_tutorial_works_as_described() {
    with_watchdog(|| {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let [keygen, commands]: [String; 2] = tutorial_blocks("sh").try_into().unwrap();
        let [_, mut config]: [String; 2] = tutorial_blocks("toml").try_into().unwrap();
        let [first, catch_up, status]: [String; 3] = tutorial_blocks("text").try_into().unwrap();
        let generate_key = || {
            assert!(Program::new("sh").args(["-c", &keygen]).current_dir(folder).status().unwrap().success());
        };
        generate_key();
        for (port, address) in (7400..).zip(free_addresses(3)) {
            config = config.replace(&format!("\"127.0.0.1:{port}\""), &format!("\"{address}\""));
        }
        fs::write(folder.join("cluster.toml"), config).unwrap();
        let start = |id| TutorialReplica::start(folder, commands.lines().nth(id).unwrap());

        let [mut leader, mut one, mut two] = [0, 1, 2].map(start);
        let (committed, stored) = first.trim_end().split_once('\n').unwrap();
        leader.enter("hello");
        leader.wait_for(&[committed]);
        one.wait_for(&[stored]);
        two.wait_for(&[stored]);

        drop(two);
        leader.enter("world");
        leader.wait_for(&["committed 1: world"]);
        let mut two = start(2);
        for line in catch_up.lines() {
            two.wait_for(&[line]);
        }

        drop(two);
        generate_key();
        let mut two = start(2);
        two.wait_for(&["rejected:", status.trim_end()]);
        leader.wait_for(&["rejected:", status.trim_end()]);

        drop(leader.process.0.stdin.take());
        assert!(leader.process.0.wait().unwrap().success());
    });
}
