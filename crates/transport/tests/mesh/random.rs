//! Clusters of meshes under random faults. A failure prints the seed that reproduces it.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use replink_transport::mesh::{MeshSettings, RETIRE_SPREAD};

use crate::harness::{KEY, OTHER_KEY, changed, settings};
use crate::network::Network;

const RUNS: u64 = 80;

/// The maximum number of dials per peer and lane in ten seconds. A link that stays up for two seconds resets
/// the backoff, which allows about six short waits in a row.
const DIALS_IN_TEN_SECONDS_MAX: usize = 20;

/// Returns the time after the last fault within which all pairs must be connected: the silence timeout, the
/// longest `retry_after`, a key rotation, and refusals by a peer that has not yet noticed the silence.
fn recovery(settings: &MeshSettings) -> Duration {
    let retry_after = Duration::from_secs(3);
    settings.heartbeat_timeout + retry_after + RETIRE_SPREAD + 3 * settings.reconnect_max
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_cluster_recovers_from_random_faults() {
    for seed in 0..RUNS {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| run(seed))) {
            eprintln!("seed {seed}");
            resume_unwind(panic);
        }
    }
}

fn run(seed: u64) {
    let replicas = 2 + u8::try_from(seed % 4).unwrap();
    let lanes = 1 + u16::try_from(seed / 4 % 2).unwrap();
    let settings = changed(settings(replicas), |settings| settings.lanes = lanes);
    let mut network = Network::new(&settings, seed);
    let mut keys = [KEY, OTHER_KEY];
    for _ in 0..60 {
        let pause = network.random.below(1500);
        network.run(Duration::from_millis(pause as u64));
        match network.random.below(8) {
            0..=4 => network.break_one(),
            5..=6 => network.restart_one(),
            _ => {
                keys.reverse();
                network.rotate(keys[0]);
            }
        }
    }
    network.faults = false;
    network.run(recovery(&settings));
    assert!(network.is_connected(), "not connected in time");
    network.run(Duration::from_secs(30));
    assert!(network.is_connected(), "did not stay connected");
    let dials = network.most_dials_within(Duration::from_secs(10));
    assert!(dials <= DIALS_IN_TEN_SECONDS_MAX, "{dials} dials in ten seconds");
    network.shut_down();
}
