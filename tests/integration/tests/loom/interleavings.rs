//! Properties of `SharedOutbound` that must hold in every interleaving of its senders and its owner.

use std::io;

use replink_frame::GoodbyeReason;
use replink_tests::frames::LinkKind;
use replink_transport::SendCause;
use replink_transport::internals::testing::{Flushed, NextWrite};

use super::model::{Model, check};

#[test]
fn three_senders_lose_and_interleave_nothing() {
    check(|| {
        let model = Model::new(LinkKind::Disabled, usize::MAX, usize::MAX);
        let one = model.spawn(|model| model.send(1, 1));
        let two = model.spawn(|model| model.send(2, 1));
        assert_eq!(model.send(0, 2), 2);
        assert_eq!((one.join().unwrap(), two.join().unwrap()), (1, 1));
        model.serve();
        assert_eq!(model.received(), ([2, 1, 1], false));
        model.assert_empty();
        assert!(model.outbound.stats().writes <= 4);
    });
}

#[test]
fn another_thread_continues_after_short_writes() {
    check(|| {
        // Each frame needs three writes, and under loom a thread stops after two.
        let model = Model::new(LinkKind::Disabled, usize::MAX, 100);
        let one = model.spawn(|model| model.send(1, 1));
        let owner = model.spawn(|model| {
            model.serve();
            0
        });
        assert_eq!(model.send(0, 1), 1);
        one.join().unwrap();
        owner.join().unwrap();
        model.serve();
        assert_eq!(model.received(), ([1, 1], false));
        model.assert_empty();
    });
}

#[test]
fn one_flush_when_the_link_becomes_writable_is_enough() {
    check(|| {
        let model = Model::new(LinkKind::Disabled, 100, usize::MAX);
        let one = model.spawn(|model| model.send(1, 1));
        // The owner gets a single, edge-triggered writability event.
        let owner = model.spawn(|model| {
            *model.outbound.writer().room.lock().unwrap() = usize::MAX;
            model.flush();
            0
        });
        assert_eq!(model.send(0, 1), 1);
        one.join().unwrap();
        owner.join().unwrap();
        model.serve();
        assert_eq!(model.received(), ([1, 1], false));
        model.assert_empty();
    });
}

#[test]
fn sender_on_a_full_socket_requests_a_writability_poll() {
    check(|| {
        let model = Model::new(LinkKind::Disabled, 300, usize::MAX);
        let one = model.spawn(|model| model.send(1, 1));
        assert_eq!(model.send(0, 2), 2);
        one.join().unwrap();
        model.serve();
        assert!(model.asked.lock().unwrap().writable);
        assert_eq!(model.outbound.flush().unwrap(), Flushed::Blocked);
        *model.outbound.writer().room.lock().unwrap() = usize::MAX;
        model.flush();
        assert_eq!(model.received(), ([2, 1], false));
        model.assert_empty();
    });
}

#[test]
fn no_frame_follows_a_goodbye() {
    check(|| {
        let model = Model::new(LinkKind::V2, usize::MAX, usize::MAX);
        let one = model.spawn(|model| model.send(1, 1));
        let leaving = model.spawn(|model| {
            model.outbound.goodbye(GoodbyeReason::SHUTDOWN);
            0
        });
        let taken = [model.send(0, 2), one.join().unwrap()];
        leaving.join().unwrap();
        model.serve();
        assert_eq!(model.received(), (taken, true));
        assert_eq!(model.send(0, 1), 0);
        assert_eq!(model.outbound.ended(), Some(SendCause::Leaving));
        assert_eq!(model.asked.lock().unwrap().closes, 1);
        model.assert_empty();
    });
}

#[test]
fn close_does_not_block_and_leaves_a_prefix_on_the_wire() {
    check(|| {
        let model = Model::new(LinkKind::Disabled, usize::MAX, 150);
        let one = model.spawn(|model| model.send(1, 1));
        let closing = model.spawn(|model| {
            model.outbound.close();
            0
        });
        model.send(0, 2);
        one.join().unwrap();
        closing.join().unwrap();
        model.received::<2>(); // checks that the frames written so far are intact and in order
        assert_eq!(model.send(0, 1), 0);
        assert_eq!(model.outbound.ended(), Some(SendCause::Closed));
        assert_eq!(model.outbound.flush().unwrap_err().kind(), io::ErrorKind::NotConnected);
        assert_eq!(model.asked.lock().unwrap().closes, 0);
        model.assert_empty();
    });
}

#[test]
fn write_failure_is_reported_once() {
    check(|| {
        let model = Model::failing(LinkKind::Disabled, 300, usize::MAX, io::ErrorKind::BrokenPipe);
        let one = model.spawn(|model| model.send(1, 1));
        let two = model.spawn(|model| model.send(2, 1));
        model.send(0, 1);
        one.join().unwrap();
        two.join().unwrap();
        let _ = model.outbound.flush();
        model.received::<3>();
        assert_eq!(model.outbound.ended(), Some(SendCause::Failed(io::ErrorKind::BrokenPipe)));
        assert_eq!(model.asked.lock().unwrap().closes, 1);
        model.assert_empty();
    });
}

#[test]
fn hand_off_takes_exactly_the_unwritten_bytes() {
    check(|| {
        // The socket fills up in the middle of a frame.
        let model = Model::new(LinkKind::Disabled, 300, 150);
        let one = model.spawn(|model| model.send(1, 1));
        let taking = model.spawn(|model| model.take().into());
        let sent = [model.send(0, 2), one.join().unwrap()];
        if taking.join().unwrap() == 0 {
            model.serve();
            assert!(model.take(), "no thread is writing any more");
        }
        assert_eq!(model.received(), (sent, false));
        assert_eq!(model.outbound.ended(), Some(SendCause::HandedOff));
        assert_eq!(model.asked.lock().unwrap().closes, 0);
        assert_eq!(model.outbound.flush().unwrap_err().kind(), io::ErrorKind::NotConnected);
        model.assert_empty();
    });
}

#[test]
fn owner_with_a_lent_batch_does_not_conflict_with_senders() {
    check(|| {
        let model = Model::new(LinkKind::Disabled, usize::MAX, 200);
        assert_eq!(model.queue(2, 1), 1);
        let one = model.spawn(|model| model.send(1, 1));
        let owner = model.spawn(|model| {
            model.operate();
            0
        });
        assert_eq!(model.send(0, 1), 1);
        one.join().unwrap();
        owner.join().unwrap();
        model.serve_by_operations();
        assert_eq!(model.received(), ([1, 1, 1], false));
        model.assert_empty();
    });
}

/// Frames queued while a batch is lent trigger no flush request. The owner checks the queue again when it
/// returns the batch.
#[test]
fn owner_sees_frames_queued_while_a_batch_is_lent() {
    for kind in [LinkKind::Disabled, LinkKind::Sealed] {
        check(move || {
            let model = Model::new(kind, usize::MAX, usize::MAX);
            let one = model.spawn(|model| model.queue(1, 2));
            let owner = model.spawn(|model| {
                model.serve_by_operations();
                0
            });
            assert_eq!(model.queue(0, 1), 1);
            assert_eq!(one.join().unwrap(), 2);
            owner.join().unwrap();
            model.serve_by_operations();
            assert_eq!(model.received(), ([1, 2], false));
            model.assert_empty();
        });
    }
}

/// The unwritten part of a returned batch is sent first, whichever thread writes next.
#[test]
fn unwritten_part_of_a_batch_is_sent_first() {
    check(|| {
        let model = Model::new(LinkKind::Disabled, 100, usize::MAX);
        assert_eq!(model.queue(0, 1), 1);
        let batch = model.lend();
        let one = model.spawn(|model| model.send(1, 1));
        let room = model.spawn(|model| {
            *model.outbound.writer().room.lock().unwrap() = usize::MAX;
            0
        });
        let _ = model.end_operation(batch);
        model.operate();
        one.join().unwrap();
        room.join().unwrap();
        model.serve_by_operations();
        assert_eq!(model.received(), ([1, 1], false));
        model.assert_empty();
    });
}

#[test]
fn returning_a_batch_after_close_has_no_effect() {
    for kind in [LinkKind::Disabled, LinkKind::Sealed] {
        check(move || {
            let model = Model::new(kind, usize::MAX, 150);
            assert_eq!(model.queue(0, 2), 2);
            let closing = model.spawn(|model| {
                model.outbound.close();
                0
            });
            let one = model.spawn(|model| model.send(1, 1));
            model.operate();
            closing.join().unwrap();
            one.join().unwrap();
            model.received::<2>(); // checks that the frames written so far are intact and in order
            assert_eq!(model.outbound.ended(), Some(SendCause::Closed));
            assert_eq!(model.outbound.lend().unwrap_err().kind(), io::ErrorKind::NotConnected);
            assert_eq!((model.send(0, 1), model.queue(0, 1)), (0, 0));
            assert_eq!(model.asked.lock().unwrap().closes, 0);
            model.assert_empty();
        });
    }
}

#[test]
fn no_frame_follows_a_goodbye_when_the_owner_writes_batches() {
    check(|| {
        let model = Model::new(LinkKind::V2, usize::MAX, usize::MAX);
        assert_eq!(model.queue(0, 1), 1);
        let one = model.spawn(|model| model.send(1, 1));
        let leaving = model.spawn(|model| {
            model.outbound.goodbye(GoodbyeReason::SHUTDOWN);
            0
        });
        model.operate();
        let taken = one.join().unwrap();
        leaving.join().unwrap();
        model.serve_by_operations();
        assert_eq!(model.received(), ([1, taken], true));
        assert_eq!((model.send(0, 1), model.queue(0, 1)), (0, 0));
        assert_eq!(model.outbound.ended(), Some(SendCause::Leaving));
        assert_eq!(model.asked.lock().unwrap().closes, 1);
        model.assert_empty();
    });
}

#[test]
fn a_queue_is_not_taken_while_its_bytes_are_lent() {
    for kind in [LinkKind::Disabled, LinkKind::Sealed] {
        check(move || {
            let model = Model::new(kind, usize::MAX, 150);
            assert_eq!(model.queue(0, 1), 1);
            let taking = model.spawn(|model| model.take().into());
            let one = model.spawn(|model| model.send(1, 1));
            if let Ok(NextWrite::Batch(batch)) = model.outbound.lend() {
                assert!(!model.take(), "a batch is still lent");
                model.end_operation(batch).unwrap();
            }
            let sent = [1, one.join().unwrap()];
            if taking.join().unwrap() == 0 {
                assert!(model.take(), "no thread is writing any more");
            }
            assert_eq!(model.received(), (sent, false));
            assert_eq!(model.outbound.ended(), Some(SendCause::HandedOff));
            assert_eq!(model.asked.lock().unwrap().closes, 0);
            model.assert_empty();
        });
    }
}

#[test]
fn releasing_idle_memory_loses_no_frames() {
    check(|| {
        let model = Model::new(LinkKind::Sealed, usize::MAX, 150);
        assert_eq!(model.queue(0, 1), 1);
        let one = model.spawn(|model| model.send(1, 1));
        let relaxing = model.spawn(|model| {
            model.outbound.relax();
            0
        });
        model.operate();
        one.join().unwrap();
        relaxing.join().unwrap();
        model.outbound.relax();
        model.serve_by_operations();
        assert_eq!(model.received(), ([1, 1], false));
        model.assert_empty();
    });
}

#[test]
fn failed_batch_write_is_reported_once() {
    check(|| {
        let model = Model::failing(LinkKind::Disabled, 300, usize::MAX, io::ErrorKind::BrokenPipe);
        assert_eq!(model.queue(0, 2), 2);
        let one = model.spawn(|model| model.send(1, 1));
        model.operate();
        one.join().unwrap();
        model.serve_by_operations();
        model.received::<2>();
        assert_eq!(model.outbound.ended(), Some(SendCause::Failed(io::ErrorKind::BrokenPipe)));
        assert_eq!(model.asked.lock().unwrap().closes, 1);
        model.assert_empty();
    });
}
