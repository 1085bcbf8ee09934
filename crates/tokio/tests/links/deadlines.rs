//! Deadlines must hold even if the peer never stops sending, or the stream is never pending.

use std::pin::Pin;
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{assert_matches, io};

use bytes::Bytes;
use futures_util::{FutureExt, SinkExt};
use replink_tests::links::{ACCEPTOR, AUTH};
use replink_tokio::{FramedLink, LinkEnd, SendFailure, accept, initiate};
use replink_transport::exchange::{AcceptFailure, LINGER_TIME_MAX, StreamError};
use replink_transport::frame::{GoodbyeReason, ReplicaId};
use replink_transport::memory::BLOCK_SIZE;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex};
use tokio::time::{Instant, sleep, timeout};

use crate::support::{SILENT, arrived, endpoint, frame, linked, run, run_paused};

/// The `heartbeat_timeout` in [`SETTINGS`], which also bounds a close that progress does not extend.
const TIMEOUT: Duration = Duration::from_millis(200);
const SETTINGS: &str = "heartbeat_interval = \"40ms\"\nheartbeat_timeout = \"200ms\"\n";

/// The reason of a close that progress does not extend.
const FOR_A_FAULT: GoodbyeReason = GoodbyeReason::PROTOCOL_VIOLATION;

/// How late a deadline may be noticed on the paused clock.
const SLACK: Duration = Duration::from_millis(10);

/// When a test on the real clock gives up. It is generous, because the machine may be busy.
const GIVE_UP: Duration = Duration::from_secs(30);

/// The ways in which a [`FaultyStream`] misbehaves.
#[derive(Default)]
struct Faults {
    /// Every write fails.
    broken_writes: bool,
    /// Reads return this at once instead of the pipe's data, until the given time.
    endless: Option<(Endless, std::time::Instant)>,
}

#[derive(Clone, Copy, Debug)]
enum Endless {
    /// One zero byte per millisecond of real time.
    Trickle,
    /// `ErrorKind::Interrupted`.
    Interrupts,
}

/// A pipe whose faults a test can switch on after the handshake.
struct FaultyStream {
    pipe: DuplexStream,
    faults: Mutex<Faults>,
}

impl FaultyStream {
    fn new(pipe: DuplexStream) -> Self {
        Self { pipe, faults: Mutex::default() }
    }

    fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().unwrap()
    }

    fn never_pend(&self, endless: Endless) {
        self.faults().endless = Some((endless, std::time::Instant::now() + GIVE_UP));
    }
}

impl AsyncRead for FaultyStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let endless = self.faults().endless;
        let Some((endless, give_up)) = endless else {
            return Pin::new(&mut self.pipe).poll_read(context, buffer);
        };
        assert!(std::time::Instant::now() < give_up, "still reading long after the deadline");
        std::thread::sleep(Duration::from_millis(1));
        match endless {
            Endless::Trickle => buffer.put_slice(&[0]),
            Endless::Interrupts => return Poll::Ready(Err(io::ErrorKind::Interrupted.into())),
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for FaultyStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.faults().broken_writes {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        Pin::new(&mut self.pipe).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_shutdown(context)
    }
}

/// Returns a link over a [`FaultyStream`], and its peer. The pipe buffers `size` bytes.
async fn faulty_link(size: usize) -> (FramedLink<FaultyStream>, FramedLink<DuplexStream>) {
    let (near, far) = duplex(size);
    let (dialer, acceptor) = (endpoint(0, AUTH, SETTINGS), endpoint(ACCEPTOR, AUTH, SILENT));
    let (near, far) =
        tokio::join!(initiate(&dialer, FaultyStream::new(near), ReplicaId(ACCEPTOR)), accept(&acceptor, far));
    (near.unwrap(), far.unwrap())
}

/// Makes `peer` send as fast as it can. It never receives, so it never sees a goodbye.
fn flood(mut peer: FramedLink<DuplexStream>) {
    let (header, body) = frame(0, 1000);
    tokio::spawn(async move { while peer.send(&header, body.clone()).await.is_ok() {} });
}

/// Receives one frame per millisecond until the link ends, which must happen within `limit`.
async fn consume_slowly<S: AsyncRead + AsyncWrite + Unpin>(
    link: &mut FramedLink<S>,
    limit: Duration,
) -> LinkEnd {
    let start = Instant::now();
    loop {
        let received = link.receive().await.map(drop);
        assert!(start.elapsed() <= limit + SLACK, "the link is still open after {:?}", start.elapsed());
        match received {
            Ok(()) => sleep(Duration::from_millis(1)).await,
            Err(end) => return end,
        }
    }
}

#[test]
fn leave_times_out_while_the_peer_keeps_sending() {
    run_paused(|| async {
        for (reason, limit) in [(GoodbyeReason::OPERATOR, Duration::from_secs(60)), (FOR_A_FAULT, TIMEOUT)] {
            let [mut near, far] = linked(1 << 20, SETTINGS, SILENT).await;
            flood(far);
            let start = Instant::now();
            near.leave(reason);
            let end = consume_slowly(&mut near, limit).await;
            assert_matches!(end, LinkEnd::Unanswered(TIMEOUT));
            assert!(start.elapsed() >= limit, "frames are delivered until the deadline");
        }
    });
}

#[test]
fn first_receive_after_the_deadline_gets_only_a_short_grace_period() {
    run_paused(|| async {
        let [mut near, far] = linked(1 << 20, SETTINGS, SILENT).await;
        flood(far);
        near.leave(FOR_A_FAULT);
        sleep(2 * TIMEOUT).await;
        near.receive().await.expect("frames that arrived in time are delivered");
        let end = consume_slowly(&mut near, LINGER_TIME_MAX).await;
        assert_matches!(end, LinkEnd::Unanswered(_));
    });
}

#[test]
fn close_times_out_while_the_peer_keeps_sending() {
    run(|| async {
        let [mut near, far] = linked(1 << 20, SETTINGS, SILENT).await;
        flood(far);
        near.leave(FOR_A_FAULT);
        let closed = timeout(GIVE_UP, near.close()).await.expect("close ignored its deadline");
        assert_matches!(closed, Err(LinkEnd::Unanswered(_)));
    });
}

#[test]
fn failed_write_ends_the_link_while_the_peer_keeps_sending() {
    run_paused(|| async {
        let (mut near, far) = faulty_link(1 << 20).await;
        flood(far);
        near.stream().faults().broken_writes = true;
        let (header, body) = frame(0, 10);
        assert!(near.send(&header, body).await.is_err());
        // Reading stops at the deadline. The frames in the receive buffer then take a millisecond each.
        let buffered = Duration::from_millis(BLOCK_SIZE as u64 / 1000);
        let end = consume_slowly(&mut near, LINGER_TIME_MAX + buffered).await;
        assert_matches!(&end, LinkEnd::Io(error) if error.kind() == io::ErrorKind::BrokenPipe);
    });
}

#[test]
fn buffered_frames_are_delivered_long_after_a_failed_write() {
    run_paused(|| async {
        for sends_goodbye in [false, true] {
            let (mut near, mut far) = faulty_link(1 << 20).await;
            for view in 0..5 {
                let (header, body) = frame(view, 10);
                far.queue(&header, body).unwrap();
            }
            if sends_goodbye {
                far.leave(GoodbyeReason::OPERATOR);
            }
            far.flush().await.unwrap();
            near.stream().faults().broken_writes = true;
            let (header, body) = frame(0, 10);
            assert!(near.send(&header, body).await.is_err());
            // The first read buffers everything.
            for view in 0..5 {
                assert_eq!(near.receive().await.unwrap().into_owned(), arrived(view, 10));
                sleep(2 * LINGER_TIME_MAX).await;
            }
            match near.receive().await.map(drop).unwrap_err() {
                LinkEnd::Left(GoodbyeReason::OPERATOR) if sends_goodbye => {}
                LinkEnd::Io(error) if !sends_goodbye => assert_eq!(error.kind(), io::ErrorKind::BrokenPipe),
                end => panic!("unexpected end: {end:?}"),
            }
        }
    });
}

/// C-3 allows `heartbeat_timeout` in all. The peer answers at the last moment and reads nothing.
#[test]
fn close_fails_if_the_peer_says_goodbye_and_does_not_read() {
    run_paused(|| async {
        let [mut near, mut far] = linked(1024, SETTINGS, SILENT).await;
        let (header, body) = frame(0, 100_000);
        near.queue(&header, body).unwrap();
        near.leave(GoodbyeReason::OPERATOR);
        let answer = async {
            sleep(TIMEOUT.checked_sub(SLACK).unwrap()).await;
            far.leave(GoodbyeReason::OPERATOR);
            far.flush().await.unwrap();
        };
        let (end, ()) = tokio::join!(consume_slowly(&mut near, 2 * TIMEOUT), answer);
        assert_matches!(end, LinkEnd::Io(error) if error.kind() == io::ErrorKind::TimedOut);
    });
}

#[test]
fn sender_of_a_closing_link_times_out_if_the_peer_does_not_read() {
    run_paused(|| async {
        let settings = format!("{SETTINGS}send_queue_frames = 1\n");
        for call in ["Sink::close", "flush", "ready"] {
            let [mut near, _far] = linked(1024, &settings, SILENT).await;
            let (header, body) = frame(0, 100_000);
            near.queue(&header, body).unwrap();
            near.leave(GoodbyeReason::SHUTDOWN);
            let waiting = async {
                match call {
                    "flush" => FramedLink::flush(&mut near).await,
                    "ready" => near.ready().await,
                    _ => SinkExt::<(_, Bytes)>::close(&mut near).await,
                }
            };
            let result = timeout(TIMEOUT + SLACK, waiting).await.expect(call);
            assert_matches!(result, Err(SendFailure::Failed(io::ErrorKind::TimedOut)), "{call}: {result:?}");
        }
    });
}

#[test]
fn input_after_the_peers_goodbye_is_discarded_only_until_the_deadline() {
    run(|| async {
        let (mut near, mut far) = faulty_link(1 << 20).await;
        let (header, body) = frame(0, 0);
        far.queue(&header, body).unwrap();
        far.leave(GoodbyeReason::OPERATOR);
        far.flush().await.unwrap();
        near.receive().await.unwrap(); // The same read also buffers the goodbye.
        near.stream().never_pend(Endless::Trickle);
        let end = near.receive().await;
        assert_matches!(end, Err(LinkEnd::Left(_)));
    });
}

/// C-1: the bytes of an unfinished record do not count as liveness.
#[test]
fn silence_is_detected_on_a_stream_that_is_never_pending() {
    run(|| async {
        for endless in [Endless::Trickle, Endless::Interrupts] {
            let (mut near, mut far) = faulty_link(1024).await;
            // The pipe takes only the start of a large record.
            let (header, body) = frame(0, 60_000);
            assert!(far.send(&header, body).now_or_never().is_none());
            assert!(near.receive().now_or_never().is_none());
            near.stream().never_pend(endless);
            let end = near.receive().await;
            assert_matches!(end, Err(LinkEnd::Silent(_)), "{endless:?}: {end:?}");
        }
    });
}

#[test]
fn handshake_times_out_on_a_stream_that_is_never_pending() {
    run(|| async {
        for endless in [Endless::Trickle, Endless::Interrupts] {
            let acceptor = endpoint(ACCEPTOR, AUTH, SILENT).handshake_timeout(Duration::from_millis(50));
            let (_near, far) = duplex(1024);
            let far = FaultyStream::new(far);
            far.never_pend(endless);
            let result = accept(&acceptor, far).await;
            assert_matches!(
                result,
                Err(AcceptFailure::Stream(StreamError::TimedOut { .. })),
                "{endless:?}: {result:?}"
            );
        }
    });
}
