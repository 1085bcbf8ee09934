//! Peers that misbehave, callers that give up, and new configurations.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use compio::runtime::spawn;
use compio::time::sleep;
use futures_lite::future::{or, poll_once, yield_now, zip};
use replink_compio::{AsyncLink, LinkEnd};
use replink_tests::links::{AUTH, Got, receive};
use replink_tests::nodes::{ClusterFixture, heartbeats};
use replink_transport::frame::GoodbyeReason;
use replink_transport::handshake::ControlMessage;
use replink_transport::memory::OwnMemory;
use replink_transport::node::ReloadError;
use replink_transport::{InboundError, SendCause, blocking};

use crate::support::{
    PATIENT, endpoint, join, link, link_by_hand, numbered, on_each_driver, pair, pair_by_hand, send, sized,
};

const NEW_AUTH: &str = "shared_secret = \"the next secret, which is as long as it must be\"";

/// Receives until a control frame matches `is_wanted`.
fn await_control(receiver: &mut blocking::Receiver, is_wanted: impl Fn(ControlMessage) -> bool) {
    while !matches!(receive(receiver).unwrap(), Got::Control(control) if is_wanted(control)) {}
}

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
fn a_link_pings_and_answers_while_nobody_receives() {
    on_each_driver(async |_| {
        let (mut link, mut sender, mut receiver) = pair_by_hand(PATIENT).await;
        // A receive that was given up must not keep the reads to itself.
        assert!(poll_once(link.receive()).await.is_none());
        join(thread::spawn(move || {
            for _ in 0..3 {
                let counter = sender.ping().unwrap().unwrap();
                await_control(&mut receiver, |control| control == ControlMessage::Pong { echo: counter });
                await_control(&mut receiver, |control| matches!(control, ControlMessage::Ping { .. }));
            }
        }))
        .await;
    });
}

#[test]
fn a_caller_that_never_waits_does_not_stop_the_pings() {
    on_each_driver(async |_| {
        const BACKLOG: u32 = 400;
        let (mut link, mut sender, mut receiver) = pair_by_hand(PATIENT).await;
        for number in 0..BACKLOG {
            sender.queue(&sized(number, 0).header, "").unwrap();
        }
        sender.flush().unwrap();
        // As a task of its own, the caller competes with the link's task within one turn of the runtime.
        let working = spawn(async move {
            link.receive().await.unwrap();
            let has_pings = Arc::new(AtomicBool::new(false));
            let seen = Arc::clone(&has_pings);
            thread::spawn(move || {
                // Earlier pings may be waiting in the socket, but not this many.
                for _ in 0..20 {
                    await_control(&mut receiver, |control| matches!(control, ControlMessage::Ping { .. }));
                }
                seen.store(true, Ordering::SeqCst);
            });
            for _ in 1..BACKLOG {
                if has_pings.load(Ordering::SeqCst) {
                    return true;
                }
                link.receive().await.unwrap();
                thread::sleep(Duration::from_millis(10));
            }
            false
        });
        assert!(working.await.unwrap(), "no pings left during the backlog");
    });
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
        assert!(matches!(link.receive().await, Err(LinkEnd::Silent(_))));
        assert!(matches!(link.receive().await, Err(LinkEnd::Over)));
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
fn a_close_that_the_peer_ignores_ends() {
    on_each_driver(async |_| {
        let (link, mut sender, _receiver) = pair_by_hand(&heartbeats(20, 200)).await;
        let pinger = thread::spawn(move || {
            while sender.ping().is_ok() {
                thread::sleep(Duration::from_millis(5));
            }
        });
        assert!(matches!(link.close().await, Err(LinkEnd::Unanswered(_) | LinkEnd::Silent(_))));
        join(pinger).await;
    });
}

#[test]
fn dropped_receives_and_sends_lose_nothing() {
    on_each_driver(async |_| {
        const FRAMES: u32 = 200;
        for sealed in ["required", "off"] {
            let (dialed, mut accepted) =
                pair(&format!("{PATIENT}send_queue_frames = 2\nsealed = \"{sealed}\"")).await;
            let sender = dialed.sender();
            let sending = async {
                for frame in (0..FRAMES).map(numbered) {
                    while poll_once(sender.send(&frame.header, frame.body.clone())).await.is_none() {
                        yield_now().await;
                    }
                }
            };
            let receiving = async {
                for number in 0..FRAMES {
                    let frame = loop {
                        match poll_once(accepted.receive()).await {
                            Some(frame) => break frame.unwrap(),
                            None => yield_now().await,
                        }
                    };
                    assert!(frame == numbered(number), "frame {number}");
                }
            };
            zip(sending, receiving).await;
        }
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
        assert!(matches!(accepted.receive().await, Err(LinkEnd::Left(GoodbyeReason::SHUTDOWN))));
        sender.flush().await.unwrap();
    });
}

#[test]
fn a_tampered_record_delivers_nothing_and_is_answered_with_a_goodbye() {
    on_each_driver(async |_| {
        let (mut link, sender, mut receiver) = pair_by_hand(PATIENT).await;
        let (socket, mut outbound) = sender.into_parts();
        for number in 0..2 {
            outbound.push(&numbered(number).header, numbered(number).body).unwrap();
            let batch = outbound.lend().unwrap();
            let mut record = batch.iter().collect::<Vec<_>>().concat();
            outbound.take_back(batch, record.len());
            record[100] ^= number.to_le_bytes()[0];
            socket.stream().write_all(&record).unwrap();
        }
        assert_eq!(link.receive().await.unwrap(), numbered(0));
        assert!(matches!(link.receive().await, Err(LinkEnd::Violation(InboundError::Record(_)))));
        let goodbye = ControlMessage::Goodbye(GoodbyeReason::PROTOCOL_VIOLATION);
        join(thread::spawn(move || await_control(&mut receiver, |control| control == goodbye))).await;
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
        assert!(matches!(old_dialed.receive().await, Err(LinkEnd::Left(GoodbyeReason::KEY_RETIRED))));
        assert!(matches!(old_accepted.receive().await, Err(LinkEnd::Left(GoodbyeReason::KEY_RETIRED))));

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
        assert!(matches!(dialed.receive().await, Err(LinkEnd::Left(GoodbyeReason::OPERATOR))));
    });
}

#[test]
fn frames_that_arrived_in_time_outlast_the_deadline_of_a_close() {
    on_each_driver(async |_| {
        let fixture = ClusterFixture::new(2, "");
        let config = fixture.config(AUTH, PATIENT);
        let one = endpoint(&config, 1);
        let (mut link, mut sender, _receiver) = link_by_hand(&fixture, &config, &one).await;
        for number in 0..3 {
            sender.queue(&sized(number, 10).header, sized(number, 10).body).unwrap();
        }
        sender.goodbye(GoodbyeReason::KEY_RETIRED).unwrap();
        // The link must find the first frame before the close begins, and not go on to the goodbye.
        sleep(Duration::from_millis(100)).await;
        one.reload(&fixture.config(NEW_AUTH, &heartbeats(10, 50))).unwrap();
        sleep(Duration::from_millis(800)).await;
        for number in 0..3 {
            assert_eq!(link.receive().await.unwrap(), sized(number, 10));
        }
        assert!(link.receive().await.unwrap_err().is_graceful());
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
fn a_waiting_frame_makes_a_slow_heartbeat_ping_every_second() {
    on_each_driver(async |_| {
        let (_link, mut sender, mut receiver) =
            pair_by_hand("heartbeat_interval = \"1h\"\nheartbeat_timeout = \"5h\"").await;
        sender.send(&numbered(0).header, "").unwrap();
        join(thread::spawn(move || {
            await_control(&mut receiver, |control| matches!(control, ControlMessage::Ping { .. }));
        }))
        .await;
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
        assert!(matches!(accepted.receive().await, Err(LinkEnd::Io(_))));
    });
}

/// Each `receive` is pending and each `send` finds room, so only the link can make this loop yield.
#[test]
fn a_loop_that_races_a_receive_against_a_send_lets_other_tasks_run() {
    on_each_driver(async |_| {
        // The queue has room for every frame of the loop.
        let (mut dialed, _accepted) = pair(&format!("{PATIENT}send_queue_frames = 4096")).await;
        let racing = spawn(async move {
            let timer = spawn(sleep(Duration::from_millis(1)));
            let sender = dialed.sender();
            for number in 0..2000 {
                or(async { drop(dialed.receive().await) }, send(&sender, sized(number, 0))).await;
                thread::sleep(Duration::from_millis(1));
                if timer.is_finished() {
                    return true;
                }
            }
            false
        });
        assert!(racing.await.unwrap(), "the runtime has not run its timers");
    });
}
