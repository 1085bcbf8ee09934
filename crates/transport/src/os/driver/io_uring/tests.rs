//! Tests how the kernel accounts for a thread that waits on the driver. `driver::tests` has the other tests.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, io, thread};

use replink_harness::skip::skipped;
use replink_harness::watchdog::with_watchdog;

use super::IoUringDriver;
use crate::os::driver::Driver;

const THREADS: usize = 16;

/// The count of threads in iowait includes those of other processes, so one measurement can be too high.
const ATTEMPTS: usize = 20;

fn threads_in_iowait() -> usize {
    let statistics = fs::read_to_string("/proc/stat").unwrap();
    statistics.lines().find_map(|line| line.strip_prefix("procs_blocked ")).unwrap().parse().unwrap()
}

/// Returns how many more threads are in iowait while [`THREADS`] drivers are idle.
fn added_to_iowait(create: fn() -> io::Result<IoUringDriver>, timeout: Option<Duration>) -> usize {
    let before = threads_in_iowait();
    let is_done = AtomicBool::new(false);
    let (started, wakers) = mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                let mut driver = create().unwrap();
                started.send(driver.waker()).unwrap();
                while !is_done.load(Ordering::SeqCst) {
                    driver.wait(timeout, &mut Vec::new()).unwrap();
                }
            });
        }
        let wakers: Vec<_> = wakers.iter().take(THREADS).collect();
        thread::sleep(Duration::from_millis(200));
        let during = threads_in_iowait();
        is_done.store(true, Ordering::SeqCst);
        for wake in wakers {
            wake();
        }
        during.saturating_sub(before)
    })
}

#[test]
fn idle_drivers_do_not_count_as_iowait() {
    if let Err(error) = IoUringDriver::new(Duration::ZERO) {
        return skipped(format_args!("io_uring is unavailable: {error}"));
    }
    with_watchdog(|| {
        let variants: [fn() -> _; 3] = [
            || IoUringDriver::new(Duration::ZERO),
            IoUringDriver::as_before_linux_6_15,
            IoUringDriver::as_on_the_oldest_kernel,
        ];
        for (variant, create) in variants.into_iter().enumerate() {
            for timeout in [None, Some(Duration::from_millis(5))] {
                let is_idle = (0..ATTEMPTS).any(|_| added_to_iowait(create, timeout) < THREADS / 4);
                assert!(is_idle, "variant {variant} is in iowait with a timeout of {timeout:?}");
            }
        }
    });
}
