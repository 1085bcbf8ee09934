//! Busy callers beside jobs of compio's blocking pool. `tests/guarantees` covers busy callers on every kind
//! of link.

use std::cell::OnceCell;
use std::rc::Rc;
use std::thread;
use std::time::Duration;

use compio::runtime::{spawn, spawn_blocking};
use compio::time::sleep;
use replink_compio::AsyncLink;
use replink_transport::OwnedFrame;

use crate::support::{on_each_driver, pair_by_hand, send, sized};

/// Longer than a link's slice, and than an empty job takes.
const COMPUTING: Duration = Duration::from_millis(10);

/// Far more rounds than a read needs, but too few to fill the send queue, which would make the sender wait.
const ROUNDS: u32 = 40;

/// Returns a cell that gets the link's first frame. The link stays open until the runtime stops.
fn receive_in_a_task(mut link: AsyncLink) -> Rc<OnceCell<OwnedFrame>> {
    let arrival = Rc::new(OnceCell::new());
    let first = Rc::clone(&arrival);
    let receiving = async move {
        while let Ok(frame) = link.receive().await {
            first.get_or_init(|| frame);
        }
    };
    spawn(receiving).detach();
    arrival
}

/// A job finishes in each round of the sender, which makes the `io_uring` driver skip its ring in the next
/// poll.
fn check_that_a_frame_arrives(sender_sleeps: bool) {
    on_each_driver(async move |_| {
        let (link, mut peer, _peer_receiver) = pair_by_hand("heartbeat_interval = \"0s\"").await;
        let sender = link.sender();
        let arrival = receive_in_a_task(link);
        for round in 0..ROUNDS {
            if round == ROUNDS / 4 {
                peer.send(&sized(0, 1).header, sized(0, 1).body).unwrap();
            }
            spawn_blocking(|| ()).detach();
            // The job starts in a task of its own, so the computing must come in a later one.
            spawn(async { thread::sleep(COMPUTING) }).detach();
            if sender_sleeps {
                sleep(COMPUTING / 2).await;
            } else {
                thread::sleep(COMPUTING / 2);
            }
            send(&sender, sized(round, 1)).await;
        }
        assert!(arrival.get() == Some(&sized(0, 1)), "the link has not read the frame in {ROUNDS} rounds");
    });
}

#[test]
fn a_link_reads_while_its_sender_computes_and_jobs_keep_finishing() {
    check_that_a_frame_arrives(false);
}

#[test]
fn a_link_reads_while_its_sender_waits_only_for_timers_and_jobs_keep_finishing() {
    check_that_a_frame_arrives(true);
}

/// These tasks never call the link, so it cannot make them wait. Its timer must get the runtime to enter the
/// ring.
#[test]
fn a_link_reads_while_other_tasks_compute_and_their_jobs_keep_finishing() {
    /// These take at least four seconds, in which the link's timer fires several times.
    const ROUNDS_MAX: u32 = 400;
    on_each_driver(async |_| {
        let (link, mut peer, _peer_receiver) = pair_by_hand("heartbeat_interval = \"0s\"").await;
        let arrival = receive_in_a_task(link);
        for round in 0..ROUNDS_MAX {
            if round == ROUNDS / 4 {
                peer.send(&sized(0, 1).header, sized(0, 1).body).unwrap();
            }
            if arrival.get().is_some() {
                break;
            }
            spawn_blocking(|| ()).detach();
            spawn(async { thread::sleep(COMPUTING) }).detach();
            sleep(COMPUTING / 2).await;
        }
        assert!(
            arrival.get() == Some(&sized(0, 1)),
            "the link has not read the frame in {ROUNDS_MAX} rounds"
        );
    });
}
