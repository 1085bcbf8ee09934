//! Test helpers: runtimes, endpoints, in-memory links and distinguishable frames.
#![allow(dead_code, unreachable_pub, reason = "not every test uses all of it")]
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Wake;

use bytes::Bytes;
use futures_util::FutureExt;
use replink_tests::links::{ACCEPTOR, AUTH, config_with};
use replink_tests::nodes::prepare;
use replink_tests::watchdog::with_watchdog;
use replink_tokio::{FramedLink, StreamEndpoint, accept, initiate};
use replink_transport::OwnedFrame;
use replink_transport::frame::{GenericHeader, ReplicaId};
use tokio::io::{DuplexStream, duplex};
use tokio::runtime::Builder;

/// Link settings with no heartbeats and no sealing.
pub const PLAIN: &str = "heartbeat_interval = \"0s\"\nsealed = \"off\"\n";
/// Link settings with no heartbeats.
pub const SILENT: &str = "heartbeat_interval = \"0s\"\n";

/// Runs `test` in a single-threaded runtime, under the watchdog.
///
/// The future is boxed, because tokio's scheduler would otherwise be compiled again for each test.
pub fn run<F: Future<Output = ()>>(test: impl FnOnce() -> F + Send + 'static) {
    with_watchdog(move || {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(test().boxed_local());
    });
}

/// Like [`run`], with a paused clock that advances whenever all tasks are idle.
pub fn run_paused<F: Future<Output = ()>>(test: impl FnOnce() -> F + Send + 'static) {
    with_watchdog(move || {
        let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(test().boxed_local());
    });
}

/// Creates the endpoint of `replica` with these `[cluster.auth]` and `[cluster.link]` settings.
pub fn endpoint(replica: u8, auth: &str, link: &str) -> StreamEndpoint {
    let incarnation = 0x1000 + u64::from(replica);
    StreamEndpoint::of(&config_with(auth, link), ReplicaId(replica), 7, incarnation).unwrap()
}

/// Returns the dialer's and the acceptor's end of a link over a pipe that buffers `size` bytes.
pub async fn linked(size: usize, ours: &str, theirs: &str) -> [FramedLink<DuplexStream>; 2] {
    let (near, far) = duplex(size);
    let (dialer, acceptor) = (endpoint(0, AUTH, ours), endpoint(ACCEPTOR, AUTH, theirs));
    let (near, far) = tokio::join!(initiate(&dialer, near, ReplicaId(ACCEPTOR)), accept(&acceptor, far));
    [near.unwrap(), far.unwrap()]
}

/// Builds a frame with a body of `body` bytes whose contents depend on `view`.
pub fn frame(view: u32, body: usize) -> (GenericHeader, Bytes) {
    let [first, ..] = view.to_le_bytes();
    let bytes: Vec<u8> = (first..=u8::MAX).chain(0..first).cycle().step_by(31).take(body).collect();
    (prepare(view, body), bytes.into())
}

/// Returns what the receiver should get for [`frame`].
pub fn arrived(view: u32, body: usize) -> OwnedFrame {
    let (header, body) = frame(view, body);
    OwnedFrame::new(header, body)
}

/// A waker that counts its calls.
#[derive(Default)]
pub struct WakeCount(AtomicUsize);

impl WakeCount {
    /// Returns the count, and resets it.
    pub fn take(&self) -> usize {
        self.0.swap(0, Ordering::Relaxed)
    }
}

impl Wake for WakeCount {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}
