//! Injects rounds of random faults into one or more replicas of a cluster.

use std::thread;
use std::time::Duration;

use replink_tests::random::Random;

use super::deployment::{BACK, Deployed, SERVED};
use super::hosts::Router;
use super::process::Running;

pub const ALL_LINKS: [(u8, u8); 6] = [(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3)];

/// Fault durations: too short to detect, below and just above the heartbeat timeout, and above the dial
/// timeout.
const LASTS_MS: [u64; 4] = [100, 1500, 3200, 7000];

/// The time after a fault by which every link has either heard from its peer or timed out.
const SETTLED: Duration = Duration::from_millis(3500);

/// The `down` reasons that these faults can cause. Any other reason indicates a bug.
const REASONS: [&str; 5] = ["silent", "ended", "reset", "timed_out", "superseded"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Trouble {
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

const TROUBLES: [Trouble; 6] =
    [Trouble::Unplugged, Trouble::Frozen, Trouble::Killed, Trouble::Mute, Trouble::Deaf, Trouble::Noisy];

/// Runs `rounds` rounds of faults. Asserts that all links recover after each round, and that no descriptors
/// leak.
#[expect(clippy::print_stdout, reason = "a failure is diagnosed from the earlier rounds")]
pub fn go_through(rounds: usize, cluster: &mut Deployed, router: &Router, random: &mut Random) {
    let descriptors = |cluster: &Deployed, id| cluster.metrics(id).get("process_open_fds");
    let before = SERVED.map(|id| descriptors(cluster, id));
    for round in 0..rounds {
        let first = random.pick(&SERVED);
        let mut draw = |id| (id == first || random.once_in(3)).then(|| (id, random.pick(&TROUBLES)));
        let troubles: Vec<_> = SERVED.into_iter().filter_map(&mut draw).collect();
        let lasts = Duration::from_millis(random.pick(&LASTS_MS));
        println!("round {round}: {troubles:?} for {lasts:?}");
        begin(&troubles, cluster, router);
        thread::sleep(lasts);
        end(&troubles, cluster, router);
        thread::sleep(SETTLED);
        cluster.expect_links(&ALL_LINKS, BACK);
        for id in SERVED {
            assert_sound(cluster.replica(id));
        }
    }
    cluster.wait_until("descriptors are released", |cluster| {
        SERVED.into_iter().zip(before).all(|(id, before)| descriptors(cluster, id) <= before)
    });
}

fn begin(troubles: &[(u8, Trouble)], cluster: &mut Deployed, router: &Router) {
    let mut rules = Vec::new();
    for &(id, trouble) in troubles {
        let host = &cluster.hosts[usize::from(id)];
        let address = host.address;
        match trouble {
            Trouble::Unplugged => host.unplug(),
            Trouble::Frozen => cluster.replica(id).signal("STOP"),
            Trouble::Killed => {
                assert_sound(cluster.replica(id));
                cluster.replica(id).signal("KILL");
            }
            Trouble::Mute => rules.push(format!("ip saddr {address} drop")),
            Trouble::Deaf => rules.push(format!("ip daddr {address} drop")),
            Trouble::Noisy => rules.push(format!("ip saddr {address} numgen random mod 100 < 20 drop")),
        }
    }
    let rules = rules.join("\n");
    router.filter(&format!("chain lose {{ type filter hook forward priority 0;\n{rules}\n}}"));
}

fn end(troubles: &[(u8, Trouble)], cluster: &mut Deployed, router: &Router) {
    router.heal();
    for &(id, trouble) in troubles {
        match trouble {
            Trouble::Unplugged => cluster.hosts[usize::from(id)].plug(),
            Trouble::Frozen => cluster.replica(id).signal("CONT"),
            Trouble::Killed => cluster.restart(id),
            Trouble::Mute | Trouble::Deaf | Trouble::Noisy => {}
        }
    }
}

/// Asserts that the replica has reported no warning and no unexpected `down` reason.
fn assert_sound(replica: &mut Running) {
    for down in replica.events("down") {
        assert!(REASONS.iter().any(|reason| down["reason"] == *reason), "{down}");
    }
    let warnings = replica.events("warning");
    assert!(warnings.is_empty(), "{warnings:?}");
}
