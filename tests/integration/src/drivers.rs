//! Selects the I/O driver for test nodes, so that the same tests can run on every driver.

use std::env;
#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use replink_transport::config::DriverChoice as Choice;
use replink_transport::driver::SystemDriver;
#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
use replink_transport::driver::io_uring::IoUringDriver;
use replink_transport::node::{Node, Shard};

/// The environment variable that selects a driver in [`shards`]. If it is unset, `cluster.link.driver`
/// applies.
const VARIABLE: &str = "REPLINK_TEST_DRIVER";

/// The fault injection seed, unless `REPLINK_TEST_SEED` overrides it.
#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
const SEED: u64 = 7;

/// Splits `node` into `count` shards, on the driver that the environment variable `REPLINK_TEST_DRIVER`
/// names:
///
/// - `poll` or `io_uring`;
/// - `oldest`: `io_uring` limited to the features of Linux 5.19;
/// - `faults`: `io_uring` with injected errors and short transfers.
///
/// # Panics
///
/// If the name is unknown, or the driver is unavailable on this machine.
pub fn shards(node: Node, count: usize) -> Vec<Shard> {
    let Ok(name) = env::var(VARIABLE) else { return node.into_shards(count).unwrap() };
    let drivers = match name.as_str() {
        "poll" => SystemDriver::choose(Choice::Poll, Duration::ZERO, count).unwrap(),
        "io_uring" => SystemDriver::choose(Choice::IoUring, Duration::ZERO, count).unwrap(),
        #[cfg(all(target_os = "linux", target_pointer_width = "64"))]
        "oldest" => on_rings(count, replink_transport::internals::testing::oldest_ring),
        #[cfg(all(target_os = "linux", target_pointer_width = "64"))]
        "faults" => on_rings(count, || replink_transport::internals::testing::faulty_ring(seed())),
        name => panic!("unknown driver {name:?} in {VARIABLE}"),
    };
    node.into_shards_on(drivers).unwrap()
}

#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
fn on_rings(count: usize, driver: impl Fn() -> std::io::Result<IoUringDriver>) -> Vec<SystemDriver> {
    (0..count).map(|_| SystemDriver::IoUring(Box::new(driver().unwrap()))).collect()
}

/// Derives a different seed for each ring, and prints it so that it appears in a failing test's output.
#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
#[allow(clippy::print_stderr, reason = "the seed is needed to reproduce a failure")]
fn seed() -> u64 {
    static RINGS: AtomicU64 = AtomicU64::new(1);
    let first = env::var("REPLINK_TEST_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(SEED);
    let seed = first.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ RINGS.fetch_add(1, Ordering::Relaxed) << 20;
    eprintln!("fault seed of this ring: {seed} (REPLINK_TEST_SEED={first})");
    seed
}
