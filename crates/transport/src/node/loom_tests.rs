//! Loom models of the mailboxes, of pauses, of the room in a send queue, of the routes, and of links that
//! move between shards. Run them with `just loom`.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex as StdMutex}; // For state that loom need not explore.
use std::task::{Wake, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use loom::sync::Notify;
use loom::thread;
use replink_frame::{Command, GenericHeader, ReplicaId};
use replink_handshake::{App, Local, Session, cluster_id, disabled};

use super::hand_off::collector::{Collector, ExportedLink, PendingLink};
use super::lane::Pause;
use super::link::{LinkOwner, OpenLink, OwnedLink, SharedLink};
use super::liveness::Activity;
use super::mailbox::{ControlCommand, Mailboxes, Message, ShardCommand, WokenBy};
use super::settings::Settings;
use super::shared::Shared;
use super::tests::config;
use super::{Handle, NodeOptions};
use crate::os::driver::Socket;
use crate::proto::codec::{Flushed, GatherWrite, OutboundLimits, TakeOutboundError};
use crate::proto::exchange::tests::session_on;
use crate::proto::mesh::LinkId;
use crate::proto::peer_lane::PeerLane;

/// A socket that counts the bytes written to it.
#[derive(Default)]
struct CountingSocket(StdMutex<usize>);

impl GatherWrite for CountingSocket {
    fn write_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let len = slices.iter().map(|slice| slice.len()).sum();
        *self.0.lock().unwrap() += len;
        Ok(len)
    }
}

impl Socket for CountingSocket {
    fn peer_address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], 1))
    }
    fn keep_alive(&self) {}
    fn unacknowledged_for(&self) -> Option<Duration> {
        None
    }
    fn finish(&self) {}
    fn shutdown(&self) {}
}

type SharedMailboxes = Arc<Mailboxes<CountingSocket>>;

fn mailboxes(shards: usize) -> SharedMailboxes {
    Arc::new(Mailboxes::new((0..shards).map(|_| Arc::new(|| {}) as crate::os::driver::Waker)))
}

fn local() -> Local {
    Local::new(App::default(), cluster_id("orders"), ReplicaId(0))
}

/// The peer of every link, which is that of [`session_on`].
const PEER: ReplicaId = ReplicaId(2);

/// Returns a session without a key. Its link is on lane 0, and is the fallback for all other lanes.
fn single_lane_session() -> Session {
    disabled::initiate((), &local(), PEER).unwrap().0.into_parts().1
}

/// Creates a link owned by shard 0.
fn link(mailboxes: &SharedMailboxes) -> Box<OwnedLink<CountingSocket>> {
    link_with(mailboxes, LinkId(1), single_lane_session)
}

fn link_with(
    mailboxes: &SharedMailboxes,
    id: LinkId,
    session: fn() -> Session,
) -> Box<OwnedLink<CountingSocket>> {
    // Creating a session needs more stack than loom's threads have.
    let (receiving, sending) = std::thread::spawn(session).join().unwrap().split();
    let limits = OutboundLimits { frame_size: 1024, queue_frames: 8, queue_bytes: 8192 };
    let open = OpenLink {
        socket: CountingSocket::default(),
        inbound: crate::proto::codec::Inbound::new(receiving, limits.frame_size),
        outbound: crate::proto::codec::Outbound::new(sending, limits),
    };
    let owner = LinkOwner::new(id, 0);
    let address = open.socket.peer_address();
    let mailboxes = Arc::clone(mailboxes);
    let send_flush = move |owner: &Arc<LinkOwner>| mailboxes.send_flush(owner);
    Box::new(OwnedLink::new(
        open,
        address,
        owner,
        Activity::new(0),
        Arc::default(),
        send_flush,
        Instant::now(),
    ))
}

/// Queues `frames` frames and returns how many were accepted.
fn queue(link: &SharedLink<CountingSocket>, frames: usize) -> usize {
    let header = GenericHeader::new(local().cluster, Command::PREPARE, 0);
    (0..frames).filter(|_| link.outbound.queue(&header, "").is_ok()).count()
}

/// A minimal shard: it owns at most one link and handles the commands about it.
struct ModelShard {
    index: usize,
    mailboxes: SharedMailboxes,
    link: Option<Box<OwnedLink<CountingSocket>>>,
}

impl ModelShard {
    fn new(index: usize, mailboxes: &SharedMailboxes) -> Self {
        Self { index, mailboxes: Arc::clone(mailboxes), link: None }
    }

    /// Handles the mailbox. Returns whether it held any message.
    fn handle_messages(&mut self) -> bool {
        let mut messages = Vec::new();
        self.mailboxes.take(self.index, &mut messages);
        let any = !messages.is_empty();
        for message in messages {
            let Message::Shard(command) = message else { unreachable!("nothing is sent to control") };
            match self.mailboxes.forward(self.index, command) {
                None => {}
                Some(ShardCommand::Adopt { link, .. }) => {
                    assert!(self.link.is_none(), "the link was adopted twice");
                    // Like `Shard::insert`, flush the frames that came with the link.
                    flush(&link);
                    self.link = Some(link);
                }
                Some(ShardCommand::Flush(place)) => {
                    place.clear_flush_request();
                    // The link may be on its way back to this shard. Adopting it will flush it.
                    if let Some(link) = &self.link {
                        flush(link);
                    }
                }
                Some(ShardCommand::Export { link, pending }) => self.export(link, pending),
                Some(_) => unreachable!("the models send no other command"),
            }
        }
        any
    }

    fn export(&mut self, shared: Arc<SharedLink<CountingSocket>>, pending: PendingLink<CountingSocket>) {
        let link = self.link.take().expect("`Export` reaches the owner");
        match shared.outbound.take_for_hand_off() {
            Ok(outbound) => {
                pending.deliver(ExportedLink { shared, inbound: link.inbound, outbound, follows_gap: false });
            }
            Err(TakeOutboundError::Busy) => {
                self.link = Some(link);
                self.mailboxes.send(self.index, ShardCommand::Export { link: shared, pending });
            }
            Err(error) => unreachable!("{error}"),
        }
    }

    fn move_link(&mut self, to: usize) {
        if let Some(link) = self.link.take() {
            self.link = self.mailboxes.transfer(to, link, Some(self.index)).err();
        }
    }
}

fn flush(link: &OwnedLink<CountingSocket>) {
    while let Ok(Flushed::More) = link.shared.outbound.flush() {}
}

/// Runs `model` in every interleaving with at most `preemptions` preemptions.
fn check(preemptions: usize, model: impl Fn() + Sync + Send + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(preemptions);
    builder.max_branches = 10_000;
    builder.check(model);
}

#[test]
fn queued_frames_are_written_while_the_link_moves() {
    check(3, || {
        let mailboxes = mailboxes(2);
        let [mut one, mut other] = [0, 1].map(|index| ModelShard::new(index, &mailboxes));
        one.link = Some(link(&mailboxes));
        let shared = Arc::clone(&one.link.as_ref().unwrap().shared);
        let sending = Arc::clone(&shared);
        let sender = thread::spawn(move || assert_eq!(queue(&sending, 2), 2));
        let second = thread::spawn(move || {
            other.handle_messages();
            other.move_link(0);
            other.handle_messages();
            other
        });
        one.move_link(1);
        one.handle_messages();
        sender.join().unwrap();
        let mut other = second.join().unwrap();
        while one.handle_messages() | other.handle_messages() {}
        assert_ne!(one.link.is_some(), other.link.is_some(), "exactly one shard owns the link");
        assert_eq!(*shared.socket().0.lock().unwrap(), 2 * 256, "all frames were written");
    });
}

/// This holds even if the link is moving to another shard when the export is requested.
#[test]
fn every_accepted_frame_is_written_or_exported() {
    check(3, || {
        let (mailboxes, collector) = (mailboxes(2), Arc::new(Collector::new(Arc::new(|| {}), None)));
        let [mut one, mut other] = [0, 1].map(|index| ModelShard::new(index, &mailboxes));
        one.link = Some(link(&mailboxes));
        let shared = Arc::clone(&one.link.as_ref().unwrap().shared);
        collector.set_expected(1);
        let first = thread::spawn(move || {
            one.move_link(1);
            one.handle_messages();
            one
        });
        let second = thread::spawn(move || {
            other.handle_messages();
            other
        });
        let mut accepted = queue(&shared, 1);
        let message =
            ShardCommand::Export { link: Arc::clone(&shared), pending: PendingLink::new(&collector) };
        mailboxes.send(shared.shard(), message);
        accepted += queue(&shared, 1);
        let (mut one, mut other) = (first.join().unwrap(), second.join().unwrap());
        while one.handle_messages() | other.handle_messages() {}
        assert!(collector.is_complete());
        let [exported] = &collector.take().exported[..] else { panic!("the link was lost") };
        let written = *shared.socket().0.lock().unwrap();
        assert_eq!(written + exported.outbound.queued_frames() * 256, accepted * 256);
    });
}

/// The link is either among the closed mailbox's messages, or is returned to the sender.
#[test]
fn a_link_sent_to_a_dropped_shard_is_not_lost() {
    check(5, || {
        let mailboxes = mailboxes(2);
        let mut one = ModelShard::new(0, &mailboxes);
        one.link = Some(link(&mailboxes));
        let closing = Arc::clone(&mailboxes);
        let last = thread::spawn(move || {
            let last = closing.close(1);
            assert!(closing.is_closed(1));
            last.into_iter()
                .filter(|message| matches!(message, Message::Shard(ShardCommand::Adopt { .. })))
                .count()
        });
        one.move_link(1);
        assert_eq!(usize::from(one.link.is_some()) + last.join().unwrap(), 1);
        if let Some(link) = &one.link {
            assert_eq!(link.shared.shard(), 0, "a failed transfer keeps the owner");
        }
    });
}

/// A one-shot wake-up, like an eventfd.
struct Bell(Notify);

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.0.notify();
    }
}

/// A shard receives every message, in each sender's order. Loom reports a lost wake-up as a deadlock.
#[test]
fn a_shard_never_sleeps_on_a_non_empty_mailbox() {
    for by_task in [None, Some(WokenBy::AnyThread), Some(WokenBy::ThisThread)] {
        check(4, move || {
            let bell = Arc::new(Bell(Notify::new()));
            let ringing = Arc::clone(&bell);
            let mailboxes: SharedMailboxes =
                Arc::new(Mailboxes::new([Arc::new(move || ringing.0.notify()) as crate::os::driver::Waker]));
            let place = Arc::new(LinkOwner::new(LinkId(1), 0));
            // This thread polled the shard before. Once another thread does, its flushes must wake the shard.
            mailboxes.set_polling_thread(0);
            let (shard, flushed) = (Arc::clone(&mailboxes), Arc::clone(&place));
            let receiver = thread::spawn(move || {
                shard.set_polling_thread(0);
                // A flush from the polling thread needs no wake-up.
                shard.send(0, ShardCommand::Flush(flushed));
                let (mut flushes, mut others, mut messages) = (0, Vec::new(), Vec::new());
                loop {
                    shard.take(0, &mut messages);
                    for message in messages.drain(..) {
                        match message {
                            Message::Shard(ShardCommand::Flush(_)) => flushes += 1,
                            Message::Shard(ShardCommand::Stop) => others.push(1),
                            Message::Control(ControlCommand::Shutdown) => others.push(2),
                            _ => unreachable!("the model sends no other command"),
                        }
                    }
                    if (flushes, others.len()) == (2, 2) {
                        assert_eq!(others, [1, 2], "one sender's messages keep their order");
                        return;
                    }
                    if let Some(by) = by_task {
                        shard.wake_on_message(0, &Waker::from(Arc::clone(&bell)), by);
                        bell.0.wait();
                    } else if !shard.has_messages(0) {
                        bell.0.wait();
                    }
                }
            });
            let sender = Arc::clone(&mailboxes);
            let operator = thread::spawn(move || {
                sender.send(0, ShardCommand::Stop);
                sender.send_to_control(ControlCommand::Shutdown);
            });
            mailboxes.send(0, ShardCommand::Flush(place));
            operator.join().unwrap();
            receiver.join().unwrap();
        });
    }
}

/// A link that stops at a pause is resumed once the last guard is gone, whichever threads take and drop
/// guards, and even if the link moves meanwhile.
#[test]
fn a_paused_link_is_resumed_after_the_last_guard() {
    for moves in [false, true] {
        check(3, move || {
            let mailboxes = mailboxes(2);
            let link = link(&mailboxes);
            let shared = Arc::clone(&link.shared);
            let target = shared.peer().into();
            let first = Pause::new(Arc::clone(&shared.lane), target);
            let lane = Arc::clone(&shared.lane);
            let threads =
                [thread::spawn(move || drop(first)), thread::spawn(move || drop(Pause::new(lane, target)))];

            // This is what `Shard::decode` does for a frame.
            let pauses = &shared.lane.pauses;
            let stops = || pauses.is_paused() && pauses.wait(mailboxes.resumer(&shared.owner));
            let mut is_stopped = stops();
            if moves {
                assert!(mailboxes.transfer(1, link, Some(0)).is_ok());
                is_stopped = stops();
            }
            let mut handle_mailboxes = || {
                for shard in 0..2 {
                    let mut messages = Vec::new();
                    mailboxes.take(shard, &mut messages);
                    for message in messages {
                        let Message::Shard(command) = message else {
                            unreachable!("nothing is sent to control")
                        };
                        if let Some(ShardCommand::Resume(_)) = mailboxes.forward(shard, command) {
                            is_stopped = is_stopped && stops();
                        }
                    }
                }
            };
            handle_mailboxes();
            for thread in threads {
                thread.join().unwrap();
            }
            handle_mailboxes();
            assert!(!is_stopped, "the link waits although its lane has no pause");
        });
    }
}

/// A send races with the write that makes room, and with the end of the send before it in the line. Loom
/// reports a lost wake-up as a deadlock.
///
/// The model has no renewal. That relies on `SeqCst` accesses, which loom treats as weaker than they are.
#[test]
fn a_refused_send_is_woken_by_the_write_that_makes_room() {
    for owner_writes in [true, false] {
        check(3, move || {
            let link = link(&mailboxes(1));
            let shared = Arc::clone(&link.shared);
            assert_eq!(queue(&shared, 9), 8, "the queue is full");
            let lane = Arc::clone(&shared.lane);
            let [earlier, ticket] = [(); 2].map(|()| lane.line.join(None));
            let canceller = thread::spawn(move || lane.line.leave(earlier));
            let writer = thread::spawn(move || {
                flush(&link);
                let SharedLink { room, outbound, .. } = &*link.shared;
                if owner_writes {
                    room.handle_write(outbound);
                    assert!(!room.handle_empty(false), "a waiting send is owed no `Drained`");
                } else {
                    room.handle_direct_write(outbound);
                }
            });

            let SharedLink { room, outbound, lane, .. } = &*shared;
            let bell = Arc::new(Bell(Notify::new()));
            let task = Waker::from(Arc::clone(&bell));
            let header = GenericHeader::new(local().cluster, Command::PREPARE, 0);
            let append = || outbound.append(&header, &mut Bytes::new());
            let mut id = None;
            while !lane.line.poll_turn(ticket, &task)
                || room.attempt_send(outbound, &mut id, &task, append).is_err()
            {
                bell.0.wait();
            }
            room.end_send(id.unwrap());
            canceller.join().unwrap();
            writer.join().unwrap();
            assert!(room.may_pass(outbound, || true), "the send has left a reservation behind");
        });
    }
}

/// Runs `model` with a node of two lanes, whose only route leads to the given link. That link is a fallback.
/// Creating the node needs more stack than loom's first thread has.
fn check_routes(model: fn(Handle<CountingSocket>, Arc<SharedLink<CountingSocket>>)) {
    const STACK_SIZE: usize = 1 << 20;
    check(4, move || {
        let run = move || {
            let mut settings = Settings::new(config("auto"), &NodeOptions::new(ReplicaId(0)), 7).unwrap();
            settings.mesh.lanes = 2;
            let (mailboxes, now) = (mailboxes(1), Instant::now());
            let routed = link(&mailboxes).shared;
            let node = Arc::new(Shared::new(settings, &[], None, mailboxes, now, Arc::new(move || now)));
            node.routes.insert(&routed);
            model(Handle::new(node, 0), routed);
        };
        thread::Builder::new().stack_size(STACK_SIZE).spawn(run).unwrap().join().unwrap();
    });
}

/// Starts a thread that calls `Handle::queue` once, and returns whether the node has accepted the frame.
fn spawn_sender(node: &Handle<CountingSocket>) -> thread::JoinHandle<bool> {
    let node = node.clone();
    let header = GenericHeader::new(local().cluster, Command::PREPARE, 0);
    thread::spawn(move || node.queue(PEER, &header, "").is_ok())
}

fn queued_frames(link: &SharedLink<CountingSocket>) -> usize {
    link.outbound.stats().queued_frames
}

#[test]
fn no_frame_is_appended_to_a_link_after_its_route_is_removed() {
    check_routes(|node, link| {
        let sender = spawn_sender(&node);
        node.shared.routes.remove(&link);
        let at_removal = queued_frames(&link);
        let is_accepted = sender.join().unwrap();
        assert_eq!(queued_frames(&link), at_removal, "a frame was appended after the removal");
        assert_eq!(at_removal, usize::from(is_accepted));
    });
}

#[test]
fn no_frame_is_appended_to_a_link_after_its_route_is_replaced() {
    check_routes(|node, old| {
        let new = link_with(&node.shared.mailboxes, LinkId(2), single_lane_session).shared;
        let sender = spawn_sender(&node);
        node.shared.routes.insert(&new);
        let at_replacement = queued_frames(&old);
        assert!(sender.join().unwrap(), "the lane had a link at every moment");
        assert_eq!(queued_frames(&old), at_replacement, "a frame was appended after the replacement");
        assert_eq!(at_replacement + queued_frames(&new), 1);
    });
}

#[test]
fn a_frame_finds_its_lane_or_the_fallback_while_the_lane_replaces_the_fallback() {
    check_routes(|node, fallback| {
        let Shared { routes, mailboxes, .. } = &*node.shared;
        let lane_0 = link_with(mailboxes, LinkId(2), || session_on(0)).shared;
        let lane_1 = link_with(mailboxes, LinkId(3), || session_on(1)).shared;
        let sender = spawn_sender(&Handle::new(Arc::clone(&node.shared), 1));
        routes.insert(&lane_1);
        routes.insert(&lane_0);
        assert!(sender.join().unwrap(), "one of the two routes had a link at every moment");
        assert_eq!(queued_frames(&lane_0), 0, "that link is no fallback");
        assert_eq!(queued_frames(&fallback) + queued_frames(&lane_1), 1);
    });
}

#[test]
fn a_frame_finds_its_lane_or_the_fallback_while_the_fallback_replaces_the_lane() {
    check_routes(|node, fallback| {
        let Shared { routes, mailboxes, .. } = &*node.shared;
        let lane_1 = link_with(mailboxes, LinkId(2), || session_on(1)).shared;
        routes.remove(&fallback);
        routes.insert(&lane_1);
        let sender = spawn_sender(&Handle::new(Arc::clone(&node.shared), 1));
        routes.insert(&fallback);
        routes.remove(&lane_1);
        let at_removal = queued_frames(&lane_1);
        assert!(sender.join().unwrap(), "one of the two routes had a link at every moment");
        assert_eq!(queued_frames(&lane_1), at_removal, "a frame was appended after the removal");
        assert_eq!(at_removal + queued_frames(&fallback), 1);
    });
}

/// A peer without a link is refused before any route is locked, so this needs the flags in the right order.
#[test]
fn a_link_that_is_listed_takes_frames_for_its_lane_and_as_a_fallback() {
    check_routes(|node, link| {
        node.shared.routes.remove(&link);
        let control = Arc::clone(&node.shared);
        let inserter = thread::spawn(move || control.routes.insert(&link));
        let target = PeerLane { peer: PEER, lane: 0 };
        let routes = &node.shared.routes;
        let is_routed = [
            !routes.all().is_empty(),
            routes.find(target).is_some(),
            routes.read_with_fallback(PeerLane { lane: 1, ..target }).link().is_some(),
        ];
        assert!(is_routed.is_sorted(), "{is_routed:?}");
        inserter.join().unwrap();
    });
}

/// Whichever of the two shows a change first, the other must not show the state before it afterwards.
#[test]
fn the_list_of_links_agrees_with_the_lookup_of_a_route() {
    check_routes(|node, link| {
        let target = link.peer().into();
        let control = Arc::clone(&node.shared);
        let remover = thread::spawn(move || control.routes.remove(&link));
        let routes = &node.shared.routes;
        let is_routed =
            [!routes.all().is_empty(), routes.find(target).is_some(), routes.find_by_id(LinkId(1)).is_some()];
        assert!(is_routed.is_sorted_by(|earlier, later| earlier >= later), "{is_routed:?}");
        remover.join().unwrap();
    });
}
