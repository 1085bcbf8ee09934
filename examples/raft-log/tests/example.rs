//! Runs the example with real processes.
#![allow(clippy::unwrap_used, reason = "this is a test")]

use std::path::Path;

use replink_tests::tutorial::Project;

#[test]
fn every_node_writes_and_one_that_has_lost_its_log_stays_out() {
    let directory = tempfile::tempdir().unwrap();
    let project = Project::configure(directory.path(), Path::new(env!("CARGO_BIN_EXE_raft-log")));
    let mut nodes = [0, 1, 2].map(|id| project.start(id));
    for (id, node) in nodes.iter_mut().enumerate() {
        node.enter_until_committed(&format!("from {id}"));
    }
    let [zero, one, mut two] = nodes;
    zero.wait_for(": from 2");
    one.wait_for(": from 2");
    two.end_input();
    assert!(two.succeeds());

    let restarted = project.start(2);
    restarted.wait_for("node 2 has run before");
    assert!(!restarted.succeeds());
}
