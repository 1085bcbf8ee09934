//! [`SendTask`]: a task that waits for room for one frame.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use replink_sim::Handle;
use replink_tests::waiting_call::Call;
use replink_transport::{Bytes, Command, GenericHeader, SendError, To};

static BODY: [u8; 1024] = [7; 1024];

/// It is polled only after a wake-up, so one that is lost stops its lane.
pub(crate) struct SendTask {
    /// The number in the frame.
    pub(super) number: u32,
    future: Pin<Box<dyn Future<Output = Result<(), SendError>>>>,
    is_woken: Arc<Flag>,
}

struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl SendTask {
    pub(super) fn new(handle: &Handle, call: Call, to: To, command: Command, number: u32) -> Self {
        Self::with_body(handle, call, to, command, number, Bytes::from_static(&BODY))
    }

    pub(crate) fn with_body(
        handle: &Handle,
        call: Call,
        to: To,
        command: Command,
        number: u32,
        body: Bytes,
    ) -> Self {
        let handle = handle.clone();
        let future = async move {
            let mut header = GenericHeader::new(handle.cluster(), command, body.len());
            header.view = number.into();
            call.send(&handle, to, &header, body).await
        };
        Self { number, future: Box::pin(future), is_woken: Arc::new(Flag(AtomicBool::new(true))) }
    }

    pub(crate) fn is_woken(&self) -> bool {
        self.is_woken.0.load(Ordering::Relaxed)
    }

    pub(crate) fn poll(&mut self) -> Poll<Result<(), SendError>> {
        if !self.is_woken.0.swap(false, Ordering::Relaxed) {
            return Poll::Pending;
        }
        let waker = Waker::from(Arc::clone(&self.is_woken));
        self.future.as_mut().poll(&mut Context::from_waker(&waker))
    }
}
