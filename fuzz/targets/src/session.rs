//! Target `session`: the message layer, between peers that may send anything and an application that may call
//! anything.
//!
//! The input is one byte of options, and then [steps](Step) of five bytes. The target checks that:
//!
//! - the layer's own invariants hold, its memory is bounded, and it comes to rest after every step;
//! - `Up` and `Down` alternate, and the items of the main lane arrive only between them;
//! - every request ends exactly once and by its deadline, and its waiter is woken;
//! - every frame that the layer sends is well-formed and fits its link, and every status counts the frames
//!   before it.

mod application;
mod frames;
mod host;
mod remote;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::{GoodbyeReason, ReplicaId};
use replink_requests::Class;
use replink_requests::internals::{Layer, Options, PeerLink, Phase};
use replink_transport::mesh::{DownReason, Loss};

use application::Application;
use frames::Frame;
use host::{Link, Node};
use remote::Remote;

const PEERS: [ReplicaId; 2] = [ReplicaId(1), ReplicaId(2)];

/// The largest payload of any link. It takes three pieces.
const PAYLOAD_MAX: usize = 130 * 1024;

/// The limits that a link or a peer can have.
const PAYLOAD_LIMITS: [usize; 4] = [PAYLOAD_MAX, PAYLOAD_MAX, 8192, 300];

/// The sizes of payloads, on both sides of each limit of the protocol.
const SIZES: [usize; 12] = [8, 0, 1, 300, 301, 4096, 4097, 16_384, 16_385, 65_536, 65_537, PAYLOAD_MAX];

const DURATIONS: [u64; 8] = [60_000, 0, 1, 20, 250, 1000, 5000, 3_600_000];

/// The most steps and repetitions in one input.
const WORK_MAX: usize = 1024;

/// The most flushes in a row that may leave work for another.
const FLUSHES_MAX: usize = 8;

/// How often an input reached each interesting case.
#[derive(Default, Debug)]
pub struct Reached {
    pub messages: usize,
    pub requests: usize,
    pub replies: usize,
    pub timeouts: usize,
    pub parts_read: usize,
    pub parts_written: usize,
    pub queue_full: usize,
    /// Senders that had to wait for their turn.
    pub waits: usize,
    /// Sessions that ended while their link stayed up.
    pub losses: usize,
    pub packs_sent: usize,
    pub pieces_sent: usize,
    /// Gaps in the place of requests that the application has left behind.
    pub gaps_sent: usize,
    pub renewals: usize,
    /// Removed members whose links had drained.
    pub released: usize,
    pub exported: usize,
    /// Shutdowns that the layer passed on to the node.
    pub shutdowns: usize,
}

/// The first byte of a step. With 128 added, the next step follows before the layer is flushed.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    Up,
    Renew,
    Down,
    /// The link accepts only a few more frames, or none ever again.
    Congest,
    Drain,
    Status,
    Item,
    Pack,
    Pieces,
    /// A frame whose fields and body are the next bytes of the input.
    Raw,
    Wait,
    Send,
    Request,
    Take,
    /// The application continues a request, a stream or a waiting message.
    Continue,
    Abandon,
    Lifecycle,
    Reload,
}

impl Action {
    const ALL: [Self; 18] = {
        use Action::*;
        [
            Up, Renew, Down, Congest, Drain, Status, Item, Pack, Pieces, Raw, Wait, Send, Request, Take,
            Continue, Abandon, Lifecycle, Reload,
        ]
    };
}

/// The arguments of an action.
#[derive(Clone, Copy)]
struct Step {
    /// From the lowest bit: the lane (1 bit), the peer (1), the logarithm of the repetitions (3), the class
    /// (2), and a flag that selects the action's unusual form.
    route: u8,
    /// The action defines these.
    arguments: [u8; 3],
}

impl Step {
    fn lane(self) -> u16 {
        (self.route & 1).into()
    }

    fn peer(self) -> ReplicaId {
        PEERS[usize::from(self.route >> 1 & 1)]
    }

    fn repetitions(self) -> usize {
        1 << (self.route >> 2 & 7)
    }

    fn class(self) -> Class {
        pick(&[Class::Ordered, Class::Bulk, Class::Urgent], self.route >> 5 & 3)
    }

    fn is_unusual(self) -> bool {
        self.route >= 128
    }

    /// Returns the payload size, for the actions that have one.
    fn size(self) -> usize {
        pick(&SIZES, self.arguments[2])
    }
}

fn pick<T: Copy>(choices: &[T], byte: u8) -> T {
    choices[usize::from(byte) % choices.len()]
}

fn duration(byte: u8) -> Duration {
    Duration::from_millis(pick(&DURATIONS, byte))
}

/// Runs one input.
pub fn run(data: &[u8]) -> Reached {
    let Some((&options, mut data)) = data.split_first() else { return Reached::default() };
    let (mut world, mut work) = (World::new(options), 0);
    while let Some((&[first, route, arguments @ ..], rest)) = data.split_first_chunk::<5>()
        && work < WORK_MAX
    {
        let (action, step) = (pick(&Action::ALL, first & 127), Step { route, arguments });
        data = rest;
        work += world.perform(action, step, &mut data);
        if first < 128 {
            world.settle();
        }
    }
    world.finish()
}

/// The links to one peer on one lane, and the peer's end of them.
#[derive(Default)]
struct Lane {
    /// The link that carries frames, and possibly the one that will replace it.
    links: Vec<Arc<Link>>,
    remote: Remote,
    /// The classes whose windows the peer may have filled.
    classes: BTreeSet<u8>,
}

struct World {
    layer: Layer,
    node: Node,
    application: Application,
    /// Indexed by the two lowest bits of `Step::route`.
    lanes: [Lane; 4],
    options: Options,
    main_lane: u16,
    reached: Reached,
}

impl World {
    fn new(choice: u8) -> Self {
        let is_set = |bit: u8| choice >> bit & 1 == 1;
        let options = Options {
            receive_window: is_set(0).then_some(1000),
            bulk_in_flight: is_set(1).then_some(1000),
            window_max: 1 << 20,
            streams_max: if is_set(2) { 1 } else { 64 },
            is_successor: is_set(3),
            ..Options::default()
        };
        let (node, main_lane) = (Node::new(), is_set(4).into());
        Self {
            layer: Layer::new(Box::new(node.clone()), options, main_lane, 1 << 40, node.time()),
            node,
            application: Application::default(),
            lanes: Default::default(),
            options,
            main_lane,
            reached: Reached::default(),
        }
    }

    /// Performs a step, and returns how often. `input` is the rest of the input.
    fn perform(&mut self, action: Action, step: Step, input: &mut &[u8]) -> usize {
        let (now, [first, second, _]) = (self.node.time(), step.arguments);
        let Self { layer, application, reached, .. } = self;
        let times = 0..step.repetitions();
        match action {
            Action::Send => times.for_each(|_| application.send(layer, step, reached)),
            Action::Request => times.for_each(|_| application.request(layer, step, now, reached)),
            Action::Take => times.for_each(|_| _ = application.take(layer, reached)),
            Action::Continue => times.for_each(|_| application.advance(layer, step, now, reached)),
            Action::Status | Action::Item | Action::Pack | Action::Pieces | Action::Raw => {
                return self.receive(action, step, input);
            }
            Action::Abandon => application.abandon(layer, first),
            Action::Wait => self.node.state().now += duration(first),
            Action::Lifecycle => self.change_phase(first, now + duration(second), now),
            Action::Reload => {
                self.node.reload(first, second);
                self.layer.refresh(now);
            }
            Action::Up | Action::Renew | Action::Down | Action::Congest | Action::Drain => {
                self.change_link(action, step);
            }
        }
        step.repetitions()
    }

    /// Returns whether a shell would pass the node's events to the layer.
    fn takes_events(&self) -> bool {
        !self.layer.phase().is_paused() && self.layer.phase() != Phase::Exporting
    }

    fn change_link(&mut self, action: Action, step: Step) {
        let (now, peer, choice, takes_events) =
            (self.node.time(), step.peer(), step.arguments[0], self.takes_events());
        let Lane { links, remote, .. } = &mut self.lanes[usize::from(step.route & 3)];
        let route = |link: &Link| PeerLink { peer, lane: step.lane(), link: link.id };
        let wants_link = matches!((action, links.len()), (Action::Up, 0 | 1) | (Action::Renew, 1));
        if wants_link && takes_events && !self.node.state().is_stopping {
            links.iter().for_each(|older| older.close());
            links.push(self.node.add_link(step.lane(), pick(&PAYLOAD_LIMITS, choice)));
            self.layer.handle_up(route(&links[links.len() - 1]), now);
        }
        match (action, &links[..]) {
            (Action::Congest, [link, ..]) if step.is_unusual() => link.close(),
            (Action::Congest, [link, ..]) => link.state().capacity = (choice % 4).into(),
            (Action::Drain, [link, ..]) => {
                link.drain();
                if takes_events {
                    self.layer.handle_drained(peer);
                }
            }
            (Action::Renew, [old, new]) if takes_events => {
                new.continue_from(old);
                self.layer.handle_renewed(route(old), new.id, now);
                links.remove(0);
                self.reached.renewals += 1;
            }
            (Action::Down, [_, ..]) if takes_events => {
                let position = if step.is_unusual() { links.len() - 1 } else { 0 };
                let link = links.remove(position);
                link.close();
                if position == 0 {
                    remote.reconnect();
                }
                let reasons = [
                    Some(DownReason::Lost(Loss::Reset)),
                    Some(DownReason::Left(GoodbyeReason::SHUTDOWN)),
                    Some(DownReason::HandedOver),
                    None,
                ];
                self.layer.handle_down(peer, link.id, pick(&reasons, choice), now);
            }
            _ => {}
        }
    }

    /// Passes frames from a peer to the layer, and returns how many.
    fn receive(&mut self, action: Action, step: Step, input: &mut &[u8]) -> usize {
        let takes_events = self.takes_events();
        let Lane { links, remote, classes } = &mut self.lanes[usize::from(step.route & 3)];
        let Some(link) = links.first().filter(|_| takes_events) else { return 1 };
        let is_main = step.lane() == self.main_lane;
        let frames = remote.frames(action, step, (&link.state().sent, link.payload_max, is_main), input);
        for Frame { header, body } in &frames {
            classes.insert(frames::class_of(header));
            let route = PeerLink { peer: step.peer(), lane: step.lane(), link: link.id };
            self.layer.handle_frame(route, header, Bytes::clone(body), self.node.time());
        }
        frames.len().max(step.repetitions())
    }

    fn change_phase(&mut self, choice: u8, deadline: Instant, now: Instant) {
        match choice % 7 {
            0 if choice >= 128 => self.layer.pause_for_hand_off(deadline, now),
            0 => self.layer.pause(deadline, now),
            1 => self.layer.resume(now),
            2 => _ = self.layer.begin_hand_off(now),
            3 => self.layer.end_hand_off(now),
            // A successor has been found, or the embedder has shut the node down directly.
            4 => {
                self.node.state().is_stopping = true;
                self.layer.end_hand_off(now);
            }
            5 => self.layer.shutdown(deadline, now),
            _ => self.application.close_inbox(&mut self.layer),
        }
    }

    /// Does what a shell must do after a call, and checks the result.
    fn settle(&mut self) {
        let now = self.node.time();
        for flushes in 0.. {
            assert!(flushes < FLUSHES_MAX, "the layer does not come to rest");
            // A paused shell flushes on a timer, and any other only when the layer asks.
            if flushes == 0 && !self.takes_events() || self.is_flush_due(now) {
                self.layer.flush(now);
            }
            self.layer.take_unwritten().for_each(|link| link.write());
            self.layer.take_deferred().run();
            self.application.wake(&mut self.layer, &mut self.reached);
            if !self.is_flush_due(now) {
                break;
            }
        }
        self.node.check_written();
        self.layer.check_invariants();
        self.application.check_waiters(&mut self.layer, now);
        PEERS.into_iter().enumerate().for_each(|(index, peer)| self.check_memory(index, peer));
    }

    fn is_flush_due(&self, now: Instant) -> bool {
        self.layer.needs_flush() || self.layer.timeout().is_some_and(|timeout| timeout <= now)
    }

    fn check_memory(&self, index: usize, peer: ReplicaId) {
        const MIB: u64 = 1 << 20;
        let (usage, item) = (self.layer.usage(peer), PAYLOAD_MAX as u64 + frames::ITEM_COST);
        let lanes = &self.lanes[2 * index..][..2];
        let windows: u64 = lanes.iter().map(|lane| lane.classes.len() as u64).sum();
        // The window, the initial credit, the item that crosses the limit, and a pack of empty messages
        // beyond it.
        assert!(usage.inbox <= windows * (self.options.window_max + MIB + item + MIB), "{usage:?}");
        // Each lane has six queues. Senders that wait may add a little to what the others have filled.
        assert!(usage.outbox <= 2 * 6 * 9 * MIB, "{usage:?}");
        assert!(usage.reassembly <= 2 * PAYLOAD_MAX as u64, "{usage:?}");
        let open = self.application.open_count();
        assert!(usage.streams <= self.options.window_max + open as u64 * 8 * item, "{usage:?}");
        assert!(usage.entries <= 2 * open + (usage.inbox / frames::ITEM_COST) as usize, "{usage:?}");
    }

    /// Stops the node, and checks that everything has ended and nothing is left.
    fn finish(mut self) -> Reached {
        self.settle();
        let now = self.node.time();
        self.layer.stop(now);
        self.settle();
        self.application.finish(&mut self.layer, now, &mut self.reached);
        self.settle();
        for peer in PEERS {
            assert_eq!(self.layer.usage(peer), Default::default());
        }
        self.node.count(&mut self.reached);
        self.reached
    }
}
