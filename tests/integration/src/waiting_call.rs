//! [`Call`]: lets one test run with each of the node's sends that wait for room.

use replink_transport::driver::Socket;
use replink_transport::{Bytes, GenericHeader, Handle, SendError, To};

/// The method of `Handle` that a task awaits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call {
    /// [`Handle::queue_async`].
    QueueAsync,
    /// [`Handle::queue_when_ready`].
    QueueWhenReady,
}

impl Call {
    /// Both methods.
    pub const ALL: [Self; 2] = [Self::QueueAsync, Self::QueueWhenReady];

    /// Awaits the method.
    ///
    /// # Errors
    ///
    /// Those of the method.
    pub async fn send<S: Socket>(
        self,
        handle: &Handle<S>,
        to: impl Into<To>,
        header: &GenericHeader,
        body: impl Into<Bytes>,
    ) -> Result<(), SendError> {
        match self {
            Self::QueueAsync => handle.queue_async(to, header, body).await,
            Self::QueueWhenReady => handle.queue_when_ready(to, header, body).await,
        }
    }
}
