//! Links that go from shard to shard, and what shards are told, in every order that threads can come in: `just loom`.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex as StdMutex};
use std::task::{Wake, Waker};
use std::time::{Duration, Instant};

use loom::sync::Notify;
use loom::thread;
use replink_frame::{Command, GenericHeader, ReplicaId};
use replink_handshake::{App, Local, cluster_id, disabled};

use super::collector::{Collector, ExportedLink, PendingLink};
use super::link::{LinkOwner, OpenLink, OwnedLink, SharedLink};
use super::liveness::Activity;
use super::mailbox::{ControlCommand, Mailboxes, Message, ShardCommand};
use crate::driver::Socket;
use crate::mesh::LinkId;
use crate::{Flushed, GatherWrite, OutboundLimits, TakeOutboundError};

/// Counts the bytes that are written to it.
#[derive(Default)]
struct Counting(StdMutex<usize>);

impl GatherWrite for Counting {
    fn write_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let len = slices.iter().map(|slice| slice.len()).sum();
        *self.0.lock().unwrap() += len;
        Ok(len)
    }
}

impl Socket for Counting {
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

type Mail = Arc<Mailboxes<Counting>>;

fn mailboxes(shards: usize) -> Mail {
    Arc::new(Mailboxes::new((0..shards).map(|_| Arc::new(|| {}) as crate::driver::Waker)))
}

fn local() -> Local {
    Local::new(App::default(), cluster_id("orders"), ReplicaId(0))
}

/// A link of shard 0.
fn link(mailboxes: &Mail) -> Box<OwnedLink<Counting>> {
    // A session takes more stack than the model checker's threads have.
    let session = std::thread::spawn(|| disabled::dial((), &local(), ReplicaId(1)).unwrap().0.into_parts().1);
    let (receiving, sending) = session.join().unwrap().split();
    let limits = OutboundLimits { frame_size: 1024, queue_frames: 8, queue_bytes: 8192 };
    let open = OpenLink {
        socket: Counting::default(),
        inbound: crate::Inbound::new(receiving, limits.frame_size),
        outbound: crate::Outbound::new(sending, limits),
    };
    let place = LinkOwner::new(LinkId(1), 0);
    let address = open.socket.peer_address();
    Box::new(OwnedLink::new(
        open,
        address,
        place,
        Activity::new(0),
        Arc::clone(mailboxes),
        None,
        Instant::now(),
    ))
}

/// Queues so many frames; how many of them were accepted.
fn queue(link: &SharedLink<Counting>, frames: usize) -> usize {
    let header = GenericHeader::new(local().cluster, Command::PREPARE, 0);
    (0..frames).filter(|_| link.outbound.queue(&header, "").is_ok()).count()
}

/// What a shard does with what it is told of links.
struct Owner {
    index: usize,
    mailboxes: Mail,
    link: Option<Box<OwnedLink<Counting>>>,
}

impl Owner {
    fn new(index: usize, mailboxes: &Mail) -> Self {
        Self { index, mailboxes: Arc::clone(mailboxes), link: None }
    }

    /// Whether there was anything.
    fn obey(&mut self) -> bool {
        let mut messages = Vec::new();
        self.mailboxes.take(self.index, &mut messages);
        let any = !messages.is_empty();
        for message in messages {
            let Message::Shard(command) = message else { unreachable!("nothing is sent to control") };
            match self.mailboxes.forward(self.index, command) {
                None => {}
                Some(ShardCommand::Adopt { link, .. }) => {
                    assert!(self.link.is_none(), "a link is there twice");
                    // As a shard does that takes one in: what it was given to carry is looked at.
                    flush(&link);
                    self.link = Some(link);
                }
                Some(ShardCommand::Flush(place)) => {
                    place.clear_flush_request();
                    // One that was given away and comes back is behind what was said before: it is looked at then.
                    if let Some(link) = &self.link {
                        flush(link);
                    }
                }
                Some(ShardCommand::Export { link, pending }) => self.surrender(link, owed),
                Some(_) => unreachable!("nothing else is said here"),
            }
        }
        any
    }

    fn surrender(&mut self, shared: Arc<SharedLink<Counting>>, pending: PendingLink<Counting>) {
        let link = self.link.take().expect("who is told to let it go has it");
        match shared.outbound.take_for_hand_off() {
            Ok(outbound) => {
                pending.deliver(ExportedLink { shared, inbound: link.inbound, outbound });
            }
            Err(TakeOutboundError::Busy) => {
                self.link = Some(link);
                self.mailboxes.send(self.index, ShardCommand::Export { link: shared, pending });
            }
            Err(error) => unreachable!("{error}"),
        }
    }

    fn give(&mut self, to: usize) {
        if let Some(link) = self.link.take() {
            self.link = self.mailboxes.transfer(to, link, Some(self.index)).err();
        }
    }
}

fn flush(link: &OwnedLink<Counting>) {
    while let Ok(Flushed::More) = link.shared.outbound.flush() {}
}

/// Every order with at most this many switches away from a thread that could go on.
fn check(preemptions: usize, model: impl Fn() + Sync + Send + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(preemptions);
    builder.max_branches = 10_000;
    builder.check(model);
}

/// Where a link went meanwhile, whoever queues a frame on it need not care: it goes out.
#[test]
fn what_is_queued_goes_out_wherever_the_link_goes() {
    check(3, || {
        let mailboxes = mailboxes(2);
        let [mut one, mut other] = [0, 1].map(|index| Owner::new(index, &mailboxes));
        one.link = Some(link(&mailboxes));
        let shared = Arc::clone(&one.link.as_ref().unwrap().shared);
        let sending = Arc::clone(&shared);
        let sender = thread::spawn(move || assert_eq!(queue(&sending, 2), 2));
        let second = thread::spawn(move || {
            other.obey();
            other.give(0);
            other.obey();
            other
        });
        one.give(1);
        one.obey();
        sender.join().unwrap();
        let mut other = second.join().unwrap();
        while one.obey() | other.obey() {}
        assert_ne!(one.link.is_some(), other.link.is_some(), "one shard has it");
        assert_eq!(*shared.socket().0.lock().unwrap(), 2 * 256, "what was queued is written");
    });
}

/// What is accepted for a link that goes to another process is either written here or goes along, although it was on its
/// way to another shard.
#[test]
fn what_is_accepted_is_written_or_handed_over() {
    check(3, || {
        let (mailboxes, collector) = (mailboxes(2), Arc::new(Collector::new(Arc::new(|| {}), None)));
        let [mut one, mut other] = [0, 1].map(|index| Owner::new(index, &mailboxes));
        one.link = Some(link(&mailboxes));
        let shared = Arc::clone(&one.link.as_ref().unwrap().shared);
        collector.expect(1);
        let first = thread::spawn(move || {
            one.give(1);
            one.obey();
            one
        });
        let second = thread::spawn(move || {
            other.obey();
            other
        });
        let mut accepted = queue(&shared, 1);
        let message =
            ShardCommand::Export { link: Arc::clone(&shared), pending: PendingLink::new(&collector) };
        mailboxes.send(shared.shard(), message);
        accepted += queue(&shared, 1);
        let (mut one, mut other) = (first.join().unwrap(), second.join().unwrap());
        while one.obey() | other.obey() {}
        assert!(collector.is_complete());
        let [surrendered] = &collector.take()[..] else { panic!("it was lost") };
        let written = *shared.socket().0.lock().unwrap();
        assert_eq!(written + surrendered.outbound.queued_frames() * 256, accepted * 256);
    });
}

/// A shard that goes while a link is given to it either has it among the last that it was told, or never gets it.
#[test]
fn a_link_is_not_lost_between_a_shard_and_one_that_goes() {
    check(5, || {
        let mailboxes = mailboxes(2);
        let mut one = Owner::new(0, &mailboxes);
        one.link = Some(link(&mailboxes));
        let closing = Arc::clone(&mailboxes);
        let last = thread::spawn(move || {
            let last = closing.close(1);
            assert!(closing.is_closed(1));
            last.into_iter()
                .filter(|message| matches!(message, Message::Shard(ShardCommand::Adopt { .. })))
                .count()
        });
        one.give(1);
        assert_eq!(usize::from(one.link.is_some()) + last.join().unwrap(), 1);
        if let Some(link) = &one.link {
            assert_eq!(link.shared.shard(), 0, "and nobody looks for it elsewhere");
        }
    });
}

/// Wakes whoever waits, once: as a descriptor that is written to.
struct Bell(Notify);

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.0.notify();
    }
}

/// A shard that waits when it was told nothing hears of all that it is told, in the order of each thread.
/// The model checker finds out one that waits for ever.
#[test]
fn nobody_waits_while_there_is_something_to_hear() {
    for by_task in [false, true] {
        check(4, move || {
            let bell = Arc::new(Bell(Notify::new()));
            let ringing = Arc::clone(&bell);
            let mailboxes: Mail =
                Arc::new(Mailboxes::new([Arc::new(move || ringing.0.notify()) as crate::driver::Waker]));
            let place = Arc::new(LinkOwner::new(LinkId(1), 0));
            // It was another thread's before: that one rings like everybody else.
            mailboxes.set_polling_thread(0);
            let (shard, attended) = (Arc::clone(&mailboxes), Arc::clone(&place));
            let hearing = thread::spawn(move || {
                shard.set_polling_thread(0);
                // What it tells itself is heard without a bell.
                shard.send(0, ShardCommand::Flush(attended));
                let (mut attends, mut others, mut messages) = (0, Vec::new(), Vec::new());
                loop {
                    shard.take(0, &mut messages);
                    for message in messages.drain(..) {
                        match message {
                            Message::Shard(ShardCommand::Flush(_)) => attends += 1,
                            Message::Shard(ShardCommand::Stop) => others.push(1),
                            Message::Control(ControlCommand::Shutdown) => others.push(2),
                            _ => unreachable!("nothing else is said here"),
                        }
                    }
                    if (attends, others.len()) == (2, 2) {
                        assert_eq!(others, [1, 2], "in the order in which they were said");
                        return;
                    }
                    if by_task {
                        shard.wake_on_message(0, &Waker::from(Arc::clone(&bell)));
                        bell.0.wait();
                    } else if !shard.has_messages(0) {
                        bell.0.wait();
                    }
                }
            });
            let telling = Arc::clone(&mailboxes);
            let operator = thread::spawn(move || {
                telling.send(0, ShardCommand::Stop);
                telling.send_to_control(ControlCommand::Shutdown);
            });
            mailboxes.send(0, ShardCommand::Flush(place));
            operator.join().unwrap();
            hearing.join().unwrap();
        });
    }
}
