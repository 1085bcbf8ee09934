//! What `close`, and the close of a sink, say about the frames that were sent (C-7).

use std::assert_matches;
use std::io::ErrorKind;
use std::time::Duration;

use futures_util::stream::FusedStream;
use futures_util::{FutureExt, SinkExt, StreamExt};
use replink_tests::links::ACCEPTOR;
use replink_tokio::{SendFailure, accept, initiate};
use replink_transport::frame::{GoodbyeReason, ReplicaId};
use replink_transport::live::LinkEnd;
use tokio::io::duplex;

use crate::support::{SILENT, arrived, endpoint, frame, linked, run_paused};

#[test]
fn closes_that_cross_fail_only_at_an_end_whose_frames_are_discarded() {
    run_paused(async || {
        for taken in 0..=2 {
            let [mut ours, mut theirs] = linked(1 << 16, SILENT, SILENT).await;
            for view in 0..2 {
                let (header, body) = frame(view, 10);
                ours.send(&header, body).await.unwrap();
            }
            for _ in 0..taken {
                theirs.receive().await.unwrap();
            }
            let (their_close, our_close) = tokio::join!(theirs.close(), ours.close());
            their_close.unwrap();
            match taken {
                2 => our_close.unwrap(),
                _ => assert_matches!(our_close, Err(LinkEnd::Unanswered(_))),
            }
        }
    });
}

#[test]
fn a_close_does_not_repeat_an_end_that_a_receive_has_returned() {
    run_paused(async || {
        let [mut ours, theirs] = linked(1 << 16, SILENT, SILENT).await;
        let (header, body) = frame(0, 10);
        ours.send(&header, body).await.unwrap();
        let (their_close, end) = tokio::join!(theirs.close(), ours.next());
        their_close.unwrap();
        assert_matches!(end, Some(Err(LinkEnd::Left(GoodbyeReason::SHUTDOWN))));
        ours.close().await.unwrap();

        let [mut ours, theirs] = linked(1 << 16, SILENT, SILENT).await;
        drop(theirs);
        assert_matches!(ours.next().await, Some(Err(LinkEnd::Closed)));
        ours.close().await.unwrap();
    });
}

/// The usual `select!` drops the link as soon as the sink is closed.
#[test]
fn a_closed_sink_has_delivered_its_frames_to_a_slow_peer_that_acknowledges_them() {
    const FRAMES: u32 = 100;
    run_paused(async || {
        let [ours, mut theirs] = linked(1 << 20, SILENT, SILENT).await;
        let sending = async {
            let (mut sink, mut stream) = ours.split();
            let writing = async {
                for view in 0..FRAMES {
                    sink.send(frame(view, 10)).await.unwrap();
                }
                sink.close().await.unwrap();
            };
            tokio::select! {
                () = writing => {}
                () = async { while stream.next().await.is_some() {} } => {}
            }
        };
        let receiving = async {
            for view in 0..FRAMES {
                assert_eq!(theirs.next().await.unwrap().unwrap(), arrived(view, 10));
                let (header, body) = frame(view, 0);
                theirs.send(&header, body).await.unwrap();
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            assert_matches!(theirs.next().await, Some(Err(LinkEnd::Left(GoodbyeReason::SHUTDOWN))));
        };
        tokio::join!(sending, receiving);
    });
}

#[test]
fn a_closing_sink_keeps_the_frames_and_the_end_for_the_receiver() {
    run_paused(async || {
        let [mut ours, mut theirs] = linked(1 << 16, SILENT, SILENT).await;
        for view in 0..2 {
            let (header, body) = frame(view, 10);
            theirs.send(&header, body).await.unwrap();
        }
        // A close that is cancelled loses nothing.
        assert!(SinkExt::close(&mut ours).now_or_never().is_none());
        let (closed, _) = tokio::join!(SinkExt::close(&mut ours), theirs.next());
        closed.unwrap();
        assert_eq!(ours.receive().await.unwrap().into_owned(), arrived(0, 10));
        assert_eq!(StreamExt::next(&mut ours).await.unwrap().unwrap(), arrived(1, 10));
        assert!(!ours.is_terminated());
        assert_matches!(ours.next().await, Some(Err(LinkEnd::Left(GoodbyeReason::SHUTDOWN))));
        assert!(ours.is_terminated() && StreamExt::next(&mut ours).await.is_none());
    });
}

#[test]
fn a_sink_fails_to_close_if_the_peer_discards_a_frame_or_does_not_answer() {
    run_paused(async || {
        for discards in [true, false] {
            let [mut ours, theirs] = linked(1 << 16, SILENT, SILENT).await;
            SinkExt::send(&mut ours, frame(0, 10)).await.unwrap();
            let mut their_close = Box::pin(theirs.close());
            if discards {
                assert!(their_close.as_mut().now_or_never().is_none());
            }
            assert_matches!(SinkExt::close(&mut ours).await, Err(SendFailure::Failed(ErrorKind::TimedOut)));
        }
    });
}

/// Without pings, nothing shows that the peer is reading what the stream has accepted.
#[test]
fn a_version_1_sink_closes_beside_a_slow_peer_unless_dropping_the_link_would_lose_frames() {
    const FRAMES: u32 = 100;
    run_paused(async || {
        for (buffer, pause, acknowledges, succeeds) in
            [(1 << 20, 1, false, true), (1 << 20, 1, true, false), (1024, 10, false, false)]
        {
            let (near, far) = duplex(buffer);
            let [dialer, acceptor] = [0, ACCEPTOR].map(|replica| endpoint(replica, "enabled = false", ""));
            let (ours, theirs) =
                tokio::join!(initiate(&dialer, near, ReplicaId(ACCEPTOR)), accept(&acceptor, far));
            let (mut ours, mut theirs) = (ours.unwrap(), theirs.unwrap());
            for view in 0..FRAMES {
                let (header, body) = frame(view, 10);
                ours.queue(&header, body).unwrap();
            }
            let receiving = async {
                for view in 0..FRAMES {
                    tokio::time::sleep(Duration::from_secs(pause)).await;
                    assert_eq!(theirs.next().await.unwrap().unwrap(), arrived(view, 10));
                    if acknowledges {
                        SinkExt::send(&mut theirs, frame(view, 0)).await.unwrap();
                    }
                }
            };
            tokio::select! {
                closed = SinkExt::close(&mut ours) => assert_eq!(closed.is_ok(), succeeds, "{closed:?}"),
                () = receiving => panic!("the close has outlasted its limit"),
            }
        }
    });
}

#[test]
fn a_closing_sink_that_holds_its_limit_stops_reading_and_keeps_writing() {
    const LEN: usize = 100_000;
    run_paused(async || {
        let settings = format!("{SILENT}max_frame_size = '128KiB'\nsend_queue_bytes = '128KiB'");
        let [mut ours, mut theirs] = linked(1024, &settings, SILENT).await;
        ours.feed(frame(0, LEN)).await.unwrap();
        let flooding = async {
            let (header, body) = frame(0, LEN);
            for _ in 0..2 {
                theirs.send(&header, body.clone()).await.unwrap();
            }
            theirs.queue(&header, body).unwrap();
            assert_eq!(theirs.next().await.unwrap().unwrap(), arrived(0, LEN));
            assert!(tokio::time::timeout(Duration::from_secs(1), theirs.flush()).await.is_err());
        };
        let (closed, ()) = tokio::join!(SinkExt::close(&mut ours), flooding);
        assert_matches!(closed, Err(SendFailure::Failed(ErrorKind::TimedOut)));
    });
}

#[test]
fn a_closing_sink_at_its_limit_waits_for_a_receiver_that_makes_progress() {
    const SMALL_FRAMES: usize = 20;
    run_paused(async || {
        let settings = format!("{SILENT}max_frame_size = '128KiB'\nsend_queue_bytes = '128KiB'");
        let [ours, mut theirs] = linked(1 << 20, &settings, SILENT).await;
        // The last two frames alone exceed the limit.
        for len in [0; SMALL_FRAMES].into_iter().chain([100_000; 2]) {
            SinkExt::send(&mut theirs, frame(0, len)).await.unwrap();
        }
        let (mut sink, stream) = ours.split();
        let slowly = stream.then(|_| tokio::time::sleep(Duration::from_secs(1))).count();
        let (closed, received, _) = tokio::join!(sink.close(), slowly, theirs.next());
        closed.unwrap();
        assert_eq!(received, SMALL_FRAMES + 3);
    });
}
