//! Runs the benchmark `raft-writes` for a moment. The benchmark limits each of its own waits.

use std::process::Command;

#[test]
fn every_network_commits_every_load() {
    let output = Command::new(env!("CARGO_BIN_EXE_raft-writes")).args(["1", "1"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let table = String::from_utf8(output.stdout).unwrap();
    let loads = ["| 100 B | 1 |", "| 100 B | 16 |", "| 16384 B | 1 |", "| 16384 B | 16 |"];
    for load in loads {
        let cells = table.lines().find_map(|row| row.strip_prefix(load)).expect(&table);
        let medians = cells.split('|').filter_map(|cell| cell.split_whitespace().next()?.parse::<f64>().ok());
        assert_eq!(medians.filter(|median| median.is_finite()).count(), 4, "{table}");
    }
}
