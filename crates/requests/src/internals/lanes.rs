//! [`Lanes`]: the links and sessions of one peer, and the way into their queues.

use std::task::Poll;
use std::time::Instant;

use replink_frame::ReplicaId;
use replink_transport::mesh::LinkId;

use super::context::{Context, Token};
use super::credit::ReceiveCredit;
use super::item::{Item, cost_of};
use super::outbox::QueueId;
use super::remote::History;
use super::session::Session;
use super::transmitter::Transmitter;
use crate::ErrorKind;

/// The lane that carries bulk and streams if it is up and lane 0 is the main lane.
const BULK_LANE: u16 = 1;

/// The state of a sender that can wait. Pass the same one to each attempt, and to `Layer::leave` after giving up.
#[derive(Debug, Default)]
pub struct Turn(pub(super) Option<Token>);

impl Turn {
    /// Returns the token that becomes ready when the sender should try again, if it is waiting.
    pub fn token(&self) -> Option<Token> {
        self.0
    }
}

#[derive(Debug)]
pub(super) struct Lane {
    pub(super) index: u16,
    pub(super) session: Option<Box<Session>>,
    pub(super) credit: ReceiveCredit,
    /// Links that are up while the session's link is still closing, oldest first.
    next_links: Vec<Transmitter>,
    history: History,
    /// Whether the next session must announce the end of the last one (M-10).
    announces_loss: bool,
    /// Whether the peer's ordered items used this lane, in the last ended session that had a status (M-10).
    pub(super) was_peers_main: bool,
}

impl Lane {
    /// Handles a new link. Returns whether a session has started on it.
    pub(super) fn handle_up(&mut self, link: LinkId, cx: &mut Context, now: Instant) -> bool {
        if self.session.is_some() {
            self.next_links.push(Transmitter::new(link, cx));
            return false;
        }
        self.session =
            Some(Box::new(Session::new((link, self.index), self.history, self.announces_loss, cx, now)));
        true
    }

    /// Moves the session to the link `by`. Returns `false` if this shard does not have that link.
    pub(super) fn handle_renewed(&mut self, by: LinkId) -> bool {
        let position = self.next_links.iter().position(|next| next.link() == by);
        let Some((session, position)) = self.session.as_mut().zip(position) else { return false };
        session.renew(self.next_links.remove(position));
        true
    }

    /// Forgets a link. Returns its session, if it has one.
    pub(super) fn handle_down(&mut self, link: LinkId) -> Option<Box<Session>> {
        self.next_links.retain(|next| next.link() != link);
        let session = self.session.take_if(|session| session.transmitter.link() == link)?;
        self.announces_loss = session.peer_may_expect_successor();
        if session.remote.status().is_some() {
            self.was_peers_main = session.remote.extension().is_some_and(|extension| extension.is_main_lane);
        }
        self.history = match session.remote.status() {
            None if self.history != History::Statuses || !session.remote.support().awaits_status() => {
                History::Unknown
            }
            _ => History::Statuses,
        };
        Some(session)
    }

    /// Removes the oldest link that waits for the end of a session.
    pub(super) fn take_next_link(&mut self) -> Option<LinkId> {
        (!self.next_links.is_empty()).then(|| self.next_links.remove(0).link())
    }

    /// Returns whether the session is on `link`.
    #[inline]
    pub(super) fn is_on(&self, link: LinkId) -> bool {
        self.session.as_ref().is_some_and(|session| session.transmitter.link() == link)
    }

    pub(super) fn has_link(&self, link: LinkId) -> bool {
        self.is_on(link) || self.next_links.iter().any(|next| next.link() == link)
    }

    /// Returns whether the peer would learn of any loss on this lane if the link went to a successor now.
    pub(super) fn is_exportable(&self) -> bool {
        self.next_links.is_empty() && self.session.as_ref().is_none_or(|session| session.is_announced())
    }

    /// Returns whether nothing waits for the link, and no renewal is in progress.
    pub(super) fn is_idle(&self) -> bool {
        self.next_links.is_empty() && self.session.as_ref().is_none_or(|session| session.is_idle())
    }
}

/// The lanes on which a peer has had a link.
#[derive(Debug)]
pub(super) struct Lanes {
    pub(super) peer: ReplicaId,
    lanes: Vec<Lane>,
}

impl Lanes {
    pub(super) fn new(peer: ReplicaId) -> Self {
        Self { peer, lanes: Vec::new() }
    }

    #[inline]
    pub(super) fn all(&self) -> &[Lane] {
        &self.lanes
    }

    #[inline]
    pub(super) fn all_mut(&mut self) -> &mut [Lane] {
        &mut self.lanes
    }

    #[inline]
    pub(super) fn get(&mut self, index: u16) -> Option<&mut Lane> {
        self.lanes.iter_mut().find(|lane| lane.index == index)
    }

    pub(super) fn get_or_insert(&mut self, index: u16, cx: &Context) -> &mut Lane {
        let position = self.lanes.iter().position(|lane| lane.index == index).unwrap_or_else(|| {
            let history = if cx.options.is_successor { History::Inherited } else { History::Unknown };
            let (credit, next_links) = (ReceiveCredit::new(&cx.options), Vec::new());
            self.lanes.push(Lane {
                index,
                session: None,
                credit,
                next_links,
                history,
                announces_loss: false,
                was_peers_main: false,
            });
            self.lanes.len() - 1
        });
        &mut self.lanes[position]
    }

    #[inline]
    pub(super) fn session(&self, lane: u16) -> Option<&Session> {
        self.lanes.iter().find(|found| found.index == lane)?.session.as_deref()
    }

    #[inline]
    pub(super) fn session_mut(&mut self, lane: u16) -> Option<&mut Session> {
        self.get(lane)?.session.as_deref_mut()
    }

    pub(super) fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.lanes.iter().filter_map(|lane| lane.session.as_deref())
    }

    pub(super) fn sessions_mut(&mut self) -> impl Iterator<Item = &mut Session> {
        self.lanes.iter_mut().filter_map(|lane| lane.session.as_deref_mut())
    }

    /// Returns the lane for a new message or request.
    #[inline]
    pub(super) fn select(&self, prefers_bulk_lane: bool, cx: &Context) -> u16 {
        let uses_bulk_lane = prefers_bulk_lane && cx.main_lane == 0 && self.session(BULK_LANE).is_some();
        if uses_bulk_lane { BULK_LANE } else { cx.main_lane }
    }

    /// Queues a refusal or flow control, which never waits. Does nothing if the lane has no session.
    pub(super) fn signal(&mut self, lane: u16, queue: QueueId, item: Item, cx: &mut Context) {
        let peer = self.peer;
        if let Some(session) = self.session_mut(lane).filter(|_| cx.may_send(item.tag.kind())) {
            session.outbox[queue].push(item.into(), peer, cx);
        }
    }

    /// Queues the item that `take` returns, whose payload has `len` bytes. If the queue is full, a sender with a
    /// `turn` takes a place in its line, and any other is refused.
    #[inline]
    pub(super) fn offer(
        &mut self,
        (lane, queue): (u16, QueueId),
        len: usize,
        take: impl FnOnce() -> Item,
        turn: Option<&mut Turn>,
        cx: &mut Context,
    ) -> Poll<Result<(), ErrorKind>> {
        let peer = self.peer;
        if let Some(token) = turn.as_ref().and_then(|turn| turn.0)
            && self.session(lane).and_then(|session| session.outbox[queue].is_called(token)).is_none()
        {
            self.leave(token); // Another lane may have come up while the sender waited.
        }
        let session = self.session_mut(lane).ok_or(ErrorKind::PeerDown)?;
        let (gate, queue) = (session.gate(), &mut session.outbox[queue]);
        if len > gate.payload_max {
            return Poll::Ready(Err(ErrorKind::TooLarge));
        }
        let Some(turn) = turn.map(|Turn(turn)| turn) else {
            if queue.refuses() {
                cx.host.count_backpressure();
                return Poll::Ready(Err(ErrorKind::QueueFull));
            }
            queue.push(take().into(), peer, cx);
            return Poll::Ready(Ok(()));
        };
        match turn.and_then(|token| Some((token, queue.is_called(token)?))) {
            Some((token, true)) => queue.fill(token, take().into()),
            Some((_, false)) => return Poll::Pending,
            None if queue.has_capacity() && !gate.holds(cost_of(len), None) => {
                queue.push(take().into(), peer, cx);
            }
            None => {
                queue.wait(*turn.insert(cx.token(peer)), cost_of(len));
                return Poll::Pending;
            }
        }
        *turn = None;
        Poll::Ready(Ok(()))
    }

    /// Removes a waiting sender or request from whichever line it is in.
    pub(super) fn leave(&mut self, turn: Token) {
        self.sessions_mut().flat_map(|session| session.outbox.queues()).for_each(|queue| queue.leave(turn));
    }
}
