//! Runs the `vsr` program on loopback.

use std::process::Command;

use replink_tests::children::Guard;

/// Runs the demo, which fails if a group stops or loses a committed operation, and checks what it shows.
fn check_demo(arguments: &[&str]) {
    let output = Command::new(env!("CARGO_BIN_EXE_vsr")).args(arguments).output_guarded().unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{stdout}{}", String::from_utf8_lossy(&output.stderr));

    let (before_kill, after_kill) = stdout.split_once("== Killing replica ").unwrap();
    // Every replica has committed in every group by then, so it has at least one link on each lane.
    for id in 0..3 {
        assert!(before_kill.contains(&format!("replica {id}, shard 0: authenticated replica ")), "{stdout}");
        assert!(before_kill.contains(&format!("replica {id}, shard 0: uses lane 0 ")), "{stdout}");
        assert!(before_kill.contains(&format!("replica {id}, shard 1: uses lane 1 ")), "{stdout}");
    }
    assert!(!stdout.contains("shard 1: authenticated"), "{stdout}");
    let is_new_primary = |line: &str| line.contains("group 0 is in view") && line.ends_with("as primary");
    assert!(after_kill.lines().any(is_new_primary), "{stdout}");
    assert!(stdout.ends_with("in 4 groups, and none was lost\n"), "{stdout}");
}

#[test]
fn the_demo_survives_the_death_of_a_primary() {
    check_demo(&[]);
}

#[test]
fn the_demo_runs_on_the_poll_driver() {
    check_demo(&["demo", "poll"]);
}
