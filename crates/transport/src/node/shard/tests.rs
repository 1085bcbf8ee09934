//! One shard alone, on a driver that does at once whatever it is asked to.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Barrier, mpsc};
use std::task::{self, Wake};
use std::thread;
use std::time::{Duration, Instant};

use replink_frame::{Command, GenericHeader, GoodbyeReason, ReplicaId};
use replink_handshake::{Fresh, cluster_id};

use super::{Events, Shard};
use crate::driver::{Completion, Departures, Driver, Registration, Released, Socket, Token, Waker};
use crate::exchange::tests::session;
use crate::memory::{Block, ReceiveMemory, SendBatch};
use crate::mesh::{DownReason, LinkId, Loss};
use crate::node::NodeOptions;
use crate::node::collector::{Collector, PendingLink};
use crate::node::event::Event;
use crate::node::link::{Ending, LinkOwner, OpenLink, OwnedLink, SharedLink};
use crate::node::liveness::Activity;
use crate::node::mailbox::{ControlCommand, LinkReport, Mailboxes, Message, ShardCommand};
use crate::node::settings::Settings;
use crate::node::shared::Shared;
use crate::node::stats::Tally;
use crate::node::tests::config;
use crate::node::wait::WaitError;
use crate::{EntropyError, GatherWrite, Inbound, Loan, Outbound, OutboundLimits, SendCause};

const LIMITS: OutboundLimits = OutboundLimits { frame_size: 4096, queue_frames: 8, queue_bytes: 32_768 };

/// A socket without room. Who writes to it stays there until the test lets him go.
struct Full(Arc<[Barrier; 2]>);

impl GatherWrite for Full {
    fn write_gathered(&self, _: &[IoSlice<'_>]) -> io::Result<usize> {
        for barrier in &*self.0 {
            barrier.wait();
        }
        Err(io::ErrorKind::WouldBlock.into())
    }
}

impl Socket for Full {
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

#[derive(Default)]
struct AtOnce {
    registered: Vec<Token>,
    sent: VecDeque<Completion<Full>>,
    departures: Arc<Departures>,
    /// On which another thread queues a frame for each that is sent.
    refilled: Option<Arc<SharedLink<Full>>>,
}

impl Driver for AtOnce {
    type Socket = Full;
    type Listener = ();

    fn waker(&self) -> Waker {
        Arc::new(|| {})
    }
    fn now(&self) -> Instant {
        Instant::now()
    }
    fn random(&mut self) -> u64 {
        0
    }
    fn fresh(&mut self) -> Result<Fresh, EntropyError> {
        crate::fresh()
    }
    fn listen(&mut self, token: Token, (): &()) -> io::Result<Registration> {
        Ok(Registration::new(token, &self.departures))
    }
    fn accept(&mut self, _: Token, _: usize) {}
    fn connect(&mut self, _: Token, _: SocketAddr, _: Option<IpAddr>) -> io::Result<Registration> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn register(&mut self, token: Token, _: &Full) -> io::Result<Registration> {
        self.registered.push(token);
        Ok(Registration::new(token, &self.departures))
    }
    fn receive(&mut self, _: Token, _: Option<ReceiveMemory>, _: usize) {}
    fn send(&mut self, token: Token, batch: SendBatch) {
        assert!(self.registered.contains(&token), "what is lent for nobody is lost");
        let result = Ok(batch.iter().map(<[u8]>::len).sum());
        self.sent.push_back(Completion::Sent { token, batch, result });
    }
    fn recycle(&mut self, _: Block) {}
    fn wait(&mut self, _: Option<Duration>, _: &mut Vec<Token>) -> io::Result<()> {
        Ok(())
    }
    fn next(&mut self) -> Option<Completion<Full>> {
        let sent = self.sent.pop_front()?;
        if let Some(link) = &self.refilled {
            link.outbound.queue(&prepare(), "").expect("there is room for one");
        }
        Some(sent)
    }
    fn next_received(&mut self) -> Option<Completion<Full>> {
        None
    }
    fn release(&mut self, registration: Registration) -> Released {
        let token = registration.into_token();
        self.registered.retain(|&registered| registered != token);
        Released::default()
    }
    fn is_busy(&self) -> bool {
        !self.sent.is_empty()
    }
}

fn prepare() -> GenericHeader {
    GenericHeader::new(cluster_id("orders"), Command::PREPARE, 0)
}

/// A shard with one link, and what holds up whoever writes to that.
fn shard() -> (Shard<AtOnce>, Arc<SharedLink<Full>>, Arc<[Barrier; 2]>) {
    let settings = Settings::new(config("auto"), &NodeOptions::new(ReplicaId(0)), 7).expect("they are right");
    let (driver, now) = (AtOnce::default(), Instant::now());
    let mailboxes = Arc::new(Mailboxes::new([driver.waker(), driver.waker()]));
    let node = Arc::new(Shared::new(settings, None, Arc::clone(&mailboxes), now));
    let mut shard = Shard::new(0, driver, node, None);
    let barriers = Arc::new([Barrier::new(2), Barrier::new(2)]);
    let (receiving, sending) = session().split();
    let open = OpenLink {
        socket: Full(Arc::clone(&barriers)),
        inbound: Inbound::new(receiving, LIMITS.frame_size),
        outbound: Outbound::new(sending, LIMITS),
    };
    let (address, place) = (open.socket.peer_address(), LinkOwner::new(LinkId(1), 0));
    let link = OwnedLink::new(open, address, place, Activity::new(0), mailboxes, now);
    let of_link = Arc::clone(&link.shared);
    shard.insert(link);
    (shard, of_link, barriers)
}

/// A thread is in the middle of a write when its link is to go to another process, and then finds no room: what it wanted
/// to write goes along.
#[test]
fn a_link_goes_although_somebody_writes_on_it() {
    let (mut shard, link, barriers) = shard();
    let collector = Arc::new(Collector::new(Arc::new(|| {}), None));
    collector.expect(1);
    let sending = Arc::clone(&link);
    let sender = thread::spawn(move || sending.outbound.send(&prepare(), "").unwrap());
    barriers[0].wait();
    shard.handle_command(ShardCommand::Export {
        link: Arc::clone(&link),
        pending: PendingLink::new(&collector),
    });
    assert!(!collector.is_complete());
    barriers[1].wait();
    sender.join().unwrap();
    for _ in 0..3 {
        let _ = shard.poll(Some(Duration::ZERO)).unwrap();
    }
    let surrendered = collector.take();
    assert_eq!(surrendered.iter().map(|link| link.outbound.queued_frames()).collect::<Vec<_>>(), [1]);
    assert_eq!(link.outbound.ended(), Some(SendCause::HandedOff));
}

struct Counting(AtomicU32);

impl Wake for Counting {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// There will never be any on this link: else he would wait for ever.
#[test]
fn who_waits_for_room_learns_that_the_link_went_elsewhere() {
    let (mut shard, link, _) = shard();
    link.outbound.queue(&prepare(), "").unwrap();
    let woken = Arc::new(Counting(AtomicU32::new(0)));
    link.capacity_waiters.register(&mut None, &task::Waker::from(Arc::clone(&woken)));
    let collector = Arc::new(Collector::new(Arc::new(|| {}), None));
    collector.expect(1);
    shard.handle_command(ShardCommand::Export { link, pending: PendingLink::new(&collector) });
    assert_eq!((collector.take().len(), woken.0.load(Ordering::Relaxed)), (1, 1));
}

/// The owner may be at work for long.
#[test]
fn whoever_writes_the_last_wakes_those_who_wait_for_room() {
    let (shard, link, _) = shard();
    link.outbound.queue(&prepare(), "").unwrap();
    let woken = Arc::new(Counting(AtomicU32::new(0)));
    link.capacity_waiters.register(&mut None, &task::Waker::from(Arc::clone(&woken)));
    shard.shared.after_write(&link);
    assert_eq!(woken.0.load(Ordering::Relaxed), 0, "there is something yet");
    let Ok(Loan::Batch(batch)) = link.outbound.lend() else { panic!("it waits") };
    let len = batch.iter().map(<[u8]>::len).sum();
    link.outbound.take_back(batch, Ok(len));
    shard.shared.after_write(&link);
    assert_eq!(woken.0.load(Ordering::Relaxed), 1);
}

/// However fast others queue, and the system takes it: timers and messages have their turn.
#[test]
fn sending_that_never_ends_holds_nothing_up() {
    let (mut shard, link, _) = shard();
    shard.driver.refilled = Some(Arc::clone(&link));
    link.outbound.queue(&prepare(), "").unwrap();
    for _ in 0..3 {
        let before = link.outbound.stats().written_frames;
        let _ = shard.poll(Some(Duration::ZERO)).unwrap();
        assert!(link.outbound.stats().written_frames > before);
    }
}

/// C-1: what the driver has of a link nobody else can write behind, and the peer would hear no ping for as long as the
/// embedder works.
#[test]
fn others_can_write_while_the_embedder_works() {
    let (mut shard, link, _) = shard();
    shard.driver.refilled = Some(Arc::clone(&link));
    link.outbound.queue(&prepare(), "").unwrap();
    for _ in 0..3 {
        let _ = shard.poll(Some(Duration::ZERO)).unwrap();
        assert_eq!(link.outbound.stats().queued_frames, 1, "what came behind the wait");
        let Ok(Loan::Batch(batch)) = link.outbound.lend() else { panic!("the driver has it") };
        link.outbound.take_back(batch, Ok(0));
    }
}

/// C-3: frames of the link that has its place may come on another shard.
#[test]
fn the_next_link_has_its_turn_when_the_embedder_knows_of_the_end() {
    let (mut shard, link, _) = shard();
    let is_quiet = |shard: &Shard<AtOnce>| {
        shard.local.iter().any(|message| {
            matches!(message, Message::Control(ControlCommand::Report { report: LinkReport::DownSeen, .. }))
        })
    };
    shard.emit_final_event(&link, Ending::Renewed(LinkId(2)));
    assert!(!is_quiet(&shard));
    let mut events = Events { shard: &mut shard };
    assert!(matches!(events.next(), Some(Event::Renewed { .. })));
    assert!(events.next().is_none());
    assert!(is_quiet(&shard));
}

/// Whoever takes one event of each poll, and polls until it has stopped, hears of the last one as well.
#[test]
fn it_has_stopped_when_the_embedder_knows() {
    let (mut shard, link, _) = shard();
    shard.handle_command(ShardCommand::Down { link, end: Ending::Renewed(LinkId(2)) });
    shard.handle_command(ShardCommand::Stop);
    let mut last = false;
    while !shard.is_stopped() {
        let mut events = shard.poll(Some(Duration::ZERO)).unwrap();
        last = matches!(events.next(), Some(Event::Stopped));
    }
    assert!(last);
}

/// An embedder that places links as they come up does so with those as well that have to wait for their turn.
#[test]
fn a_link_that_is_held_moves_when_its_turn_has_come() {
    let (mut shard, link, _) = shard();
    let moved = |shard: &mut Shard<AtOnce>| {
        while (Events { shard: &mut *shard }).next().is_some() {}
        link.shard() == 1
    };
    shard.links.get_mut(link.id()).unwrap().state.hold();
    shard.handle_command(ShardCommand::Move { link: Arc::clone(&link), to: 1 });
    assert!(!moved(&mut shard));
    shard.handle_command(ShardCommand::Deliver(Arc::clone(&link)));
    assert!(moved(&mut shard));
}

/// Else a task that tries again on the link that it is given would never let its shard have a turn.
#[test]
fn nobody_is_given_a_link_that_has_ended() {
    let (shard, link, _) = shard();
    shard.shared.routes.insert(&link);
    let up = || shard.handle().wait_until_up(link.peer().replica, link.peer().lane, Duration::ZERO);
    assert!(up().is_ok());
    link.abort();
    assert_eq!(up().map(|_| ()), Err(WaitError::TimedOut), "the next one is waited for");
}

/// A waker that runs its task at once.
struct Asking(Arc<Shared<Full>>, AtomicU32);

impl Wake for Asking {
    fn wake(self: Arc<Self>) {
        let _locked = self.0.counters.ended();
        self.1.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn whoever_is_woken_may_ask_for_statistics_at_once() {
    let (shard, link, _) = shard();
    let (done, is_done) = mpsc::channel();
    thread::spawn(move || {
        let asking = Arc::new(Asking(Arc::clone(&shard.shared), AtomicU32::new(0)));
        link.capacity_waiters.register(&mut None, &task::Waker::from(Arc::clone(&asking)));
        shard.shared.retire(&link, &mut Tally::default(), || {});
        done.send(asking.1.load(Ordering::Relaxed))
    });
    assert_eq!(is_done.recv_timeout(Duration::from_secs(30)), Ok(1), "it waits for itself");
}

/// Begins to wait for room when it is woken, as somebody else may at that moment.
struct Waiting(Arc<SharedLink<Full>>);

impl task::Wake for Waiting {
    fn wake(self: Arc<Self>) {
        self.0.drain_requested.store(true, Ordering::Release);
    }
}

#[test]
fn who_begins_to_wait_while_others_are_woken_is_not_forgotten() {
    let (mut shard, link, _) = shard();
    link.capacity_waiters.register(&mut None, &task::Waker::from(Arc::new(Waiting(Arc::clone(&link)))));
    shard.flush(link.id());
    assert!(link.drain_requested.load(Ordering::Acquire), "the next who writes has to tell it");
}

/// Leaves as soon as there is room.
struct Leaver(Arc<SharedLink<Full>>);

impl task::Wake for Leaver {
    fn wake(self: Arc<Self>) {
        self.0.outbound.goodbye(GoodbyeReason::SHUTDOWN);
    }
}

/// Another thread says goodbye when the owner has just seen that nothing waits, and the socket takes nothing.
#[test]
fn a_socket_is_not_finished_before_the_goodbye_is_out() {
    let (mut shard, link, barriers) = shard();
    link.capacity_waiters.register(&mut None, &task::Waker::from(Arc::new(Leaver(Arc::clone(&link)))));
    let socket = thread::spawn(move || {
        for barrier in barriers.iter() {
            barrier.wait();
        }
    });
    shard.flush(link.id());
    socket.join().unwrap();
    assert!(!link.outbound.is_empty(), "the goodbye waits");
    assert!(!shard.links.get_mut(link.id()).unwrap().write_closed, "it could not go out any more");
}

/// What was sent on it has met an error, and nobody has looked yet.
fn fail(link: &SharedLink<Full>) {
    link.outbound.queue(&prepare(), "").expect("there is room for one");
    let Ok(Loan::Batch(batch)) = link.outbound.lend() else { panic!("there is something to send") };
    link.outbound.take_back(batch, Err(io::ErrorKind::ConnectionReset.into()));
}

/// What the embedder is told of a link that is asked for by a hand-over, and how many frames did not go out.
fn handed_over(shard: &mut Shard<AtOnce>, link: Arc<SharedLink<Full>>, is_late: bool) -> (DownReason, u64) {
    let collector = Arc::new(Collector::new(Arc::new(|| {}), None));
    collector.expect(1);
    if is_late {
        collector.take();
    }
    shard.handle_command(ShardCommand::Export {
        link: Arc::clone(&link),
        pending: PendingLink::new(&collector),
    });
    shard.handle_command(ShardCommand::Down { link, end: Ending::HandOff });
    let mut events = shard.poll(Some(Duration::ZERO)).expect("it does not wait");
    let Some(Event::Down(down)) = events.next() else { panic!("it is down") };
    (down.reason, down.undelivered)
}

#[test]
fn a_link_that_had_failed_is_not_told_as_handed_over() {
    let (mut shard, link, _) = shard();
    fail(&link);
    assert_eq!(handed_over(&mut shard, link, false), (DownReason::Lost(Loss::Reset), 1));
}

#[test]
fn what_waits_on_a_link_that_is_too_late_for_a_hand_over_is_told_as_lost() {
    let (mut shard, link, _) = shard();
    link.outbound.queue(&prepare(), "").expect("there is room for one");
    assert_eq!(handed_over(&mut shard, link, true), (DownReason::Lost(Loss::Unserved), 1));
}

/// A link is left, and its goodbye does not get out: it is behind a frame, or could not even be queued.
#[test]
fn a_goodbye_is_no_lost_frame_and_hides_none() {
    for is_queued in [true, false] {
        let (_shard, link, _) = shard();
        link.outbound.queue(&prepare(), "").expect("there is room for one");
        let Ok(Loan::Batch(batch)) = link.outbound.lend() else { panic!("there is something to send") };
        if is_queued {
            link.outbound.goodbye(GoodbyeReason::SHUTDOWN);
        }
        link.outbound.take_back(batch, Err(io::ErrorKind::ConnectionReset.into()));
        link.outbound.goodbye(GoodbyeReason::SHUTDOWN);
        assert_eq!(link.outbound.undelivered(), 1, "{is_queued}");
    }
}

/// The peer has said its last, and this end sends on until there is the next link.
#[test]
fn room_is_told_of_behind_a_peers_goodbye() {
    let (mut shard, link, _) = shard();
    shard.links.get_mut(link.id()).unwrap().state.peer_left(GoodbyeReason::SHUTDOWN);
    shard.shared.routes.insert(&link);
    let sender = shard.handle().sender(link.peer().replica, link.peer().lane).unwrap();
    while sender.queue(&prepare(), "").is_ok() {}
    let mut events = shard.poll(Some(Duration::ZERO)).unwrap();
    assert!(matches!(events.next(), Some(Event::Drained { .. })));
}

/// C-3: all that the peer has sent was delivered, with its goodbye; ours can't go out any more.
#[test]
fn a_link_that_both_leave_ends_where_sending_has_failed() {
    let (mut shard, link, _) = shard();
    fail(&link);
    shard.flush(link.id());
    shard.links.get_mut(link.id()).unwrap().state.peer_left(GoodbyeReason::SHUTDOWN);
    let (token, memory) = (Token(link.id().0), ReceiveMemory::with_len(1));
    shard.handle_completion(Completion::Received { token, memory, result: Ok(0) });
    assert!(shard.links.get_mut(link.id()).is_none(), "nobody else would end it");
}

/// A kernel without memory has lost the end of an operation, and with it the memory that was to receive the rest of a frame.
#[test]
fn a_link_whose_memory_does_not_come_back_goes_nowhere() {
    for moves in [true, false] {
        let (mut shard, link, _) = shard();
        let look = |shard: &mut Shard<AtOnce>| {
            let mut events = shard.poll(Some(Duration::ZERO)).unwrap();
            while events.next().is_some() {}
        };
        look(&mut shard);
        let (token, memory) = (Token(link.id().0), ReceiveMemory::with_len(100));
        shard.handle_completion(Completion::Received { token, memory, result: Ok(100) });
        look(&mut shard); // and has the rest received
        if moves {
            shard.handle_command(ShardCommand::Move { link: Arc::clone(&link), to: 1 });
            look(&mut shard);
            let Event::Down(down) = link.final_event(Ending::HandOff) else { panic!("expected `Down`") };
            assert_eq!(down.reason, DownReason::Lost(Loss::Unserved));
            assert!(shard.local.iter().any(|message| matches!(
                message,
                Message::Control(ControlCommand::Report {
                    report: LinkReport::Disconnected(DownReason::Lost(Loss::Unserved)),
                    ..
                })
            )));
        } else {
            let collector = Arc::new(Collector::new(Arc::new(|| {}), None));
            collector.expect(1);
            shard.handle_command(ShardCommand::Export {
                link: Arc::clone(&link),
                pending: PendingLink::new(&collector),
            });
            assert!(collector.take().is_empty());
        }
        assert!(shard.links.get_mut(link.id()).is_none());
    }
}

/// It is told of only when it is known what became of the write.
#[test]
fn a_link_that_fails_while_it_is_handed_over_is_told_as_lost() {
    let (mut shard, link, barriers) = shard();
    link.outbound.queue(&prepare(), "").unwrap();
    let Ok(Loan::Batch(batch)) = link.outbound.lend() else { panic!("there is something to send") };
    drop(barriers);
    let collector = Arc::new(Collector::new(Arc::new(|| {}), None));
    collector.expect(1);
    let id = link.id();
    shard.links.get_mut(id).unwrap().state.begin_export();
    shard.handle_command(ShardCommand::Down { link: Arc::clone(&link), end: Ending::HandOff });
    link.outbound.take_back(batch, Err(io::ErrorKind::ConnectionReset.into()));
    shard
        .local
        .push_front(Message::Shard(ShardCommand::Export { link, pending: PendingLink::new(&collector) }));
    let mut events = shard.poll(Some(Duration::ZERO)).unwrap();
    let Some(Event::Down(down)) = events.next() else { panic!("it is down") };
    assert_eq!((down.reason, down.undelivered), (DownReason::Lost(Loss::Reset), 1));
}
