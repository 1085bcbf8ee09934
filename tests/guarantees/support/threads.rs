//! Threads for calls that block.

use std::thread;

use tokio::sync::oneshot;

/// Runs `work` on a thread that has the test's name, which reports of a panic or a skip then show.
pub(crate) fn spawn(work: impl FnOnce() + Send + 'static) {
    let name = thread::current().name().unwrap_or("test").to_owned();
    thread::Builder::new().name(name).spawn(work).unwrap();
}

/// Waits for `work` without blocking the runtime. Dropping the future does not stop the work.
pub(crate) async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (done, result) = oneshot::channel();
    spawn(move || drop(done.send(work())));
    result.await.expect("the thread has panicked")
}
