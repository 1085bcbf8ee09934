//! Checks that `docs/cluster/tutorial.md` shows this package's code, and follows its steps with three
//! processes.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::path::Path;

use replink_tests::tutorial::{Project, blocks};

const PROGRAM: &str = env!("CARGO_BIN_EXE_replicated-log");

#[test]
fn the_tutorial_matches_its_sources() {
    // The tutorial omits the module comments and the lint attributes.
    let sources = [include_str!("../src/lib.rs"), include_str!("../src/main.rs"), include_str!("seeded.rs")];
    let sources = sources.map(|source| source.split_once("\n\n").unwrap().1);
    assert_eq!(blocks("rust").join("\n"), sources.join("\n"));
}

#[test]
fn the_tutorial_works_as_described() {
    let directory = tempfile::tempdir().unwrap();
    let project = Project::configure(directory.path(), Path::new(PROGRAM));
    let [first, catch_up, status]: [String; 3] = blocks("text").try_into().unwrap();

    let [mut leader, mut one, two] = [0, 1, 2].map(|id| project.start(id));
    let (committed, stored) = first.trim_end().split_once('\n').unwrap();
    leader.enter("hello");
    leader.wait_for(committed);
    one.wait_for(stored);
    two.wait_for(stored);

    drop(two);
    leader.enter("world");
    leader.wait_for("committed 1: world");
    let two = project.start(2);
    for line in catch_up.lines() {
        two.wait_for(line);
    }

    drop(two);
    project.generate_key();
    let two = project.start(2);
    two.wait_for(status.trim_end());
    leader.wait_for(status.trim_end());

    leader.enter("last");
    leader.end_input();
    leader.wait_for("committed 2: last");
    assert!(leader.succeeds());
    one.end_input();
    assert!(one.succeeds());
}

#[test]
fn a_restarted_leader_does_not_count_the_entries_of_its_predecessor() {
    let directory = tempfile::tempdir().unwrap();
    let project = Project::configure(directory.path(), Path::new(PROGRAM));
    let [mut leader, one] = [0, 1].map(|id| project.start(id));
    leader.enter("old");
    leader.wait_for("committed 0: old");

    drop(leader);
    let mut leader = project.start(0);
    leader.enter("new");
    one.wait_for("the leader has restarted and lost the log");
    assert!(!one.succeeds());
    project.start(1).wait_for("stored 0: new");
}

#[test]
fn the_key_stays_out_of_core_dumps() {
    Project::assert_disables_core_dumps(Path::new(PROGRAM));
}
