//! Injects rounds of random faults into one or more replicas of a cluster.

use std::thread;
use std::time::Duration;

use replink_tests::random::Random;

use super::deployment::{Deployment, SERVED};
use super::hosts::Router;
use super::process::Running;

pub const ALL_LINKS: [(u8, u8); 6] = [(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3)];

/// Fault durations: too short to detect, below and just above the heartbeat timeout, and above the dial
/// timeout.
const DURATIONS_MS: [u64; 4] = [100, 1500, 3200, 7000];

/// The time after a fault by which every link has either heard from its peer or timed out.
const SETTLE_TIME: Duration = Duration::from_millis(3500);

/// The `down` reasons that these faults can cause. Any other reason indicates a bug.
const REASONS: [&str; 5] = ["silent", "ended", "reset", "timed_out", "superseded"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Unplugged,
    Frozen,
    Killed,
    /// All outgoing packets are dropped.
    Mute,
    /// All incoming packets are dropped.
    Deaf,
    /// 20% of outgoing packets are dropped.
    Noisy,
}

const FAULTS: [Fault; 6] =
    [Fault::Unplugged, Fault::Frozen, Fault::Killed, Fault::Mute, Fault::Deaf, Fault::Noisy];

/// Runs `rounds` rounds of faults. Asserts that all links recover after each round, and that no descriptors
/// leak.
#[expect(clippy::print_stdout, reason = "a failure is diagnosed from the earlier rounds")]
pub fn run_rounds(rounds: usize, cluster: &mut Deployment, router: &Router, random: &mut Random) {
    let descriptors = |cluster: &Deployment, id| cluster.metrics(id).get("process_open_fds");
    let before = SERVED.map(|id| descriptors(cluster, id));
    for round in 0..rounds {
        let first = random.pick(&SERVED);
        let mut draw = |id| (id == first || random.once_in(3)).then(|| (id, random.pick(&FAULTS)));
        let faults: Vec<_> = SERVED.into_iter().filter_map(&mut draw).collect();
        let duration = Duration::from_millis(random.pick(&DURATIONS_MS));
        println!("round {round}: {faults:?} for {duration:?}");
        begin(&faults, cluster, router);
        thread::sleep(duration);
        end(&faults, cluster, router);
        thread::sleep(SETTLE_TIME);
        cluster.expect_links(&ALL_LINKS);
        for id in SERVED {
            assert_only_expected_events(cluster.replica(id));
        }
    }
    cluster.wait_until("descriptors are released", |cluster| {
        SERVED.into_iter().zip(before).all(|(id, before)| descriptors(cluster, id) <= before)
    });
}

fn begin(faults: &[(u8, Fault)], cluster: &mut Deployment, router: &Router) {
    let mut rules = Vec::new();
    for &(id, fault) in faults {
        let host = &cluster.hosts[usize::from(id)];
        let address = host.address;
        match fault {
            Fault::Unplugged => host.unplug(),
            Fault::Frozen => cluster.replica(id).signal("STOP"),
            Fault::Killed => {
                assert_only_expected_events(cluster.replica(id));
                cluster.replica(id).signal("KILL");
            }
            Fault::Mute => rules.push(format!("ip saddr {address} drop")),
            Fault::Deaf => rules.push(format!("ip daddr {address} drop")),
            Fault::Noisy => rules.push(format!("ip saddr {address} numgen random mod 100 < 20 drop")),
        }
    }
    let rules = rules.join("\n");
    router.filter(&format!("chain lose {{ type filter hook forward priority 0;\n{rules}\n}}"));
}

fn end(faults: &[(u8, Fault)], cluster: &mut Deployment, router: &Router) {
    router.heal();
    for &(id, fault) in faults {
        match fault {
            Fault::Unplugged => cluster.hosts[usize::from(id)].plug(),
            Fault::Frozen => cluster.replica(id).signal("CONT"),
            Fault::Killed => cluster.restart(id),
            Fault::Mute | Fault::Deaf | Fault::Noisy => {}
        }
    }
}

/// Asserts that the replica has reported no warning and no unexpected `down` reason.
fn assert_only_expected_events(replica: &mut Running) {
    for down in replica.events("down") {
        assert!(REASONS.iter().any(|reason| down["reason"] == *reason), "{down}");
    }
    let mut warnings = replica.events("warning");
    warnings.retain(|warning| warning["kind"] != "peer_absent"); // A killed replica may take long to return.
    assert!(warnings.is_empty(), "{warnings:?}");
}
