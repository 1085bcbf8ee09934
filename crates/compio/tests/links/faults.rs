//! `flush`, `close`, dropping a link and `reload`. `tests/guarantees` covers what these links share with
//! others.

use std::assert_matches;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use compio::runtime::{CancelToken, FutureExt};
use compio::time::sleep;
use futures_lite::future::poll_once;
use replink_compio::{AsyncLink, LinkEnd};
use replink_tests::links::{AUTH, Got, receive};
use replink_tests::nodes::{ClusterFixture, heartbeats};
use replink_transport::SendCause;
use replink_transport::frame::GoodbyeReason;
use replink_transport::handshake::ControlMessage;
use replink_transport::memory::OwnMemory;
use replink_transport::node::ReloadError;

use crate::support::{
    PATIENT, endpoint, join, link, numbered, on_each_driver, pair, pair_by_hand, send, sized,
};

const NEW_AUTH: &str = "shared_secret = \"the-next-secret-which-is-as-long-as-it-must-be\"";

/// Queues large frames until the socket and the queue are full. Returns their number.
async fn fill(link: &AsyncLink) -> u32 {
    let mut count = 0;
    loop {
        let before = count;
        while link.sender().queue(&sized(count, 1 << 20).header, sized(count, 1 << 20).body).is_ok() {
            count += 1;
        }
        if count == before {
            return count;
        }
        sleep(Duration::from_millis(50)).await;
    }
}

#[test]
fn a_silent_peer_ends_the_link_and_a_waiting_send() {
    on_each_driver(async |_| {
        let (mut link, _sender, _receiver) =
            pair_by_hand(&format!("{}send_queue_frames = 2", heartbeats(20, 200))).await;
        // Nobody receives meanwhile.
        let frame = sized(0, 1 << 20);
        let refused = loop {
            if let Err(refused) = link.sender().send(&frame.header, frame.body.clone()).await {
                break refused;
            }
        };
        assert!(refused.is_gone(), "{refused}");
        assert!(link.sender().flush().await.is_err());
        assert_matches!(link.receive().await, Err(LinkEnd::Silent(_)));
        assert_matches!(link.receive().await, Err(LinkEnd::Over));
    });
}

#[test]
fn a_peer_that_does_not_read_fills_the_queue_and_is_still_heard() {
    on_each_driver(async |_| {
        let (mut link, mut sender, mut receiver) =
            pair_by_hand(&format!("{PATIENT}send_queue_frames = 3")).await;
        let queued = fill(&link).await;
        // The queue may have room again, if the kernel has enlarged its buffers.
        let extra = sized(queued, 1 << 20);
        let was_sent = poll_once(link.sender().send(&extra.header, extra.body)).await.is_some();
        let queued = queued + u32::from(was_sent);
        assert!(poll_once(link.sender().flush()).await.is_none());

        sender.send(&numbered(1).header, numbered(1).body).unwrap();
        assert_eq!(link.receive().await.unwrap(), numbered(1));

        // A send that was dropped has queued nothing, and the other frames are whole.
        let reader = thread::spawn(move || {
            let mut count = 0;
            loop {
                match receive(&mut receiver).unwrap() {
                    Got::Frame(frame) => assert!(*frame == sized(count, 1 << 20)),
                    Got::Control(ControlMessage::Goodbye(reason)) => {
                        break sender.goodbye(reason).map(|()| count);
                    }
                    Got::Control(_) => continue,
                }
                count += 1;
            }
        });
        link.close().await.unwrap();
        assert_eq!(join(reader).await.unwrap(), queued);
    });
}

#[test]
fn a_close_fails_if_the_peer_hangs() {
    on_each_driver(async |_| {
        let (link, _sender, _receiver) = pair_by_hand(&heartbeats(20, 200)).await;
        assert_matches!(link.close().await, Err(LinkEnd::Unanswered(_) | LinkEnd::Silent(_)));
    });
}

#[test]
fn a_link_that_a_panic_drops_says_no_goodbye() {
    on_each_driver(async |_| {
        let (link, mut other) = pair(PATIENT).await;
        let crash = AssertUnwindSafe(move || {
            let _link = link;
            resume_unwind(Box::new("the server has a bug"));
        });
        catch_unwind(crash).unwrap_err();
        assert_matches!(other.receive().await, Err(LinkEnd::Closed | LinkEnd::Io(_)));
    });
}

#[test]
fn a_dropped_link_sends_its_queue_and_a_goodbye() {
    on_each_driver(async |_| {
        let (dialed, mut accepted) = pair(PATIENT).await;
        let sender = dialed.sender();
        send(&accepted.sender(), numbered(6)).await; // The dialer never receives this frame.
        for number in 0..50 {
            send(&sender, numbered(number)).await;
        }
        drop(dialed);
        assert_eq!(sender.queue(&numbered(0).header, "").unwrap_err().cause(), SendCause::Leaving);
        for number in 0..50 {
            assert!(accepted.receive().await.unwrap() == numbered(number));
        }
        assert_matches!(accepted.receive().await, Err(LinkEnd::Left(GoodbyeReason::SHUTDOWN)));
        sender.flush().await.unwrap();
    });
}

#[test]
fn only_a_link_on_a_retired_key_ends_at_a_reload() {
    on_each_driver(async |_| {
        let fixture = ClusterFixture::new(2, "");
        let old = fixture.config(AUTH, PATIENT);
        let old_secret = AUTH.trim_start_matches("shared_secret = ");
        let both = fixture.config(&format!("{NEW_AUTH}\naccept_secrets = [{old_secret}]"), PATIENT);
        let new = fixture.config(NEW_AUTH, PATIENT);
        let one = endpoint(&old, 1);
        let (mut old_dialed, mut old_accepted) = link(&fixture, &endpoint(&old, 0), &one).await;
        one.reload(&both).unwrap();
        let (new_dialed, mut new_accepted) = link(&fixture, &endpoint(&new, 0), &one).await;
        sleep(Duration::from_millis(50)).await;

        // The close loses nothing that either end has queued.
        send(&old_dialed.sender(), numbered(6)).await;
        send(&old_accepted.sender(), numbered(5)).await;
        let clone = one.clone();
        join(thread::spawn(move || clone.reload(&new))).await.unwrap();
        assert!(old_accepted.receive().await.unwrap() == numbered(6));
        assert!(old_dialed.receive().await.unwrap() == numbered(5));
        assert_matches!(old_dialed.receive().await, Err(LinkEnd::Left(GoodbyeReason::KEY_RETIRED)));
        assert_matches!(old_accepted.receive().await, Err(LinkEnd::Left(GoodbyeReason::KEY_RETIRED)));

        send(&new_dialed.sender(), numbered(1)).await;
        assert_eq!(new_accepted.receive().await.unwrap(), numbered(1));
        send(&new_accepted.sender(), numbered(1)).await;
    });
}

#[test]
fn a_reload_closes_the_link_of_a_removed_peer_and_cannot_turn_authentication_off() {
    on_each_driver(async |_| {
        let fixture = ClusterFixture::new(2, "");
        let config = fixture.config(AUTH, PATIENT);
        let one = endpoint(&config, 1);
        let (mut dialed, _accepted) = link(&fixture, &endpoint(&config, 0), &one).await;
        let refused = one.reload(&fixture.config("enabled = false", PATIENT));
        assert_eq!(refused, Err(ReloadError::Fixed("cluster.auth.enabled")));
        one.reload(&fixture.roster(AUTH, PATIENT, |replica| (replica == 1).then_some(""))).unwrap();
        assert_matches!(dialed.receive().await, Err(LinkEnd::Left(GoodbyeReason::OPERATOR)));
    });
}

#[test]
fn a_close_fails_if_the_peer_has_discarded_a_frame() {
    on_each_driver(async |_| {
        for receives_first in [false, true] {
            let fixture = ClusterFixture::new(2, "");
            let zero = endpoint(&fixture.config(AUTH, PATIENT), 0);
            let one = endpoint(&fixture.config(AUTH, &format!("{PATIENT}max_frame_size = \"1KiB\"")), 1);
            let (mut dialed, _accepted) = link(&fixture, &zero, &one).await;
            send(&dialed.sender(), sized(0, 2000)).await;
            if receives_first {
                assert!(!dialed.receive().await.unwrap_err().is_graceful());
            }
            assert!(dialed.close().await.is_err());
        }
    });
}

#[test]
fn a_panic_in_the_task_of_a_link_ends_that_link() {
    on_each_driver(async |_| {
        let fixture = ClusterFixture::new(2, "");
        let config = fixture.config(AUTH, PATIENT);
        let memory = OwnMemory::new(|_| -> Vec<u8> { panic!("out of buffers") });
        let one = endpoint(&config, 1).with_memory(Arc::new(memory));
        let (mut dialed, mut accepted) = link(&fixture, &endpoint(&config, 0), &one).await;
        send(&dialed.sender(), sized(0, 1 << 20)).await;
        assert!(!dialed.receive().await.unwrap_err().is_graceful());
        assert_matches!(accepted.receive().await, Err(LinkEnd::Io(_)));
    });
}

#[test]
fn a_callers_cancel_token_does_not_end_the_link() {
    on_each_driver(async |_| {
        let (mut link, peer) = pair("heartbeat_interval = \"0s\"").await;
        send(&peer.sender(), numbered(0)).await;
        assert!(link.receive().await.unwrap() == numbered(0));
        // The link has no read in progress now, so this receive starts one.
        let token = CancelToken::new();
        assert!(poll_once(link.receive().with_cancel(token.clone())).await.is_none());
        token.cancel();
        sleep(Duration::from_millis(1)).await;
        send(&peer.sender(), numbered(1)).await;
        assert!(link.receive().await.unwrap() == numbered(1));
    });
}
