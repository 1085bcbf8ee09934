//! Who gets the room in a send queue that a slow peer empties. The queues have their default size, unless a
//! test says otherwise.

use std::task::Poll;

use replink_sim::Handle;
use replink_sim::internals::network::{MILLISECOND, Network, SECOND};
use replink_sim::internals::trace::Trace;
use replink_tests::waiting_call::Call;
use replink_transport::{Bytes, Command, Config, Event, GenericHeader};

use super::task::SendTask;
use crate::pace::embedder::{Embedder, Pace};
use crate::pace::pair::{ACCEPTOR, DIALER, PacedPair, config, default_options};
use crate::rules::Broken;

const QUEUE_FRAMES: usize = 1024;
const FRAME: usize = 4096;

/// Takes a millisecond for each frame.
struct Sink {
    handle: Handle,
    drained_events: usize,
}

impl Embedder for Sink {
    fn handle(&self) -> &Handle {
        &self.handle
    }

    fn pace(&self) -> Pace {
        Pace { frame_time: MILLISECOND, ..Pace::PROMPT }
    }

    fn handle_event(&mut self, event: &Event<'_>) {
        assert!(!matches!(event, Event::Down(_)), "{event:?}");
        self.drained_events += usize::from(matches!(event, Event::Drained { .. }));
    }

    fn run_tasks(&mut self) -> Result<(), Broken> {
        Ok(())
    }

    fn take_over(&mut self, _: Handle, _: bool) -> Result<(), Broken> {
        unreachable!("these tests make no hand-off")
    }
}

/// The dialer of a linked pair.
struct Leader {
    pair: PacedPair<Sink>,
    handle: Handle,
}

impl Leader {
    fn new(change: impl FnOnce(&mut Config)) -> Self {
        let mut config = config(&[0]);
        change(&mut config);
        let network = Network::new(1, Trace::new(false));
        let mut pair = PacedPair::start(&network, &config, 1, default_options, |handle| Sink {
            handle,
            drained_events: 0,
        });
        pair.wait(5 * SECOND).unwrap();
        let handle = pair.server(DIALER).handle.clone();
        Self { pair, handle }
    }

    fn queued(&self) -> usize {
        self.handle.stats().links[0].sent.queued_frames
    }

    /// Returns whether `queue` takes a frame.
    fn queue(&self) -> bool {
        let header = GenericHeader::new(self.handle.cluster(), Command::PREPARE, FRAME);
        self.handle.queue(ACCEPTOR, &header, vec![0; FRAME]).is_ok()
    }

    fn task(&self, call: Call, body_len: usize) -> SendTask {
        let body = Bytes::from(vec![0; body_len]);
        SendTask::with_body(&self.handle, call, ACCEPTOR.into(), Command::PREPARE, 0, body)
    }

    /// Sends frames until one has to wait, and returns its task.
    fn fill(&self, call: Call) -> SendTask {
        loop {
            let mut task = self.task(call, FRAME);
            if !is_done(&mut task) {
                return task;
            }
        }
    }

    /// Calls `step` once in each millisecond until it returns `true`. That must take less time than four full
    /// queues do.
    #[track_caller]
    fn run_until(&mut self, mut step: impl FnMut(&Self) -> bool) {
        for _ in 0..4 * QUEUE_FRAMES {
            if step(self) {
                return;
            }
            self.pair.wait(MILLISECOND).unwrap();
        }
        panic!("the sender still waits, with {} frames in the queue", self.queued());
    }
}

/// Polls `task` for as long as it is woken.
fn is_done(task: &mut SendTask) -> bool {
    while task.is_woken() {
        if let Poll::Ready(result) = task.poll() {
            result.unwrap();
            return true;
        }
    }
    false
}

#[test]
fn a_waiting_send_is_woken_when_half_of_the_queue_is_free() {
    for call in Call::ALL {
        let mut leader = Leader::new(|_| {});
        let mut waiting = leader.fill(call);
        leader.run_until(|_| waiting.is_woken());
        assert!((QUEUE_FRAMES / 4..=QUEUE_FRAMES / 2).contains(&leader.queued()), "{}", leader.queued());
        assert!(is_done(&mut waiting));
    }
}

#[test]
fn a_waiting_send_gets_into_a_queue_that_never_empties() {
    for call in Call::ALL {
        for level in [QUEUE_FRAMES / 4, QUEUE_FRAMES * 7 / 8] {
            let mut leader = Leader::new(|_| {});
            while leader.queue() {}
            let mut waiting = leader.fill(call);
            leader.run_until(|leader| {
                while leader.queued() < level && leader.queue() {}
                is_done(&mut waiting)
            });
        }
    }
}

#[test]
fn a_stream_of_waiting_sends_lets_the_queue_empty_for_a_sender_that_is_owed_drained() {
    for call in Call::ALL {
        let mut leader = Leader::new(|_| {});
        let mut stream = leader.fill(call);
        assert!(!leader.queue());
        leader.run_until(|leader| {
            if is_done(&mut stream) {
                stream = leader.fill(call);
            }
            leader.pair.server(DIALER).drained_events > 0
        });
    }
}

#[test]
fn only_queue_async_passes_the_line_and_only_while_half_of_the_queue_is_free() {
    let mut leader = Leader::new(|_| {});
    let mut first = leader.fill(Call::QueueAsync);
    leader.run_until(|leader| leader.queued() == 0);
    drop(leader.fill(Call::QueueWhenReady));
    assert_eq!(leader.queued(), 0);
    drop(leader.fill(Call::QueueAsync));
    assert_eq!(leader.queued(), QUEUE_FRAMES / 2);
    assert!(is_done(&mut first));
}

fn limit_to_a_mebibyte(config: &mut Config) {
    config.link.max_frame_size = 1 << 20;
    config.link.send_queue_bytes = 1 << 20;
}

/// The passing sends always run first, so the waiting one never sees a queue that is half free.
#[test]
fn passing_sends_starve_no_frame_that_needs_more_than_half_of_the_queue() {
    let limit_to_one_frame = |config: &mut Config| config.link.send_queue_frames = 1;
    for limit in [limit_to_a_mebibyte, limit_to_one_frame] {
        let mut leader = Leader::new(limit);
        let mut large = leader.task(Call::QueueAsync, 1_000_000);
        leader.run_until(|leader| {
            drop(leader.fill(Call::QueueAsync));
            is_done(&mut large)
        });
    }
}

#[test]
fn nothing_passes_a_send_that_half_of_the_queue_is_too_small_for_until_it_is_dropped() {
    let leader = Leader::new(limit_to_a_mebibyte);
    assert!(is_done(&mut leader.task(Call::QueueAsync, 100_000)));
    let mut large = leader.task(Call::QueueAsync, 1_000_000);
    let mut small = leader.task(Call::QueueAsync, 0);
    assert!(!is_done(&mut large) && !is_done(&mut small));
    drop(large);
    assert!(is_done(&mut leader.task(Call::QueueAsync, 0)) && is_done(&mut small));
    assert_eq!(leader.queued(), 3);
}

#[test]
fn only_queue_async_yields_and_it_holds_up_nothing_meanwhile() {
    let mut leader = Leader::new(|_| {});
    assert!(leader.task(Call::QueueAsync, 0).poll().is_ready());
    leader.pair.wait(2 * MILLISECOND).unwrap();
    assert!(leader.task(Call::QueueWhenReady, 0).poll().is_ready());

    let queued = leader.queued();
    let mut yielding = leader.task(Call::QueueAsync, 0);
    assert!(yielding.poll().is_pending() && yielding.is_woken());
    assert_eq!(leader.queued(), queued);
    assert!(leader.task(Call::QueueWhenReady, 0).poll().is_ready());
    assert!(yielding.poll().is_ready());
}
