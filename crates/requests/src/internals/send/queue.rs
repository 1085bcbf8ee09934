//! [`Queue`]: one queue of an outbox, and the line of senders that wait for it.
//!
//! A sender that finds the queue full takes a place in the line. Later items queue behind that place, even those of
//! senders that cannot wait. Items are therefore sent in the order in which their senders arrived.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;

use crate::ErrorKind;
use crate::internals::base::Token;
use crate::internals::context::Context;
use crate::internals::wire::{Item, PACKED_PAYLOAD_MAX, Tag, cost_of};

/// The cost ahead of a sender below which it need not wait.
pub(crate) const WAIT_THRESHOLD: u64 = 256 * 1024;

/// The cost of accepted items above which senders that cannot wait are refused.
pub(crate) const QUEUE_MAX: u64 = 8 << 20;

/// How long a sender has to use its turn. A future that is no longer polled must not block the line for good.
const TURN_MAX: Duration = Duration::from_millis(250);

/// An accepted item.
#[derive(Debug)]
pub(crate) struct Queued {
    pub(crate) item: Item,
    /// When the caller of a request stops waiting.
    pub(crate) deadline: Option<Instant>,
}

impl From<Item> for Queued {
    #[inline]
    fn from(item: Item) -> Self {
        Self { item, deadline: None }
    }
}

/// A place in the line.
#[derive(Debug)]
enum Place {
    /// A sender that still has its item, which has this cost. The item is sent only if the sender returns.
    Waiting(u64),
    /// A sender that was woken for its turn. It loses its place at the given time.
    Notified(u64, Instant),
    /// A request that is accepted when its turn comes, without its caller.
    Request(Queued),
    Accepted(Queued),
}

impl Place {
    fn cost(&self) -> u64 {
        match self {
            Self::Waiting(cost) | Self::Notified(cost, _) => *cost,
            Self::Request(queued) | Self::Accepted(queued) => queued.item.cost(),
        }
    }
}

/// What a session knows about the items that its peer accepts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerLimits {
    pub(crate) awaits_status: bool,
    pub(crate) payload_max: usize,
    /// Neither of these two holds until the peer has sent something.
    pub(crate) is_extended: bool,
    pub(crate) lacks_extension: bool,
}

impl PeerLimits {
    /// Returns whether an item must wait for the peer's first status, which has its limits (M-2). `request` is `None`
    /// for any other item.
    #[inline]
    pub(crate) fn holds(self, cost: u64, request: Option<&Item>) -> bool {
        // A request without a stream waits in the queue instead, because it can still fail alone there.
        self.awaits_status
            && request.map_or(cost > cost_of(PACKED_PAYLOAD_MAX), |request| request.tag != Tag::TimedRequest)
    }

    /// Fails if the peer is known not to accept `request`.
    #[inline]
    pub(crate) fn check(self, request: &Item) -> Result<(), ErrorKind> {
        if request.payload.len() > self.payload_max {
            Err(ErrorKind::TooLarge)
        } else if request.tag == Tag::PushRequest && self.lacks_extension {
            Err(ErrorKind::Unsupported)
        } else {
            Ok(())
        }
    }
}

/// The end of a request's wait: its queue has accepted it, or the peer never would.
#[derive(Debug)]
pub(crate) struct Admission {
    pub(crate) call: Token,
    pub(crate) result: Result<(), ErrorKind>,
}

#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// The accepted items that no waiting sender precedes.
    items: VecDeque<Queued>,
    items_cost: u64,
    /// Every sender and item from the first waiting sender on, in the order of arrival.
    line: BTreeMap<Token, Place>,
    line_cost: u64,
    /// The number and the cost of the accepted items in `line`.
    accepted_in_line: (usize, u64),
    /// Whether a sender was refused, and has not been notified of new capacity.
    has_refused: bool,
}

impl Queue {
    #[inline]
    pub(crate) fn items(&self) -> &VecDeque<Queued> {
        &self.items
    }

    /// Returns the number and the cost of the accepted items.
    #[inline]
    pub(crate) fn accepted(&self) -> (usize, u64) {
        (self.items.len() + self.accepted_in_line.0, self.items_cost + self.accepted_in_line.1)
    }

    /// Returns the number of accepted items that an application has supplied.
    pub(crate) fn counted(&self) -> usize {
        let in_line = self.line.values().filter_map(|place| match place {
            Place::Accepted(queued) => Some(queued),
            _ => None,
        });
        self.items.iter().chain(in_line).filter(|queued| queued.item.tag.is_counted()).count()
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty() && self.line.is_empty()
    }

    /// Returns whether [`Queue::advance`] may have work.
    #[inline]
    pub(crate) fn has_waiters(&self) -> bool {
        !self.line.is_empty() || self.has_refused
    }

    /// Returns whether a new sender that can wait need not.
    #[inline]
    pub(crate) fn has_capacity(&self) -> bool {
        self.items_cost + self.line_cost < WAIT_THRESHOLD
    }

    /// Returns whether a sender that cannot wait must be refused. If so, the peer's capacity token becomes ready
    /// later.
    #[inline]
    pub(crate) fn refuses(&mut self) -> bool {
        let is_full = self.accepted().1 >= QUEUE_MAX;
        self.has_refused |= is_full;
        is_full
    }

    /// Accepts an item behind all others. The caller has checked the capacity.
    #[inline]
    pub(crate) fn push(&mut self, queued: Queued, peer: ReplicaId, cx: &mut Context) {
        if self.line.is_empty() {
            self.push_item(queued);
        } else {
            self.insert(cx.new_token(peer), Place::Accepted(queued));
        }
    }

    #[inline]
    pub(crate) fn pop(&mut self) -> Option<Queued> {
        let queued = self.items.pop_front()?;
        self.items_cost -= queued.item.cost();
        Some(queued)
    }

    /// Gives a sender a place at the end of the line. `turn` becomes ready when the sender should return.
    pub(crate) fn wait(&mut self, turn: Token, cost: u64) {
        self.insert(turn, Place::Waiting(cost));
    }

    /// Gives a request a place at the end of the line.
    pub(crate) fn wait_with_request(&mut self, turn: Token, request: Queued) {
        self.insert(turn, Place::Request(request));
    }

    /// Returns whether it is the turn of a sender, or `None` if it has no place here.
    pub(crate) fn is_notified(&self, turn: Token) -> Option<bool> {
        self.line.get(&turn).map(|place| matches!(place, Place::Notified(..)))
    }

    /// Accepts the item of a sender whose turn it is.
    pub(crate) fn fill(&mut self, turn: Token, queued: Queued) {
        self.cancel(turn);
        self.insert(turn, Place::Accepted(queued));
        self.move_accepted();
    }

    /// Removes a waiting sender or request, if it has a place here.
    pub(crate) fn cancel(&mut self, turn: Token) {
        if let Some(place) = self.line.remove(&turn) {
            debug_assert!(!matches!(place, Place::Accepted(_)), "an accepted item cannot be withdrawn");
            self.line_cost -= place.cost();
        }
    }

    /// Calls the senders whose turn has come, and accepts such requests. Returns whether the line has moved.
    ///
    /// Each request whose turn has come is added to `admissions`, with its error if the peer would not accept it.
    pub(crate) fn advance(
        &mut self,
        limits: PeerLimits,
        admissions: &mut Vec<Admission>,
        peer: ReplicaId,
        cx: &mut Context,
        now: Instant,
    ) -> bool {
        let (mut ahead, mut gone) = (self.items_cost, Vec::new());
        for (&turn, place) in &mut self.line {
            let cost = place.cost();
            match place {
                Place::Notified(_, until) if *until <= now => gone.push(turn),
                Place::Notified(_, until) => cx.wake_at(*until),
                _ if ahead >= WAIT_THRESHOLD => break,
                Place::Accepted(_) => {}
                Place::Waiting(_) if limits.holds(cost, None) => break,
                Place::Waiting(_) => {
                    *place = Place::Notified(cost, now + TURN_MAX);
                    cx.wake_at(now + TURN_MAX);
                    cx.wake(turn);
                }
                Place::Request(request) if limits.holds(cost, Some(&request.item)) => break,
                Place::Request(request) => {
                    let result = limits.check(&request.item);
                    admissions.extend(
                        Token::from_number(request.item.key.number).map(|call| Admission { call, result }),
                    );
                    if result.is_err() {
                        gone.push(turn);
                        continue;
                    }
                    let Place::Request(request) = std::mem::replace(place, Place::Waiting(0)) else {
                        continue;
                    };
                    *place = Place::Accepted(request);
                    self.accepted_in_line = (self.accepted_in_line.0 + 1, self.accepted_in_line.1 + cost);
                }
            }
            ahead += cost;
        }
        let (count, has_lost_places) = (self.items.len(), !gone.is_empty());
        for turn in gone {
            self.cancel(turn);
        }
        self.move_accepted();
        if self.has_refused && self.accepted().1 < QUEUE_MAX / 2 {
            self.has_refused = false;
            cx.wake(Token::capacity(peer));
        }
        has_lost_places || self.items.len() > count
    }

    /// Discards everything, and tells the waiting senders to try again.
    pub(crate) fn clear(&mut self, cx: &mut Context) {
        let has_refused = self.has_refused;
        let line = std::mem::replace(self, Self { has_refused, ..Self::default() }).line.into_iter();
        for (turn, place) in line {
            if matches!(place, Place::Waiting(_)) {
                cx.wake(turn);
            }
        }
    }

    /// Panics if the totals are wrong.
    pub(crate) fn check_invariants(&self) {
        assert_eq!(self.items_cost, self.items.iter().map(|queued| queued.item.cost()).sum::<u64>());
        assert_eq!(self.line_cost, self.line.values().map(Place::cost).sum::<u64>());
        let accepted = self.line.values().filter(|place| matches!(place, Place::Accepted(_)));
        assert_eq!(self.accepted_in_line, (accepted.clone().count(), accepted.map(Place::cost).sum()));
    }

    #[inline]
    fn push_item(&mut self, queued: Queued) {
        self.items_cost += queued.item.cost();
        self.items.push_back(queued);
    }

    fn insert(&mut self, turn: Token, place: Place) {
        self.line_cost += place.cost();
        if matches!(place, Place::Accepted(_)) {
            self.accepted_in_line = (self.accepted_in_line.0 + 1, self.accepted_in_line.1 + place.cost());
        }
        self.line.insert(turn, place);
    }

    /// Moves the accepted items at the front of the line to `items`.
    fn move_accepted(&mut self) {
        while let Some(first) =
            self.line.first_entry().filter(|first| matches!(first.get(), Place::Accepted(_)))
            && let Place::Accepted(queued) = first.remove()
        {
            let cost = queued.item.cost();
            self.line_cost -= cost;
            self.accepted_in_line = (self.accepted_in_line.0 - 1, self.accepted_in_line.1 - cost);
            self.push_item(queued);
        }
    }
}
