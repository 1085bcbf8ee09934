//! Threads for calls that block.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use tokio::sync::oneshot;

/// Runs `work` on a thread that has the test's name, which reports of a panic or a skip then show.
pub(crate) fn spawn(work: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
    let name = thread::current().name().unwrap_or("test").to_owned();
    thread::Builder::new().name(name).spawn(work).unwrap()
}

/// Waits for `work` without blocking the runtime. Dropping the future does not stop the work.
pub(crate) async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (done, result) = oneshot::channel();
    spawn(move || drop(done.send(work())));
    result.await.expect("the thread has panicked")
}

/// Threads that run until this is dropped. The drop waits for them, and fails the test if one has panicked.
#[derive(Default)]
pub(crate) struct Workers {
    stop: Stop,
    threads: Vec<JoinHandle<()>>,
}

/// Tells a thread of [`Workers`] when to return.
#[derive(Clone, Default)]
pub(crate) struct Stop(Arc<AtomicBool>);

impl Workers {
    pub(crate) fn spawn(&mut self, work: impl FnOnce(Stop) + Send + 'static) {
        let stop = self.stop.clone();
        self.threads.push(spawn(move || work(stop)));
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.stop.0.store(true, Ordering::SeqCst);
        for worker in self.threads.drain(..) {
            assert!(worker.join().is_ok() || thread::panicking(), "a worker has panicked");
        }
    }
}

impl Stop {
    pub(crate) fn is_requested(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}
