//! [`Executor`]: where a cluster's task runs.

use std::io;
use std::time::Duration;

use futures_core::future::BoxFuture;
use replink_transport::internals::start_thread;
use tokio::runtime::Builder;
use tokio::sync::oneshot;

/// A place that is ready to run the task. It is prepared first, so that a successor cannot fail for lack of
/// one after it has taken the links.
pub(super) enum Executor {
    CurrentRuntime,
    /// A thread with a runtime of its own, which waits for the task. It ends if the sender is dropped.
    Thread(oneshot::Sender<BoxFuture<'static, ()>>),
}

impl Executor {
    /// Checks that the caller's runtime can run the task. Panics if it has no timer or no I/O driver.
    pub(super) fn current_runtime() -> io::Result<Self> {
        drop((tokio::time::sleep(Duration::ZERO), tokio::net::UnixStream::pair()?));
        Ok(Self::CurrentRuntime)
    }

    pub(super) async fn thread() -> io::Result<Self> {
        let ((task_sender, task), (started_sender, started)) = (oneshot::channel(), oneshot::channel());
        start_thread("replink-cluster", move || {
            match Builder::new_current_thread().enable_io().enable_time().build() {
                Ok(runtime) => {
                    let _ = started_sender.send(Ok(Self::Thread(task_sender)));
                    if let Ok(task) = task.blocking_recv() {
                        runtime.block_on(task);
                    }
                }
                Err(error) => drop(started_sender.send(Err(error))),
            }
        })?;
        started.await.map_err(io::Error::other)?
    }

    pub(super) fn spawn(self, task: impl Future<Output = ()> + Send + 'static) {
        match self {
            Self::CurrentRuntime => drop(tokio::spawn(task)),
            // If the thread is gone, the task is dropped, and that stops the cluster.
            Self::Thread(thread) => drop(thread.send(Box::pin(task))),
        }
    }
}
