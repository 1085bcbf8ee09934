//! Checks that no secret remains in memory once its owners are dropped. The tests scan the process's memory,
//! as an attacker with a later memory dump would.
//!
//! A separate oracle process derives the keys and reports them masked, so the scan does not find its own
//! patterns. This process reads the secret only through the library.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod wiping {
    pub(super) mod oracle;
    pub(super) mod scan;
    pub(super) mod sources;
    pub(super) mod work;
}

use replink_frame::Flags;
use replink_tests::alone::alone;
use replink_tests::fixtures::HYBRID;
use replink_transport::config::Config;
use wiping::scan::{Found, Scanner};
use wiping::{oracle, sources, work};

/// The entry point of the oracle process. It does nothing in a normal test run.
#[test]
fn oracle_process() {
    oracle::run_if_asked();
}

fn names(found: &[Found]) -> Vec<&str> {
    let mut names: Vec<&str> = found.iter().map(|found| &found.name[..]).collect();
    names.sort_unstable();
    names.dedup();
    names
}

#[test]
fn nothing_is_left_of_a_node_and_its_links() {
    alone(None, || {
        let scanner = Scanner::start();
        let folder = tempfile::tempdir().unwrap();
        work::write_configuration(folder.path());

        let mut world = work::World::start(folder.path());
        let patterns = oracle::ask(folder.path(), "links");
        // The scan must find the keys that are in use.
        let alive = scanner.find(&patterns);
        let expected = [
            "control acceptor->dialer",
            "control dialer->acceptor",
            "record acceptor->dialer",
            "record dialer->acceptor",
            "record key acceptor->dialer",
            "record key dialer->acceptor",
            "version 1 MAC key",
            "version 2 MAC key",
        ];
        let names_alive = names(&alive);
        for name in expected {
            assert!(names_alive.contains(&name), "{name} is in use, and was not found: {alive:#?}");
        }
        assert!(!names_alive.contains(&"secret"), "only derived keys may be kept: {alive:#?}");
        assert!(!names_alive.contains(&"session key"), "only subkeys are kept: {alive:#?}");

        // S-5: after a key update, the previous record secrets and keys are gone.
        world.step();
        let alive = scanner.find(&patterns);
        for direction in ["dialer->acceptor", "acceptor->dialer"] {
            let holds = |what: &str| names(&alive).contains(&&*format!("{what} {direction}"));
            assert!(holds("next secret"), "{direction}: {alive:#?}");
            assert!(!holds("record") && !holds("record key"), "{direction}: {alive:#?}");
        }

        world.hand_over_and_end();
        let left = scanner.find(&patterns);
        assert!(left.is_empty(), "{left:#?}");

        // Sanity check: the scan finds a deliberate leak.
        let leaked = std::fs::read(folder.path().join("cluster.key")).unwrap();
        assert_eq!(names(&scanner.find(&patterns)), ["secret"]);
        drop(leaked);
    });
}

#[test]
fn nothing_is_left_of_ephemeral_secrets() {
    alone(None, || {
        let scanner = Scanner::start();
        let folder = tempfile::tempdir().unwrap();
        work::write_configuration(folder.path());
        let sides = work::ephemeral::begin(folder.path(), Flags::SEALED | Flags::EPHEMERAL);
        let patterns = oracle::ask(folder.path(), "ephemeral");
        let alive = scanner.find(&patterns);
        for name in ["dialer's ephemeral", "acceptor's ephemeral"] {
            assert!(names(&alive).contains(&name), "{name} is in use, and was not found: {alive:#?}");
        }
        work::ephemeral::finish(sides, folder.path());
        let patterns = oracle::ask(folder.path(), "ephemeral");
        let left = scanner.find(&patterns);
        assert!(left.is_empty(), "{left:#?}");
    });
}

/// `ss` lives only within one call, so no scan can see it in use. The session key shows that the oracle has
/// the right one.
#[test]
fn nothing_is_left_of_ml_kem() {
    alone(None, || {
        let scanner = Scanner::start();
        let folder = tempfile::tempdir().unwrap();
        work::write_configuration(folder.path());
        // Asking the oracle would overwrite the stack, so the first scan asks for all.
        let patterns = std::cell::OnceCell::new();
        let scan = || scanner.find(patterns.get_or_init(|| oracle::ask(folder.path(), "hybrid")));
        let expect_only = |expected: &[&str]| {
            let mut found = scan();
            // The ring's keys and the session's subkeys are in use, and the last scan covers them.
            let in_use = ["version", "hand-off", "control", "record"];
            found.retain(|found| !in_use.iter().any(|kind| found.name.starts_with(kind)));
            assert_eq!(names(&found), expected, "{found:#?}");
        };
        let pending = work::ephemeral::begin(folder.path(), HYBRID);
        let sessions = work::ephemeral::finish_hybrid(pending, folder.path(), |records| match records {
            1 => expect_only(&[
                "acceptor's seed",
                "dialer's ephemeral",
                "dialer's seed",
                "first",
                "private key",
            ]),
            _ => expect_only(&["acceptor's seed", "first", "private key", "session key"]),
        });
        expect_only(&["session key"]);
        drop(sessions);
        assert_eq!(names(&scan()), [""; 0]);
    });
}

/// Covers a secret file, an inline secret with and without escapes, a list of secrets, and a pair-secret
/// file.
#[test]
fn nothing_is_left_of_a_secret_from_any_source() {
    alone(None, || {
        let scanner = Scanner::start();
        let folder = tempfile::tempdir().unwrap();
        sources::write(folder.path());
        let patterns = oracle::ask(folder.path(), "source");
        for source in sources::GOOD {
            let config = Config::load(folder.path().join(source)).unwrap_or_else(|errors| panic!("{errors}"));
            assert!(
                !names(&scanner.find(&patterns)).contains(&"secret"),
                "{source}: only derived keys may be kept"
            );
            drop(config);
            let left = scanner.find(&patterns);
            assert!(left.is_empty(), "{source}: {left:#?}");
        }
    });
}

/// The text of an invalid configuration is wiped too. This matters because a process survives a failed
/// reload.
#[test]
fn nothing_is_left_of_a_secret_after_a_configuration_error() {
    alone(None, || {
        let scanner = Scanner::start();
        let folder = tempfile::tempdir().unwrap();
        sources::write(folder.path());
        let patterns = oracle::ask(folder.path(), "source");
        for (source, mistake) in sources::BAD {
            let errors = Config::load(folder.path().join(source)).unwrap_err().to_string();
            assert!(errors.contains(mistake), "{source}: {errors}");
            let left = scanner.find(&patterns);
            assert!(left.is_empty(), "{source}: {left:#?}");
        }
    });
}
