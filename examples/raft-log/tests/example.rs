//! Runs the example with real processes.
#![allow(clippy::unwrap_used, reason = "this is a test")]

use std::path::Path;

use replink_tests::free_addresses::free_addresses;
use replink_tests::tutorial::Project;
use replink_tokio::Config;

#[test]
fn every_node_writes_and_a_fourth_joins() {
    let directory = tempfile::tempdir().unwrap();
    let project = Project::configure(directory.path(), Path::new(env!("CARGO_BIN_EXE_raft-log")));
    let mut founders = [0, 1, 2].map(|id| project.start(id));
    for (id, founder) in founders.iter_mut().enumerate() {
        founder.enter_until_committed(&format!("from {id}"));
    }

    let member = Config::load(directory.path().join("cluster.toml")).unwrap().nodes[1].address.to_string();
    let mut joiner = project.start_with(&["1000", &free_addresses(1)[0].to_string(), &member]);
    joiner.wait_for("line 0: /history ");
    for id in 0..3 {
        joiner.wait_for(&format!(": from {id}"));
    }
    joiner.enter_until_committed("from 1000");
    for founder in &founders {
        founder.wait_for(": from 1000");
    }
    joiner.end_input();
    assert!(joiner.succeeds());
}
