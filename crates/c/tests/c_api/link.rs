//! Pausing a lane, and ending a link.

use std::ptr::null_mut;
use std::sync::atomic::AtomicPtr;
use std::thread;

use replink_c::*;
use replink_tests::watchdog::with_watchdog;

use crate::linked::{Linked, assert_ok};

fn pause(linked: &Linked, lane: u16) -> *mut ReplinkPause {
    let mut pause = null_mut();
    // SAFETY: all pointers are valid.
    assert_ok(unsafe { replink_pause(linked.handle, 1, lane, &raw mut pause) });
    pause
}

fn free_on_another_thread(pause: *mut ReplinkPause) {
    let pause = AtomicPtr::new(pause); // Unlike a raw pointer, this is `Send`.
    // SAFETY: the pause is valid, and is freed once.
    thread::spawn(move || unsafe { replink_pause_free(pause.into_inner()) }).join().unwrap();
}

/// Polls often enough to deliver a frame that the peer has written, unless its lane is paused.
fn poll_for_a_while(linked: &mut Linked) {
    let mut polls = 0..50;
    linked.poll_until("the polls are done", |_, _| polls.next().is_none());
}

#[test]
fn a_lane_resumes_when_any_thread_has_freed_all_of_its_pauses() {
    with_watchdog(|| {
        let mut linked = Linked::new();
        let (first, second, of_another_lane) = (pause(&linked, 0), pause(&linked, 0), pause(&linked, 1));
        linked.send(7);
        for pause in [first, second] {
            poll_for_a_while(&mut linked);
            assert!(linked.received.views.is_empty());
            free_on_another_thread(pause);
        }
        linked.poll_until("the frame arrives", |received, _| received.views == [7]);
        drop(linked);
        free_on_another_thread(of_another_lane);
    });
}

#[test]
fn an_ended_link_goes_down_at_both_ends_and_comes_up_again() {
    with_watchdog(|| {
        let mut linked = Linked::new();
        // SAFETY: the handle is valid.
        assert_ok(unsafe { replink_end_link(linked.handle, u64::MAX) });
        linked.send(1);
        linked.poll_until("an unknown id has ended nothing", |received, _| received.views == [1]);

        linked.send(2);
        // SAFETY: the handle is valid.
        assert_ok(unsafe { replink_end_link(linked.handle, linked.received.ups[0]) });
        linked.poll_until("the lane has a new link", |received, peer| {
            (received.ups.len(), received.downs.len(), peer.ups().count(), peer.downs().count())
                == (2, 1, 2, 1)
        });
        assert_eq!(linked.received.downs, ["violation"]);
        linked.send(3);
        linked.poll_until("only the new link's frame arrives", |received, _| received.views == [1, 3]);
    });
}
