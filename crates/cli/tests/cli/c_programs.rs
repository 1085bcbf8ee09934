//! Tests `replink serve` against a replica written in C++.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::support::cluster::Cluster;
use crate::support::process::{Running, finish};
use replink_tests::c_programs::{Language, Linked};

/// Runs the program as the primary and `replink serve` as the backup, once in each handshake role.
#[test]
#[ignore = "slow: .ci/run full runs it"]
fn cpp_replica_interoperates() {
    let cluster =
        Cluster::new("", "send_queue_frames = 16\nreconnect_min = \"5ms\"\nreconnect_max = \"50ms\"");
    let program = cluster.path("program");
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../c/tests/programs/replica.cpp");
    if !Language::Cpp.compile(&source, Linked::Statically, &program) {
        return;
    }
    for id in [0, 1_u8] {
        let mut serve = Running::serve(&cluster.config(), 1 - id, &[]);
        let mut command = Command::new(&program);
        command.arg(cluster.config()).args([&id.to_string(), "lead", "200"]).stdin(Stdio::null());
        let led = finish(&mut command);
        assert!(led.status.success(), "{:?}\n{}\n{}", led.status, led.stdout, led.stderr);
        assert!(led.stdout.contains("done: 200 acknowledged, 0 answered"), "{}", led.stdout);
        let up = serve.event("up");
        assert_eq!(
            (&up["peer"], &up["sealed"], &up["forward_secret"]),
            (&id.into(), &true.into(), &true.into())
        );
        let down = serve.event("down");
        assert_eq!((&down["peer"], &down["reason"]), (&id.into(), &"goodbye_shutdown".into()));
        serve.signal("TERM");
        assert!(serve.finish().status.success());
    }
}
