//! Tests of what `backup` and `restore` print and refuse. `manual` tests that their results run.

use std::fs;
use std::os::unix::fs::symlink;

use super::stopped::Stopped;
use super::{Cluster, TIMEOUT, shared, wait_for};

#[test]
fn restore_prints_the_facts_of_the_backup_and_needs_no_key() {
    let _slot = shared();
    let store = Stopped::new();
    fs::remove_file(store.path("cluster.key")).unwrap();
    let facts = store.succeeds("backup --from data-0 --to monday");
    assert!(facts.starts_with(&format!("monday: history {}, term ", store.history)), "{facts}");
    assert!(facts.ends_with(", keys 1\n"), "{facts}");
    assert!(store.succeeds("restore --from monday --to a").ends_with(&facts));
    assert!(store.succeeds("restore --from data-0 --to b").ends_with(&facts.replace("monday", "data-0")));
}

#[test]
fn backup_neither_overwrites_nor_nests() {
    let _slot = shared();
    let store = Stopped::new();
    store.succeeds("backup --from data-0 --to monday/");
    fs::create_dir(store.path("empty")).unwrap();
    symlink("missing", store.path("dangling")).unwrap();
    symlink("data-0", store.path("link")).unwrap();
    for target in ["monday", "empty", "dangling", "dangling/", "cluster.key", "."] {
        store.fails(&format!("backup --from data-0 --to {target}"), "exists");
    }
    for target in ["monday/tuesday", "data-0/tuesday", "link/tuesday"] {
        store.fails(&format!("backup --from data-0 --to {target}"), "would be inside");
    }
}

#[test]
fn backup_refuses_a_source_that_may_lack_writes() {
    let _slot = shared();
    let mut store = Stopped::new();
    symlink("private/data", store.path("dangling")).unwrap();
    store.fails("backup --from dangling --to out", "only a symbolic link");
    store.fails("backup --from missing --to out", "cannot read");
    store.copy("data-0", "incomplete");
    fs::write(store.path("incomplete/probation"), "").unwrap();
    store.fails("backup --from incomplete --to out", "on probation");
    store.cluster.launch(0);
    store.fails("backup --from data-0 --to out", "stop its replica first");
}

#[test]
fn serve_refuses_a_backup_and_leaves_it_intact() {
    let _slot = shared();
    let store = Stopped::new();
    store.succeeds("backup --from data-0 --to monday");
    store.copy("monday/.", "data-0");
    let join = format!("monday --join {}", store.cluster.address(0));
    for rest in ["monday", "monday --replica-id 0", &join, "data-0"] {
        store.fails(&format!("serve --http 127.0.0.1:0 --dir {rest}"), "is a backup");
    }
    store.succeeds("restore --from monday --to out");
}

#[test]
fn damaged_source_is_refused() {
    let _slot = shared();
    let mut store = Stopped::new();
    store.succeeds("backup --from data-0 --to monday");
    store.damage("monday/state.redb");
    store.fails("restore --from monday --to out", "do not match its checksums");

    store.cluster.launch(0);
    store.cluster.stop(0);
    store.damage("data-0/log.redb");
    store.fails("backup --from data-0 --to out", "log.redb fails its integrity check");
    store.fails("restore --from data-0 --to out", "log.redb fails its integrity check");
}

#[test]
fn restore_takes_the_newest_source_of_one_history() {
    let _slot = shared();
    let mut store = Stopped::new();
    store.succeeds("backup --from data-0 --to monday");
    store.write_and_crash("/kv/second");
    for rest in ["monday data-0 --to a", "data-0 monday --to b"] {
        assert!(store.succeeds(&format!("restore --from {rest}")).starts_with("restored data-0 "));
    }
    store.fails("restore --from monday a/replica-0 --to c", "different histories");
}

#[test]
fn restore_refuses_a_plain_copy_that_hides_a_newer_one() {
    let _slot = shared();
    let mut store = Stopped::new();
    store.copy("data-0", "copy");
    store.write_and_crash("/kv/second");
    store.copy("data-0", "copy");
    store.fails("restore --from copy --to a", "pass --from copy/data-0");
    assert!(store.succeeds("restore --from copy/data-0 --to a").ends_with("keys 2\n"));
    // An older copy inside the source is no reason to refuse.
    store.copy("copy", "data-0/old");
    store.succeeds("restore --from data-0 --to b");
}

#[test]
fn repair_of_a_source_causes_a_warning() {
    let _slot = shared();
    let mut store = Stopped::new();
    for command in ["backup --from data-0 --to a", "restore --from data-0 --to b"] {
        assert!(
            store.warnings(command).contains("redb had to repair the copy of data-0/log.redb"),
            "{command}"
        );
    }
    store.cluster.launch(0);
    store.cluster.stop(0);
    assert_eq!(store.warnings("backup --from data-0 --to c"), "");
    assert_eq!(store.warnings("restore --require-majority --from c --to d"), "");
}

#[test]
fn remains_of_a_killed_command_are_named() {
    let _slot = shared();
    let store = Stopped::new();
    fs::create_dir(store.path(".partial-killed")).unwrap();
    for command in
        ["backup --from data-0 --to a", "restore --from a --to b", "replace --dir data-0 --keep-in ."]
    {
        assert!(store.warnings(command).contains("/.partial-killed is the incomplete result"), "{command}");
    }
}

#[test]
fn restore_counts_each_complete_replica_once_towards_a_majority() {
    let _slot = shared();
    let mut cluster = Cluster::start(3);
    for id in 0..3 {
        wait_for("a read", TIMEOUT, || (cluster.send(id, "GET", "/kv", b"").status == 200).then_some(()));
    }
    (0..3).for_each(|id| cluster.stop(id));
    let store = Stopped { cluster, history: String::new() };
    store.succeeds("backup --from data-0 --to backup-0");
    fs::write(store.path("data-2/probation"), "").unwrap();
    for sources in ["backup-0", "backup-0 data-0", "backup-0 data-2"] {
        let problem = "replicas {0}, which are no majority of the voters {0, 1, 2}";
        store.fails(&format!("restore --require-majority --from {sources} --to out"), problem);
        assert!(store.warnings(&format!("restore --from {sources} --to out")).contains(problem), "{sources}");
        fs::remove_dir_all(store.path("out")).unwrap();
    }
    assert_eq!(store.warnings("restore --require-majority --from backup-0 data-1 --to out"), "");
    // A majority is no proof, because the backup may be old.
    assert!(store.warnings("restore --from backup-0 data-1 --to plain").contains("may be out of date"));

    // Replica 2 gets another history, whose last entry is the latest.
    store.succeeds("replace --dir data-2 --with plain/replica-2 --keep-in .");
    store.succeeds("restore --from data-2 --to twice");
    store.succeeds("replace --dir data-2 --with twice/replica-2 --keep-in .");
    store.fails("restore --require-majority --from data-1 data-2 --to moved", "different histories");
    let warnings = store.warnings("restore --require-majority --from data-2 data-0 data-1 --to moved");
    assert!(warnings.contains("leaving out data-2"), "{warnings}");
    store.succeeds("replace --dir data-0 --with moved/replica-0 --keep-in .");
    store.fails(
        "replace --dir data-2 --with moved/replica-2 --keep-in .",
        "replace this disk once they are ready",
    );
}
