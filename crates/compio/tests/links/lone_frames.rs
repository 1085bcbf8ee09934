//! Frames that come one at a time, which a link writes without its task.

use futures_lite::future::poll_once;
use replink_compio::AsyncLink;
use replink_transport::SendCause;
use std::assert_matches;

use crate::support::{numbered, on_each_driver, pair, pair_by_hand, send, sized};

/// Without pings, the link's task has no reason of its own to run.
const SILENT: &str = "heartbeat_interval = \"0s\"";

/// Sends one frame and waits for input, after which the link expects the next frame to be alone too.
async fn send_alone(link: &mut AsyncLink, number: u32) {
    send(&link.sender(), sized(number, 1)).await;
    link.sender().flush().await.unwrap();
    assert!(poll_once(link.receive()).await.is_none());
}

#[test]
fn a_lone_frame_is_written_before_its_sender_waits_and_a_burst_is_not() {
    on_each_driver(async |_| {
        let (mut dialed, mut accepted) = pair(SILENT).await;
        send_alone(&mut dialed, 0).await;
        let sender = dialed.sender();
        // Unlike `send`, this never lets the task run, however slow the machine is.
        for (frame, waiting) in [(sized(1, 1), 0), (sized(2, 1), 1)] {
            sender.queue(&frame.header, frame.body).unwrap();
            assert_eq!(sender.queued_frames(), waiting);
        }
        for number in 0..3 {
            assert!(accepted.receive().await.unwrap() == sized(number, 1));
        }
    });
}

#[test]
fn polling_one_pending_receive_does_not_make_each_frame_a_lone_one() {
    on_each_driver(async |_| {
        let (mut dialed, _accepted) = pair(SILENT).await;
        send_alone(&mut dialed, 0).await;
        let sender = dialed.sender();
        for frame in [sized(1, 1), sized(2, 1)] {
            sender.queue(&frame.header, frame.body).unwrap();
            assert!(poll_once(dialed.receive()).await.is_none());
        }
        assert_eq!(sender.queued_frames(), 1);
    });
}

#[test]
fn the_task_finishes_a_lone_frame_that_the_socket_cannot_hold() {
    on_each_driver(async |_| {
        for sealed in ["required", "off"] {
            let (mut dialed, mut accepted) = pair(&format!("{SILENT}\nsealed = \"{sealed}\"")).await;
            send_alone(&mut dialed, 0).await;
            for frame in [sized(1, 16 << 20), numbered(2)] {
                send(&dialed.sender(), frame).await;
            }
            for frame in [sized(0, 1), sized(1, 16 << 20), numbered(2)] {
                assert!(accepted.receive().await.unwrap() == frame);
            }
        }
    });
}

#[test]
fn a_lone_frame_to_a_peer_that_has_gone_fails_the_link() {
    on_each_driver(async |_| {
        let (mut link, peer_sender, peer_receiver) = pair_by_hand(SILENT).await;
        send_alone(&mut link, 0).await;
        // The peer has not read that frame, so closing its socket resets the connection.
        drop((peer_sender, peer_receiver));
        let frame = sized(1, 1);
        let cause = loop {
            match link.sender().send(&frame.header, frame.body.clone()).await {
                Ok(()) => {}
                Err(error) => break error.cause(),
            }
        };
        assert_matches!(cause, SendCause::Failed(_) | SendCause::Closed);
        assert!(!link.receive().await.unwrap_err().is_graceful());
    });
}
