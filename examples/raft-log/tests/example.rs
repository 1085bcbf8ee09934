//! Runs both programs with real processes.
#![allow(clippy::unwrap_used, reason = "this is a test")]

use std::net::TcpListener;
use std::path::Path;

use replink_tests::free_addresses::free_addresses;
use replink_tests::tutorial::Project;
use replink_tokio::Config;

const RAFT_LOG: &str = env!("CARGO_BIN_EXE_raft-log");
const RAFT_NETWORK: &str = env!("CARGO_BIN_EXE_raft-network");

fn address(directory: &Path, id: usize) -> String {
    Config::load(directory.join("cluster.toml")).unwrap().nodes[id].address.to_string()
}

/// Starts a node while its `address` is taken, and waits until it has failed.
fn fail_to_start(project: &Project, arguments: &[&str], address: &str) {
    let _taken = TcpListener::bind(address).unwrap();
    assert!(!project.start_with(arguments).succeeds());
}

#[test]
fn every_node_writes_and_a_fourth_joins() {
    let directory = tempfile::tempdir().unwrap();
    let project = Project::configure(directory.path(), Path::new(RAFT_LOG));
    let mut founders = [0, 1, 2].map(|id| project.start(id));
    for (id, founder) in founders.iter_mut().enumerate() {
        founder.enter_until_committed(&format!("from {id}"));
    }

    let own_address = free_addresses(1)[0].to_string();
    let arguments = ["1000", &own_address, &address(directory.path(), 1)];
    fail_to_start(&project, &arguments, &own_address);
    let mut joiner = project.start_with(&arguments);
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

#[test]
fn founders_start_again_after_all_have_stopped() {
    let directory = tempfile::tempdir().unwrap();
    let project = Project::configure(directory.path(), Path::new(RAFT_LOG));
    for line in ["first run", "second run"] {
        let mut founders = [0, 1, 2].map(|id| project.start(id));
        founders[0].enter_until_committed(line);
    }
}

#[test]
fn failed_start_uses_up_no_id() {
    for program in [RAFT_LOG, RAFT_NETWORK] {
        let directory = tempfile::tempdir().unwrap();
        let project = Project::configure(directory.path(), Path::new(program));
        fail_to_start(&project, &["0"], &address(directory.path(), 0));
        let mut nodes = [0, 1, 2].map(|id| project.start(id));
        nodes[0].enter_until_committed("a line");
    }
}

#[test]
fn on_the_network_alone_every_node_writes_and_one_that_has_lost_its_log_stays_out() {
    let directory = tempfile::tempdir().unwrap();
    let project = Project::configure(directory.path(), Path::new(RAFT_NETWORK));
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

#[test]
fn the_key_stays_out_of_core_dumps() {
    Project::assert_disables_core_dumps(Path::new(RAFT_LOG));
    Project::assert_disables_core_dumps(Path::new(RAFT_NETWORK));
}
