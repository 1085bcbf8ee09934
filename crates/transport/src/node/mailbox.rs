//! How shards reach one another.

use std::io;
use std::mem;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::task;

use replink_frame::{GoodbyeReason, ReplicaId};

use super::collector::{Collector, PendingLink};
use super::link::{LinkOwner, OwnedLink, SharedLink};
use super::settings::Settings;
use crate::config::Address;
use crate::driver::Waker;
use crate::mesh::{DownReason, LinkId};
use crate::sync::{AtomicUsize, Mutex, MutexGuard, current_thread};

/// What a shard is told. Those that are about a link go to its owner; one that has given it away
/// sends them on, behind the link itself.
pub(super) enum Message<S> {
    /// Here is a link.
    Adopt { link: Box<OwnedLink<S>>, from: Option<usize> },
    /// A link's queue is to be looked at.
    Flush(Arc<LinkOwner>),
    /// A link is no longer up.
    Down { link: Arc<SharedLink<S>>, end: Ending },
    /// A link's frames may go to the embedder: those of the links before it have (C-3).
    Deliver(Arc<SharedLink<S>>),
    /// A link is over.
    Close(Arc<SharedLink<S>>),
    /// A link is to go to shard `to`.
    Move { link: Arc<SharedLink<S>>, to: usize },
    /// A link is to go to another process.
    Export { link: Arc<SharedLink<S>>, pending: PendingLink<S> },
    /// For shard 0: what happened on a link.
    Report { link: LinkId, report: LinkReport },
    /// For shard 0: a new configuration.
    Reload(Arc<Settings>),
    /// For shard 0: a name was looked up.
    Resolved(Box<Resolution>),
    /// For shard 0: the end of the node.
    Shutdown,
    /// For shard 0: the end of the node, in favour of another process.
    HandOff(Arc<Collector<S>>),
    /// The end of this shard.
    Stop,
    /// Shard 0 is gone: the end of this one, and of its links.
    Abort,
}

impl<S> Message<S> {
    /// The link that it is about, where it is for the owner of one.
    pub(super) fn link(&self) -> Option<&LinkOwner> {
        match self {
            Self::Flush(place) => Some(place),
            Self::Down { link, .. }
            | Self::Close(link)
            | Self::Deliver(link)
            | Self::Move { link, .. }
            | Self::Export { link, .. } => Some(&link.owner),
            // A link that is given is its new owner's from then on.
            Self::Adopt { .. }
            | Self::Report { .. }
            | Self::Reload(_)
            | Self::Resolved(_)
            | Self::Shutdown
            | Self::HandOff(_)
            | Self::Stop
            | Self::Abort => None,
        }
    }
}

/// How a link ends for the embedder.
#[derive(Clone, Copy)]
pub(super) enum Ending {
    Down(DownReason),
    /// Nothing was lost, and this one has its place.
    Renewed(LinkId),
}

impl Ending {
    /// Whether what waits to be sent still goes out. What does not is told of once the connection has ended.
    pub(super) fn is_graceful(self) -> bool {
        matches!(self, Self::Renewed(_) | Self::Down(DownReason::Left(_) | DownReason::Ended(_)))
    }
}

/// What a name was found to stand for.
pub(super) struct Resolution {
    pub(super) peer: ReplicaId,
    pub(super) name: Address,
    pub(super) result: io::Result<Vec<SocketAddr>>,
}

/// What a link's owner tells shard 0.
#[derive(Clone, Copy)]
pub(super) enum LinkReport {
    /// A pong has come; [`LinkOwner`] has what it echoes.
    Pong,
    /// A frame has come in part.
    PartialFrame,
    Goodbye(GoodbyeReason),
    /// The peer is at fault, and is to be told; nothing more is delivered.
    PeerFault(DownReason),
    Disconnected(DownReason),
    /// The embedder was told that the link is down: nothing of it is delivered any more.
    DownSeen,
}

/// The inboxes of all shards.
pub(super) struct Mailboxes<S> {
    inboxes: Vec<Inbox<S>>,
}

/// What a shard was told and has not taken.
struct Told<S> {
    /// `None` once the shard is gone.
    messages: Option<Vec<Message<S>>>,
    /// Whether it was woken for them: it takes all there is.
    woken: bool,
    /// Whether its thread has asked since how long it may wait: it may do anything until then, and look no more.
    waits: bool,
    /// The task that waits for the shard, in the place of a thread that sleeps in its driver.
    task: Option<task::Waker>,
}

struct Inbox<S> {
    told: Mutex<Told<S>>,
    /// The thread that polled it last.
    thread: AtomicUsize,
    waker: Waker,
}

impl<S> Mailboxes<S> {
    pub(super) fn new(wakers: impl IntoIterator<Item = Waker>) -> Self {
        let inbox = |waker| Inbox {
            told: Mutex::new(Told { messages: Some(Vec::new()), woken: false, waits: false, task: None }),
            thread: AtomicUsize::new(0),
            waker,
        };
        Self { inboxes: wakers.into_iter().map(inbox).collect() }
    }

    pub(super) fn shard_count(&self) -> usize {
        self.inboxes.len()
    }

    /// Tells `shard` something. One that is gone is told nothing.
    pub(super) fn send(&self, shard: usize, message: Message<S>) {
        let _told = self.send_and(shard, message, || {});
    }

    /// Gives a link to `shard`. Whoever learns from `place` that it is there, and tells that shard
    /// something about it, comes behind the link itself.
    ///
    /// # Errors
    ///
    /// The shard is gone: here is the link again.
    pub(super) fn give(
        &self,
        shard: usize,
        link: Box<OwnedLink<S>>,
        from: Option<usize>,
    ) -> Result<(), Box<OwnedLink<S>>> {
        let place = Arc::clone(&link.shared.owner);
        let message = Message::Adopt { link, from };
        match self.send_and(shard, message, || place.set_shard(shard)) {
            Err(Message::Adopt { link, .. }) => Err(link),
            _ => Ok(()),
        }
    }

    /// Does `then` before anyone else can tell `shard` anything, or it can be heard.
    fn send_and(&self, shard: usize, message: Message<S>, then: impl FnOnce()) -> Result<(), Message<S>> {
        let inbox = &self.inboxes[shard];
        let mut guard = inbox.lock();
        // What it has queued itself, a shard finds before it waits.
        let mine = matches!(message, Message::Flush(_)) && !guard.waits && inbox.is_polled_here();
        let Some(messages) = guard.messages.as_mut() else { return Err(message) };
        messages.push(message);
        then();
        // Other tasks of its own thread run while a task waits.
        let task = guard.task.take();
        let wakes = (task.is_some() || !mine) && !mem::replace(&mut guard.woken, true);
        drop(guard);
        match task {
            Some(task) => task.wake(),
            None if wakes => (inbox.waker)(),
            None => {}
        }
        Ok(())
    }

    /// Wakes `task` once `shard` is told something, at once if it was.
    pub(super) fn wake_on_message(&self, shard: usize, task: &task::Waker) {
        let mut told = self.inboxes[shard].lock();
        if told.messages.as_ref().is_some_and(|messages| !messages.is_empty()) {
            drop(told);
            task.wake_by_ref();
        } else {
            told.task = Some(task.clone());
        }
    }

    /// This thread polls `shard`.
    pub(super) fn set_polling_thread(&self, shard: usize) {
        self.inboxes[shard].thread.store(current_thread(), Ordering::Relaxed);
    }

    /// The thread that polls `shard` is about to wait for it: whatever it is told from here on wakes it, also by that thread
    /// itself, which may have other tasks or shards.
    pub(super) fn will_wait(&self, shard: usize) {
        self.inboxes[shard].lock().waits = true;
    }

    /// Whether `shard` was told something that it has not taken.
    pub(super) fn has_messages(&self, shard: usize) -> bool {
        self.inboxes[shard].lock().messages.as_ref().is_some_and(|messages| !messages.is_empty())
    }

    /// Sends what is about the link of another shard there, behind the link itself. What is for `shard` comes back.
    pub(super) fn forward(&self, shard: usize, message: Message<S>) -> Option<Message<S>> {
        match message.link().map(LinkOwner::shard).filter(|&owner| owner != shard) {
            Some(owner) => {
                self.send(owner, message);
                None
            }
            None => Some(message),
        }
    }

    /// Takes all that `shard` was told, into the empty `taken`.
    pub(super) fn take(&self, shard: usize, taken: &mut Vec<Message<S>>) {
        debug_assert!(taken.is_empty());
        let mut told = self.inboxes[shard].lock();
        (told.woken, told.waits, told.task) = (false, false, None);
        if let Some(messages) = &mut told.messages {
            mem::swap(messages, taken);
        }
    }

    /// Whether `shard` takes nothing any more.
    pub(super) fn is_gone(&self, shard: usize) -> bool {
        self.inboxes[shard].lock().messages.is_none()
    }

    pub(super) fn wake(&self, shard: usize) {
        (self.inboxes[shard].waker)();
    }

    /// Takes nothing more for `shard`, which is going. What it was told last.
    pub(super) fn close(&self, shard: usize) -> Vec<Message<S>> {
        self.inboxes[shard].lock().messages.take().unwrap_or_default()
    }
}

impl<S> Inbox<S> {
    /// Whether this thread polls the shard.
    fn is_polled_here(&self) -> bool {
        self.thread.load(Ordering::Relaxed) == current_thread()
    }

    fn lock(&self) -> MutexGuard<'_, Told<S>> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::sync::atomic::AtomicU32;

    use super::*;

    /// A thread asks how long it may wait when it has polled its shard. What another shard or task of the same thread then
    /// wants of that one would lie there until something else happens.
    #[test]
    fn a_shard_is_woken_by_its_own_thread_once_that_may_wait() {
        let woken = [0, 1].map(|_| Arc::new(AtomicU32::new(0)));
        let mailboxes = Mailboxes::<()>::new(woken.iter().map(|woken| {
            let woken = Arc::clone(woken);
            Arc::new(move || {
                woken.fetch_add(1, Ordering::Relaxed);
            }) as Waker
        }));
        let attend = |shard| Message::Flush(Arc::new(LinkOwner::new(LinkId(1), shard)));
        let times = || woken.each_ref().map(|woken| woken.load(Ordering::Relaxed));
        mailboxes.set_polling_thread(0);
        mailboxes.set_polling_thread(1);
        mailboxes.will_wait(0);
        mailboxes.send(1, attend(1));
        assert_eq!(times(), [0, 0], "it finds that before it waits");
        mailboxes.send(0, attend(0));
        mailboxes.send(0, attend(0));
        assert_eq!(times(), [1, 0]);
        mailboxes.take(0, &mut Vec::new());
        mailboxes.set_polling_thread(0);
        mailboxes.send(0, attend(0));
        assert_eq!(times(), [1, 0]);
    }
}
