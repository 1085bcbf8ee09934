//! The state of one peer: its sessions, and the link events and frames that change them.

use bytes::Bytes;
use replink_requests::Route;
use replink_transport::LinkId;
use replink_transport::frame::{GenericHeader, ReplicaId};

use super::ErrorKind;
use super::credit::{ReceiveCredit, Window};
use super::inbox::{Batch, Delivery};
use super::node::{AnyNode, AnySender, Write};
use super::outbox::Queue;
use super::session::{Refusal, Session, SessionSettings, WhenFull};
use super::wire::{Class, Frame, Item, Kind, Malformed};

/// The lanes that a cluster uses. It ignores any others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Lane {
    Main = 0,
    /// Carries bulk transfers if `cluster.link.lanes` is at least 2.
    Bulk = 1,
}

impl Lane {
    pub(super) fn from_index(index: u16) -> Option<Self> {
        [Self::Main, Self::Bulk].get(usize::from(index)).copied()
    }
}

/// What a [`Peer`] needs in order to handle a frame.
pub(super) struct FrameContext<'a> {
    pub(super) node: &'a dyn AnyNode,
    /// Whether new requests are refused, because this replica is shutting down.
    pub(super) refuses_requests: bool,
}

pub(super) struct Peer {
    id: ReplicaId,
    lanes: [LaneState; 2],
    /// Whether a message has been sent on the bulk lane's session, so that its loss must be reported.
    has_used_bulk_lane: bool,
    /// Whether the node is closing or exporting its links, so that a new item could not be sent.
    pub(super) is_closed: bool,
    /// Whether this process is about to hand off its links. New sessions inherit it.
    is_handing_off: bool,
}

struct LaneState {
    session: Option<Box<Session>>,
    credit: ReceiveCredit,
    /// Links that are up while the session's link is still closing, oldest first.
    next_links: Vec<(LinkId, Option<Box<dyn AnySender>>)>,
    /// Whether a protocol violation has been logged for this session.
    has_warned: bool,
    /// Whether the current frame held a message beyond the peer's credit.
    has_discarded_message: bool,
}

impl Peer {
    pub(super) fn new(id: ReplicaId, receive_window: u64, bulk_in_flight: u64) -> Self {
        let lane = |_| LaneState {
            session: None,
            credit: ReceiveCredit::new(receive_window, bulk_in_flight),
            next_links: Vec::new(),
            has_warned: false,
            has_discarded_message: false,
        };
        Self {
            id,
            lanes: std::array::from_fn(lane),
            has_used_bulk_lane: false,
            is_closed: false,
            is_handing_off: false,
        }
    }

    pub(super) fn is_up(&self) -> bool {
        self.lanes[Lane::Main as usize].session.is_some()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.lanes.iter().filter_map(|lane| lane.session.as_ref()).all(|session| session.is_idle())
    }

    /// Returns whether a request or reply that is not a bulk transfer has been queued since the last flush.
    #[inline]
    pub(super) fn is_caller_waiting(&self) -> bool {
        self.lanes.iter().filter_map(|lane| lane.session.as_ref()).any(|session| session.is_caller_waiting())
    }

    pub(super) fn sessions(&mut self) -> impl Iterator<Item = &mut Session> {
        self.lanes.iter_mut().filter_map(|lane| lane.session.as_deref_mut())
    }

    #[cfg(target_os = "linux")]
    pub(super) fn set_handing_off(&mut self, is_handing_off: bool) {
        self.is_handing_off = is_handing_off;
        self.sessions().for_each(|session| session.set_handing_off(is_handing_off));
    }

    /// Returns the session for new items: on `lane` if that is up, and otherwise on the main lane.
    #[inline]
    pub(super) fn session_for(&mut self, lane: Lane) -> Result<&mut Session, ErrorKind> {
        match &mut self.lanes {
            _ if self.is_closed => Err(ErrorKind::Stopped),
            [LaneState { session: None, .. }, _] => Err(ErrorKind::PeerDown),
            [_, LaneState { session: Some(session), .. }] if lane == Lane::Bulk => Ok(session),
            [LaneState { session: Some(session), .. }, _] => Ok(session),
        }
    }

    /// Returns the session that `route` identifies, unless it has ended.
    pub(super) fn session_of(&mut self, route: Route) -> Result<&mut Session, ErrorKind> {
        self.sessions().find(|session| session.route() == route).ok_or(ErrorKind::PeerDown)
    }

    /// Queues a message, and takes `payload` if that succeeds.
    #[inline]
    pub(super) fn send(
        &mut self,
        queue: Queue,
        payload: &mut Bytes,
        when_full: WhenFull,
    ) -> Result<(), ErrorKind> {
        let session = self.session_for(if queue == Queue::Bulk { Lane::Bulk } else { Lane::Main })?;
        session.send(queue, payload, when_full)?;
        self.has_used_bulk_lane |= session.route().lane == Lane::Bulk as u16;
        Ok(())
    }

    pub(super) fn flush(&mut self, write: Write) {
        for LaneState { session, credit, .. } in &mut self.lanes {
            // A blocked link is flushed again after its next event.
            let _ = session.as_mut().map(|session| session.flush(credit, write));
        }
    }

    /// Returns the credit of a batch that the application has taken. Returns whether a flush is now due.
    pub(super) fn release(&mut self, batch: &Batch) -> bool {
        let credit = &mut self.lanes[batch.lane as usize].credit;
        credit.count_taken(batch.window, batch.cost);
        credit.is_update_due()
    }

    /// Ends every session, because the cluster has stopped.
    pub(super) fn stop(&mut self) {
        for lane in &mut self.lanes {
            lane.next_links.clear();
            lane.end_session(ErrorKind::Stopped);
        }
    }

    // The methods below handle the node's events, and append what the application must see to `deliveries`.

    pub(super) fn handle_up(
        &mut self,
        (lane, link): (Lane, LinkId),
        sender: Option<Box<dyn AnySender>>,
        settings: SessionSettings,
        deliveries: &mut Vec<Delivery>,
    ) {
        let state = &mut self.lanes[lane as usize];
        if state.session.is_some() {
            state.next_links.push((link, sender));
            return;
        }
        let session = Session::new(settings, Route::new(link, self.id, lane as u16), sender);
        state.session.insert(Box::new(session)).set_handing_off(self.is_handing_off);
        state.has_warned = false;
        if lane == Lane::Main {
            deliveries.push(Delivery::Up(self.id));
        }
    }

    pub(super) fn handle_renewed(&mut self, lane: Lane, by: LinkId, payload_max: usize) {
        let state = &mut self.lanes[lane as usize];
        if let Some(session) = &mut state.session {
            let position = state.next_links.iter().position(|(link, _)| *link == by);
            session.renew(by, position.and_then(|position| state.next_links.remove(position).1), payload_max);
        }
    }

    /// Ends the link's session with `error`. If a newer link is up already, starts a session with `settings`.
    pub(super) fn handle_down(
        &mut self,
        (lane, link): (Lane, LinkId),
        error: ErrorKind,
        settings: SessionSettings,
        deliveries: &mut Vec<Delivery>,
    ) {
        let state = &mut self.lanes[lane as usize];
        if state.session.as_ref().is_none_or(|session| session.link() != link) {
            state.next_links.retain(|(next, _)| *next != link);
            return;
        }
        state.end_session(error);
        let next = (!state.next_links.is_empty()).then(|| state.next_links.remove(0));
        match lane {
            Lane::Main => deliveries.push(Delivery::Down(self.id)),
            Lane::Bulk => self.report_loss(lane, deliveries),
        }
        if let Some((link, sender)) = next {
            self.handle_up((lane, link), sender, settings, deliveries);
        }
    }

    pub(super) fn handle_frame(
        &mut self,
        lane: Lane,
        (header, body): (&GenericHeader, Bytes),
        context: &FrameContext<'_>,
        deliveries: &mut Vec<Delivery>,
    ) {
        let state = &mut self.lanes[lane as usize];
        let Some(session) = &mut state.session else { return }; // The cluster has stopped.
        let item = match Frame::decode(header, body) {
            Ok(Frame::Status(status)) => {
                if session.handle_status(status, &mut state.credit) {
                    self.report_loss(lane, deliveries);
                }
                return;
            }
            Ok(Frame::Pack(mut body)) => {
                let items = std::iter::from_fn(|| (!body.is_empty()).then(|| Item::unpack_from(&mut body)));
                let mut batch = state.receive((self.id, lane), Class::Ordered, items, context);
                if batch.cost < header.body_len() as u64 {
                    // Much of the pack was discarded. Its buffer must not outlive it without being charged for.
                    for arrival in &mut batch.arrivals {
                        arrival.payload = Bytes::copy_from_slice(&arrival.payload);
                    }
                }
                return self.deliver(batch, deliveries);
            }
            Ok(Frame::Item(class, item)) => Ok(Some((class, item))),
            Ok(Frame::Piece(class, piece)) => {
                session.handle_piece(piece, &mut state.credit).map(|item| item.map(|item| (class, item)))
            }
            Ok(Frame::Unknown) => Ok(None),
            Err(error) => Err(error),
        };
        match item {
            Ok(Some((class, item))) => {
                let batch = state.receive((self.id, lane), class, [Ok(item)], context);
                self.deliver(batch, deliveries);
            }
            Ok(None) => {}
            Err(Malformed) => warn_once(&mut state.has_warned, self.id, "a malformed frame"),
        }
    }

    fn deliver(&mut self, batch: Batch, deliveries: &mut Vec<Delivery>) {
        if std::mem::take(&mut self.lanes[batch.lane as usize].has_discarded_message) {
            self.report_loss(Lane::Main, deliveries);
        }
        if !batch.arrivals.is_empty() {
            deliveries.push(Delivery::Batch(batch));
        }
    }

    /// Tells the application that messages may have been lost on `lane`, although the peer is still up.
    fn report_loss(&mut self, lane: Lane, deliveries: &mut Vec<Delivery>) {
        let may_have_lost = lane == Lane::Main || std::mem::take(&mut self.has_used_bulk_lane);
        if may_have_lost && self.is_up() {
            deliveries.extend([Delivery::Down(self.id), Delivery::Up(self.id)]);
        }
    }
}

impl LaneState {
    /// Handles the items of one frame, and returns those for the application.
    fn receive(
        &mut self,
        (peer, lane): (ReplicaId, Lane),
        class: Class,
        items: impl IntoIterator<Item = Result<Item, Malformed>>,
        context: &FrameContext<'_>,
    ) -> Batch {
        let session = self.session.as_mut().expect("the caller has found the session");
        let window = Window::from(class);
        let is_overrun = self.credit.is_overrun(window, session.payload_max());
        let (mut arrivals, mut received, mut queued) = (Vec::new(), 0, 0);
        for item in items {
            let Ok(item) = item else {
                warn_once(&mut self.has_warned, peer, "a malformed frame");
                break;
            };
            // M-5: the node has checked the frame's command, but not those of the items within it.
            if item.kind != Kind::Message && !context.node.permits(peer, item.kind.command()) {
                warn_once(&mut self.has_warned, peer, "a request or reply that the peer's role may not send");
                continue;
            }
            let cost = item.cost();
            let Some(arrival) = session.handle_item(item) else { continue };
            received += cost;
            match arrival.question {
                Some(question) if is_overrun || context.refuses_requests => {
                    session.refuse(*question, Refusal::Unavailable);
                }
                None if is_overrun => {
                    self.has_discarded_message = true;
                    warn_once(&mut self.has_warned, peer, "a message beyond the peer's credit");
                }
                _ => {
                    queued += cost;
                    arrivals.push(arrival);
                }
            }
        }
        self.credit.count_received(window, received);
        self.credit.count_queued(window, queued);
        Batch { peer, lane, window, cost: queued, arrivals }
    }

    fn end_session(&mut self, error: ErrorKind) {
        if let Some(mut session) = self.session.take() {
            session.abort_requests(error);
        }
    }
}

fn warn_once(has_warned: &mut bool, peer: ReplicaId, problem: &str) {
    if !std::mem::replace(has_warned, true) {
        tracing::warn!(%peer, "discarded {problem}; further ones on this link are not logged");
    }
}
