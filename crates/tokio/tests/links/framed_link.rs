//! `FramedLink` over in-memory pipes: delivery, backpressure, heartbeats and closing.

use std::assert_matches;
use std::future::{Future, poll_fn, ready};
use std::io;
use std::pin::{Pin, pin};
use std::task::{self, Context, Poll};
use std::time::Duration;

use crate::support::{PLAIN, SILENT, arrived, endpoint, frame, linked, run, run_paused};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use replink_tests::links::{ACCEPTOR, AUTH};
use replink_tokio::{LinkEnd, SendFailure, accept, initiate};
use replink_transport::SendCause;
use replink_transport::frame::{GoodbyeReason, ReplicaId};
use tokio::io::{AsyncRead, AsyncWrite, BufStream, DuplexStream, ReadBuf, duplex};
use tokio::time::{Instant, sleep, timeout};

/// Link settings that ping every second and time out after five.
const HEARTBEATS: &str = "heartbeat_interval = \"1s\"\nheartbeat_timeout = \"5s\"\n";

const BODIES: [usize; 8] = [0, 1, 64, 1024, 1025, 20_000, 70_000, 300_000];

#[test]
fn frames_arrive_intact_for_any_pipe_size() {
    run(|| async {
        for (settings, sealed) in [(SILENT, true), (PLAIN, false)] {
            for size in [7, 255, 1 << 20] {
                let [mut near, mut far] = linked(size, settings, settings).await;
                assert_eq!((near.is_sealed(), far.is_sealed()), (sealed, sealed));
                assert_eq!((near.peer().replica, far.peer().replica), (ReplicaId(ACCEPTOR), ReplicaId(0)));
                let bodies = if size == 7 { &BODIES[..6] } else { &BODIES };
                let sending = async {
                    for (view, &body) in (0..).zip(bodies) {
                        let (header, body) = frame(view, body);
                        near.send(&header, body).await.unwrap();
                    }
                };
                let receiving = async {
                    for (view, &body) in (0..).zip(bodies) {
                        let frame = far.receive().await.unwrap();
                        assert_eq!(frame.into_owned(), arrived(view, body));
                    }
                };
                tokio::join!(sending, receiving);
            }
        }
    });
}

/// Each end has a sending and a receiving task, and neither blocks the other.
#[test]
fn split_link_sends_and_receives_concurrently() {
    run(|| async {
        for settings in [SILENT, PLAIN] {
            let both = linked(100, settings, settings).await;
            let mut tasks = Vec::new();
            for link in both {
                let (mut sink, mut stream) = link.split();
                tasks.push(tokio::spawn(async move {
                    for view in 0..300 {
                        let frame = frame(view, view as usize);
                        if view % 7 == 0 { sink.send(frame).await } else { sink.feed(frame).await }.unwrap();
                    }
                    sink.close().await.unwrap();
                }));
                tasks.push(tokio::spawn(async move {
                    for view in 0..300 {
                        assert_eq!(stream.next().await.unwrap().unwrap(), arrived(view, view as usize));
                    }
                    let end = stream.next().await;
                    assert_matches!(end, Some(Err(LinkEnd::Left(GoodbyeReason::SHUTDOWN))));
                    assert!(stream.next().await.is_none());
                }));
            }
            for task in tasks {
                task.await.unwrap();
            }
        }
    });
}

/// A peer that never stops sending must still get replies, including the pongs that keep the link up.
#[test]
fn queued_frames_are_written_under_constant_inbound_traffic() {
    run_paused(|| async {
        for settings in [SILENT, PLAIN] {
            let [mut near, mut far] = linked(8 << 20, settings, settings).await;
            for view in 0..40 {
                let (header, body) = frame(view, 70_000);
                near.send(&header, body).await.unwrap();
            }
            assert_eq!(far.receive().await.unwrap().header().view.get(), 0);
            let (header, body) = frame(7, 7);
            far.queue(&header, body).unwrap();
            for view in 1..30 {
                assert_eq!(far.receive().await.unwrap().header().view.get(), view);
            }
            let answer = timeout(Duration::from_secs(1), near.receive()).await.expect("nothing was written");
            assert_eq!(answer.unwrap().into_owned(), arrived(7, 7));
        }
    });
}

/// Each future is cancelled after a little progress, and the next call must resume the work.
#[test]
fn cancelled_calls_lose_and_duplicate_no_frames() {
    run_paused(|| async {
        for settings in [SILENT, PLAIN] {
            let [mut near, mut far] = linked(7, settings, settings).await;
            let a_moment = Duration::from_millis(1);
            let sending = tokio::spawn(async move {
                for view in 0..40 {
                    let (header, body) = frame(view, 100);
                    while timeout(a_moment, near.ready()).await.is_err() {}
                    near.queue(&header, body).unwrap();
                    while timeout(a_moment, near.flush()).await.is_err() {}
                }
                near
            });
            for view in 0..40 {
                let received = loop {
                    // Poll only once per attempt.
                    if let Ok(received) = timeout(Duration::ZERO, far.next()).await {
                        break received;
                    }
                    sleep(Duration::from_micros(100)).await;
                };
                assert_eq!(received.unwrap().unwrap(), arrived(view, 100));
            }
            drop(sending.await.unwrap());
            assert_matches!(far.next().await, Some(Err(LinkEnd::Closed)));
        }
    });
}

/// The frames that do arrive must also keep their order.
#[test]
fn cancelled_send_queues_the_whole_frame_or_nothing() {
    run_paused(|| async {
        let settings = format!("{SILENT}send_queue_frames = 1\n");
        let [mut near, mut far] = linked(64, &settings, &settings).await;
        let sending = tokio::spawn(async move {
            let mut cancelled = 0;
            for view in 0..200 {
                let (header, body) = frame(view, 300);
                let time_limit = Duration::from_millis(u64::from(view % 5));
                cancelled += u32::from(timeout(time_limit, near.send(&header, body)).await.is_err());
            }
            assert!(cancelled > 20, "{cancelled}");
            let (header, body) = frame(1000, 5);
            near.send(&header, body).await.unwrap();
        });
        let mut last = None;
        loop {
            sleep(Duration::from_micros(700)).await;
            let frame = far.next().await.unwrap().unwrap();
            let view = frame.header.view.get();
            assert!(last.is_none_or(|last| last < view), "{view} after {last:?}");
            if view == 1000 {
                break;
            }
            assert_eq!(frame, arrived(view, 300));
            last = Some(view);
        }
        sending.await.unwrap();
    });
}

#[test]
fn full_queue_refuses_frames_and_the_sink_waits() {
    run(|| async {
        let settings = format!("{PLAIN}send_queue_frames = 3\n");
        let [mut near, mut far] = linked(1000, &settings, &settings).await;
        let (header, body) = frame(0, 64);
        for _ in 0..3 {
            near.queue(&header, body.clone()).unwrap();
        }
        let Err(SendFailure::Refused(refused)) = near.queue(&header, body.clone()) else {
            panic!("not full")
        };
        assert_matches!(refused.cause(), SendCause::Backpressure { frames: 3, .. });
        assert_eq!(refused.into_frame(), (header, body.clone()));
        // The sink accepts a frame into the overflow slot, and must keep the order.
        let sending = async {
            for view in 1..50 {
                near.feed(frame(view, 64)).await.unwrap();
            }
            SinkExt::<(_, Bytes)>::flush(&mut near).await.unwrap();
        };
        let receiving = async {
            for view in [0, 0, 0].into_iter().chain(1..50) {
                assert_eq!(far.next().await.unwrap().unwrap(), arrived(view, 64));
            }
        };
        tokio::join!(sending, receiving);
    });
}

#[test]
fn both_may_close_at_once() {
    run(|| async {
        let [near, far] = linked(300, SILENT, SILENT).await;
        let (near, far) = tokio::join!(near.close(), far.close());
        near.unwrap();
        far.unwrap();
    });
}

#[test]
fn dropped_peer_ends_the_link_as_closed_or_truncated() {
    run(|| async {
        let [near, mut far] = linked(1 << 16, SILENT, SILENT).await;
        drop(near);
        assert_matches!(far.receive().await, Err(LinkEnd::Closed));
        assert_matches!(far.receive().await, Err(LinkEnd::Over));
        let (header, body) = frame(0, 5);
        assert!(far.send(&header, body).await.is_err());

        let [mut near, mut far] = linked(1000, PLAIN, PLAIN).await;
        let (header, body) = frame(0, 5000);
        assert!(timeout(Duration::from_millis(20), near.send(&header, body)).await.is_err());
        drop(near);
        assert_matches!(far.receive().await, Err(LinkEnd::Truncated));
    });
}

/// Neither end is polled for longer than the timeout, so neither has sent a ping.
#[test]
fn peer_that_was_not_pinged_does_not_time_out() {
    run_paused(|| async {
        for theirs in [HEARTBEATS, SILENT] {
            let [mut near, mut far] = linked(1 << 16, HEARTBEATS, theirs).await;
            for view in 0..3 {
                sleep(Duration::from_secs(6)).await;
                let (header, body) = frame(view, 10);
                let sending = async {
                    sleep(Duration::from_millis(1)).await;
                    far.send(&header, body).await.unwrap();
                };
                let (received, ()) = tokio::join!(near.receive(), sending);
                assert_eq!(received.unwrap().into_owned(), arrived(view, 10));
            }
            // The deadline is extended only once.
            for _ in 0..2 {
                sleep(Duration::from_secs(6)).await;
                let _ = timeout(Duration::from_millis(1), near.receive()).await;
            }
            let end = near.receive().await;
            assert_matches!(end, Err(LinkEnd::Silent(_) | LinkEnd::Over));
        }
    });
}

/// The peer's goodbye does not imply that it read our queued frames.
#[test]
fn close_reports_unsent_frames() {
    run(|| async {
        let [mut near, mut far] = linked(1024, SILENT, SILENT).await;
        let (header, body) = frame(0, 300_000);
        near.queue(&header, body).unwrap();
        far.leave(GoodbyeReason::SHUTDOWN);
        far.flush().await.unwrap();
        drop(far);
        assert!(near.close().await.is_err());

        // Here the write fails earlier, during a `receive`.
        let [mut near, mut far] = linked(1024, SILENT, SILENT).await;
        let (last, nothing) = frame(1, 0);
        far.queue(&last, nothing).unwrap();
        far.leave(GoodbyeReason::SHUTDOWN);
        far.flush().await.unwrap();
        drop(far);
        let (header, body) = frame(0, 300_000);
        near.queue(&header, body).unwrap();
        near.receive().await.unwrap();
        assert!(near.close().await.is_err());
    });
}

/// Bytes in the stream's own buffer have not left the process.
#[test]
fn close_reports_frames_lost_in_the_streams_buffer() {
    run(|| async {
        let (near, far) = duplex(1024);
        let (dialer, acceptor) = (endpoint(0, AUTH, SILENT), endpoint(ACCEPTOR, AUTH, SILENT));
        let near = BufStream::with_capacity(1024, 8192, near);
        let (near, far) = tokio::join!(initiate(&dialer, near, ReplicaId(ACCEPTOR)), accept(&acceptor, far));
        let (mut near, mut far) = (near.unwrap(), far.unwrap());
        let (header, body) = frame(0, 5000);
        near.queue(&header, body).unwrap();
        far.leave(GoodbyeReason::SHUTDOWN);
        far.flush().await.unwrap();
        drop(far);
        assert!(near.close().await.is_err());
    });
}

/// An echo task flushes whenever it has no input. That must not wake it again.
#[test]
fn task_that_sends_and_receives_does_not_spin() {
    run_paused(|| async {
        let [near, mut far] = linked(1 << 16, HEARTBEATS, HEARTBEATS).await;
        let (sink, stream) = near.split();
        let echo = stream.filter_map(|frame| ready(frame.ok().map(|frame| Ok((frame.header, frame.body)))));
        let (mut echo, mut polls) = (pin!(echo.forward(sink)), 0);
        let echoing = poll_fn(|context| {
            polls += 1;
            assert!(polls < 1000, "the task is spinning");
            echo.as_mut().poll(context).map(drop)
        });
        let (header, body) = frame(7, 100);
        far.send(&header, body).await.unwrap();
        let answered = async {
            assert_eq!(far.receive().await.unwrap().into_owned(), arrived(7, 100));
            let _ = timeout(Duration::from_secs(60), far.receive()).await;
        };
        tokio::select! {
            () = echoing => panic!("the link has ended"),
            () = answered => {}
        }
    });
}

#[test]
fn close_times_out_if_the_peer_does_not_answer() {
    run_paused(|| async {
        let [near, far] = linked(1 << 16, "heartbeat_timeout = \"7s\"\n", SILENT).await;
        let before = Instant::now();
        let closed = near.close().await;
        assert_matches!(closed, Err(LinkEnd::Unanswered(_)));
        assert!(before.elapsed() >= Duration::from_secs(7) && before.elapsed() < Duration::from_secs(8));
        drop(far);
    });
}

/// An in-memory pipe that records whether it was read to EOF. If `ends` is false, its shutdown does nothing.
struct Pipe {
    stream: DuplexStream,
    ends: bool,
    was_read_to_its_end: bool,
}

impl Pipe {
    fn new(stream: DuplexStream, ends: bool) -> Self {
        Self { stream, ends, was_read_to_its_end: false }
    }
}

impl AsyncRead for Pipe {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        task::ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.was_read_to_its_end |= buffer.filled().len() == before;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.ends { Pin::new(&mut self.stream).poll_shutdown(context) } else { Poll::Ready(Ok(())) }
    }
}

/// C-3: a stream may have trailing bytes after the goodbye, as TLS does. Closing a socket with unread bytes
/// resets it and discards the last frames sent.
#[test]
fn stream_is_read_to_eof_after_the_peers_goodbye() {
    run_paused(|| async {
        for (ends, time_limit) in [(true, 0), (false, 7)] {
            let settings = format!("{SILENT}heartbeat_timeout = \"7s\"\n");
            let (near, far) = duplex(1 << 16);
            let (near, far) = (Pipe::new(near, ends), Pipe::new(far, true));
            let (dialer, acceptor) = (endpoint(0, AUTH, &settings), endpoint(ACCEPTOR, AUTH, &settings));
            let (near, far) =
                tokio::join!(initiate(&dialer, near, ReplicaId(ACCEPTOR)), accept(&acceptor, far));
            let (mut near, mut far) = (near.unwrap(), far.unwrap());
            near.leave(GoodbyeReason::SHUTDOWN);
            near.flush().await.unwrap();
            let (header, body) = frame(1, 300);
            far.queue(&header, body).unwrap();
            let before = Instant::now();
            let end = far.receive().await;
            assert_matches!(end, Err(LinkEnd::Left(GoodbyeReason::SHUTDOWN)));
            assert_eq!(far.stream().was_read_to_its_end, ends);
            assert_eq!(before.elapsed().as_secs(), time_limit, "the wait is bounded");
            assert_eq!(near.next().await.unwrap().unwrap(), arrived(1, 300));
        }
    });
}

/// `ready` cannot know the size of the next frame, but `queue` must accept it anyway.
#[test]
fn queue_succeeds_after_ready() {
    run(|| async {
        const SMALL: &str =
            "heartbeat_interval = \"0s\"\nmax_frame_size = \"80KiB\"\nsend_queue_bytes = \"100KiB\"\n";
        let [mut near, mut far] = linked(1 << 10, SMALL, SMALL).await;
        let sending = async {
            for view in 0..9 {
                let (header, body) = frame(view, 60_000);
                near.ready().await.unwrap();
                near.queue(&header, body).unwrap();
            }
            near.flush().await.unwrap();
        };
        let receiving = async {
            for view in 0..9 {
                assert_eq!(far.next().await.unwrap().unwrap(), arrived(view, 60_000));
            }
        };
        tokio::join!(sending, receiving);
    });
}

/// C-2: many frames arrive at once and the caller is slow, so the peer's pings are stuck behind them.
#[test]
fn slow_consumer_keeps_pinging_the_peer() {
    run_paused(|| async {
        for theirs in [HEARTBEATS, SILENT] {
            let [mut near, mut far] = linked(1 << 20, HEARTBEATS, theirs).await;
            for view in 0..300 {
                let (header, body) = frame(view, 100);
                near.queue(&header, body).unwrap();
            }
            let working = async {
                for view in 0..300 {
                    assert_eq!(far.receive().await.unwrap().into_owned(), arrived(view, 100));
                    sleep(Duration::from_millis(50)).await;
                }
            };
            tokio::select! {
                end = near.receive() => panic!("{end:?}"),
                () = working => {}
            }
        }
    });
}

#[test]
fn a_close_fails_if_the_peer_has_discarded_a_frame() {
    run_paused(|| async {
        let [mut near, mut far] = linked(1 << 20, HEARTBEATS, "max_frame_size = \"1KiB\"").await;
        let (header, body) = frame(1, 2000);
        near.queue(&header, body).unwrap();
        let (closed, _) = tokio::join!(near.close(), far.next());
        assert_matches!(closed, Err(LinkEnd::Left(GoodbyeReason::FRAME_TOO_LARGE)));
    });
}
