//! [`Lane`]: one of the parallel connections to a peer, across the links and sessions that follow each other on it.

use std::time::Instant;

use replink_transport::mesh::LinkId;

use crate::internals::base::{Loss, Usage};
use crate::internals::context::Context;
use crate::internals::recv::ReceiveCredit;
use crate::internals::send::{Pacer, Transmitter};
use crate::internals::session::{Continuity, History, Session};
use crate::internals::wire::{Account, Class, Item, Piece, Status};

#[derive(Debug)]
pub(crate) struct Lane {
    index: u16,
    /// `None` while the lane has no link.
    session: Option<Box<Session>>,
    credit: ReceiveCredit,
    /// Links that are up while the session's link is still closing, oldest first.
    next_links: Vec<Transmitter>,
    history: History,
    /// Whether the next session must announce the end of the last one (M-37).
    announces_loss: bool,
    was_peers_main: bool,
}

impl Lane {
    pub(super) fn new(index: u16, cx: &Context) -> Self {
        Self {
            index,
            session: None,
            credit: ReceiveCredit::new(cx.options()),
            next_links: Vec::new(),
            history: if cx.options().is_successor { History::Inherited } else { History::Unknown },
            announces_loss: false,
            was_peers_main: false,
        }
    }

    #[inline]
    pub(crate) fn index(&self) -> u16 {
        self.index
    }

    #[inline]
    pub(crate) fn session(&self) -> Option<&Session> {
        self.session.as_deref()
    }

    #[inline]
    pub(crate) fn session_mut(&mut self) -> Option<&mut Session> {
        self.session.as_deref_mut()
    }

    // Links.

    /// Handles a new link. Returns whether a session has started on it.
    pub(crate) fn handle_up(&mut self, link: LinkId, cx: &mut Context, now: Instant) -> bool {
        if self.session.is_some() {
            self.next_links.push(Transmitter::new(link, cx));
            return false;
        }
        let session = Session::new(link, self.index, self.history, self.announces_loss, cx, now);
        self.session = Some(Box::new(session));
        true
    }

    /// Moves the session from the link `old` to the link `new`. Returns `false` unless this lane has both.
    pub(crate) fn handle_renewed(&mut self, old: LinkId, new: LinkId, cx: &mut Context) -> bool {
        let Some(session) = self.session.as_mut().filter(|session| session.link() == old) else {
            return false;
        };
        let Some(position) = self.next_links.iter().position(|next| next.link() == new) else { return false };
        session.renew(self.next_links.remove(position), cx);
        true
    }

    /// Forgets a link. Returns its session, if it has one.
    pub(crate) fn handle_down(&mut self, link: LinkId, cx: &mut Context) -> Option<Box<Session>> {
        if let Some(position) = self.next_links.iter().position(|next| next.link() == link) {
            self.next_links.remove(position).close(cx);
        }
        let session = self.session.take_if(|session| session.link() == link)?;
        self.announces_loss = session.peer_may_expect_successor();
        if let Some(status) = session.peer_status() {
            self.was_peers_main = status.extension.is_some_and(|extension| extension.is_main_lane);
            self.history = History::Statuses;
        } else if self.history != History::Statuses || !session.support().awaits_status() {
            // Only a session that ended while it still expected a status says nothing new about the peer.
            self.history = History::Unknown;
        }
        Some(session)
    }

    /// Returns whether the peer's ordered items used this lane, in the last ended session that had a status (M-38).
    pub(crate) fn was_peers_main(&self) -> bool {
        self.was_peers_main
    }

    /// Removes the oldest link that waits for the end of a session.
    pub(crate) fn take_next_link(&mut self, cx: &mut Context) -> Option<LinkId> {
        let link = self.next_links.first()?.link();
        self.next_links.remove(0).close(cx);
        Some(link)
    }

    pub(super) fn has_link(&self, link: LinkId) -> bool {
        self.session().is_some_and(|session| session.link() == link)
            || self.next_links.iter().any(|next| next.link() == link)
    }

    // Frames. Without a session, these do nothing.

    #[inline]
    pub(crate) fn flush(
        &mut self,
        pacer: &mut Pacer,
        refusing: bool,
        cx: &mut Context,
        now: Instant,
    ) -> Result<(), Loss> {
        let Some(session) = &mut self.session else { return Ok(()) };
        session.flush(&mut self.credit, pacer, refusing, cx, now)
    }

    /// See [`Session::poll_settled`].
    #[inline]
    pub(crate) fn poll_settled(&mut self) -> bool {
        self.session.as_ref().is_some_and(|session| session.poll_settled(&mut self.credit))
    }

    pub(crate) fn handle_status(&mut self, status: Status, now: Instant) -> Result<Continuity, Loss> {
        let Some(session) = &mut self.session else { return Ok(Continuity::Unchanged) };
        session.handle_status(status, &mut self.credit, now)
    }

    /// Handles a piece, and returns its item if that is now complete.
    pub(crate) fn handle_piece(&mut self, class: Class, piece: Piece) -> Result<Option<Item>, Loss> {
        let Some(session) = &mut self.session else { return Ok(None) };
        session.handle_piece(class, piece, &mut self.credit)
    }

    /// Counts an item that has arrived. Returns `false` if the lane has no session.
    #[inline]
    pub(crate) fn count_received(&mut self, class: Class, item: &Item) -> bool {
        let Some(session) = &mut self.session else { return false };
        session.count_received(class, item.tag, item.payload.len(), &mut self.credit);
        true
    }

    /// Counts `count` ordered messages that have arrived and go to the inbox. Returns `false` if the lane has no session.
    #[inline]
    pub(crate) fn count_messages(&mut self, count: usize, cost: u64) -> bool {
        let Some(session) = &mut self.session else { return false };
        session.count_messages(count, cost, &mut self.credit);
        true
    }

    // Credit.

    /// Counts an item that goes to the inbox.
    #[inline]
    pub(crate) fn count_queued(&mut self, class: Class, cost: u64) {
        self.credit.count_queued(class.into(), cost);
    }

    /// Counts an item that the application has taken. Returns whether the sender is now due a status.
    #[inline]
    pub(crate) fn count_taken(&mut self, class: Class, cost: u64) -> bool {
        self.credit.count_taken(class.into(), cost)
    }

    /// Returns whether the peer has sent more items of `class` than its credit allows.
    #[inline]
    pub(crate) fn is_overrun(&self, class: Class) -> bool {
        self.session().is_some_and(|session| self.credit.is_overrun(class.into(), session.link_payload_max()))
    }

    // Inspection.

    /// Returns whether a hand-off now would lose an item in either direction.
    pub(crate) fn would_lose_in_hand_off(&self) -> bool {
        self.session().is_some_and(|session| session.would_lose_in_hand_off(&self.credit))
    }

    /// Returns whether the peer would learn of any loss on this lane if the link went to a successor now (M-30).
    pub(crate) fn is_exportable(&self) -> bool {
        self.next_links.is_empty() && self.session().is_none_or(Session::is_announced)
    }

    /// Returns whether nothing waits for the link, and no renewal is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.next_links.is_empty() && self.session().is_none_or(Session::is_idle)
    }

    pub(crate) fn check_invariants(&self) {
        self.credit.check_invariants();
        if let Some(session) = self.session() {
            session.check_invariants();
        }
    }

    pub(crate) fn add_usage(&self, usage: &mut Usage) {
        usage.inbox += self.credit.queued().0.iter().sum::<u64>();
        let Some(session) = self.session() else { return };
        usage.outbox += session.outbox().waiting(session.support()).bytes;
        usage.reassembly += session.reassembling();
        if !session.support().has_credit() {
            return;
        }
        for account in Account::ALL {
            let is_granted_by_peer = account != Account::Urgent || session.peer_limits().is_extended;
            let cannot_send = is_granted_by_peer && !session.outbox().credit().is_open(account);
            let window = self.credit.window(account);
            let owes_credit = self.credit.outstanding(account) < window - window / 4;
            usage.lacks_credit |= cannot_send || owes_credit;
        }
    }
}
