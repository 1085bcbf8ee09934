//! Runs each shard of a node on its own thread, as in production.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use replink_transport::driver::Waker;
use replink_transport::node::{Event, Shard};

use crate::watchdog::TEST_TIME_MAX;

/// Running shard threads. Dropping this stops and joins them.
#[derive(Debug)]
pub struct ShardThreads {
    stopping: Arc<AtomicBool>,
    threads: Vec<Runner>,
}

struct Runner {
    wake: Waker,
    thread: Option<JoinHandle<Shard>>,
}

impl std::fmt::Debug for Runner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Runner").finish_non_exhaustive()
    }
}

impl ShardThreads {
    /// Starts a thread for each shard. It calls `listener` with the shard's index and each event.
    pub fn start(shards: Vec<Shard>, listener: impl Fn(usize, &Event<'_>) + Clone + Send + 'static) -> Self {
        let stopping = Arc::new(AtomicBool::new(false));
        let run = |mut shard: Shard| {
            let (stop, listener, wake) = (Arc::clone(&stopping), listener.clone(), shard.waker());
            let thread = thread::spawn(move || {
                while !stop.load(Ordering::SeqCst) && !shard.is_stopped() {
                    let index = shard.index();
                    // Poll without a timeout, so that a lost wake-up hangs the test instead of going
                    // unnoticed.
                    let mut events = shard.poll(None).unwrap();
                    while let Some(event) = events.next() {
                        listener(index, &event);
                    }
                }
                shard
            });
            Runner { wake, thread: Some(thread) }
        };
        let threads = shards.into_iter().map(run).collect();
        Self { stopping, threads }
    }

    /// Returns whether every shard thread has exited or panicked.
    pub fn is_over(&self) -> bool {
        self.threads.iter().all(|runner| runner.thread.as_ref().is_none_or(JoinHandle::is_finished))
    }

    fn finish(&mut self) {
        self.stopping.store(true, Ordering::SeqCst);
        for runner in &mut self.threads {
            (runner.wake)();
            let Some(thread) = runner.thread.take() else { continue };
            match thread.join() {
                Err(panic) if !thread::panicking() => resume_unwind(panic),
                _ => {}
            }
        }
    }
}

impl Drop for ShardThreads {
    fn drop(&mut self) {
        self.finish();
    }
}

/// Waits until other threads make `done` return true. `what` describes the condition.
///
/// # Panics
///
/// If the condition does not hold within half of [`TEST_TIME_MAX`].
pub fn wait_until(what: &str, mut done: impl FnMut() -> bool) {
    let deadline = Instant::now() + TEST_TIME_MAX / 2;
    while !done() {
        assert!(Instant::now() < deadline, "timed out after {:?} waiting until {what}", TEST_TIME_MAX / 2);
        thread::park_timeout(Duration::from_micros(200));
    }
}
