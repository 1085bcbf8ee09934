//! [`Peer`]: everything about one other replica, and the link events and frames that change it.
//!
//! A session ends in one of three ways: its link goes down, the peer starts a new session, or [`Peer::lose`] finds
//! that items cannot be delivered. Each fails the requests in flight and reports `PeerDown`. Nothing else discards
//! an accepted item, except the command policy and an application that has dropped its receiver.

use std::time::Instant;

use bytes::Bytes;
use replink_frame::{GenericHeader, ReplicaId};
use replink_transport::mesh::{DownReason, LinkId};

use super::calls::{Around, Calls, Mode};
use super::context::Context;
use super::credit::Account;
use super::inbox::Arrival;
use super::item::{Class, Item, Kind, Tag};
use super::lanes::{Lane, Lanes};
use super::loss::Loss;
use super::open_requests::{OpenRequests, Reason};
use super::pacer::Pacer;
use super::phase::Phase;
use super::session::{Continuity, Session};
use super::streams::{Address, Streams};
use super::throttle::Throttle;
use super::usage::Usage;
use super::wire::{self, Frame, Malformed, Status};
use crate::ErrorKind;

/// Whether a peer is in the roster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Standing {
    Member,
    /// The peer was removed, and its links drain (M-11).
    Removed,
    /// The links of the removed peer have drained, and the node may close them.
    Released,
}

#[derive(Debug)]
pub(super) struct Peer {
    standing: Standing,
    pub(super) lanes: Lanes,
    pub(super) calls: Calls,
    pub(super) requests: OpenRequests,
    pub(super) streams: Streams,
    pacer: Pacer,
    /// The position of the lane that is flushed first. It follows the last that sent bulk, so that the lanes share the
    /// pacer's allowance (M-15).
    first_lane: usize,
    /// The number of items that were lost since the last drain began.
    lost_in_drain: u64,
    loss_log: Throttle,
    denial_log: Throttle,
}

/// What happened to the items of one frame.
#[derive(Default)]
struct Intake {
    /// Whether the peer had already exceeded its credit.
    is_overrun: bool,
    /// Whether the items share the frame's buffer.
    is_packed: bool,
    /// The number and the cost of the items that went to the inbox.
    queued: (usize, u64),
    has_discarded_message: bool,
    /// The last kind of item that the command policy has permitted.
    permitted: Option<Kind>,
}

impl Peer {
    /// Creates a peer that is not in the roster.
    pub(super) fn new(id: ReplicaId) -> Self {
        Self {
            standing: Standing::Removed,
            lanes: Lanes::new(id),
            calls: Calls::default(),
            requests: OpenRequests::default(),
            streams: Streams::default(),
            pacer: Pacer::default(),
            first_lane: 0,
            lost_in_drain: 0,
            loss_log: Throttle::default(),
            denial_log: Throttle::default(),
        }
    }

    #[inline]
    fn id(&self) -> ReplicaId {
        self.lanes.peer
    }

    /// Borrows the tables of requests together with the parts that they change.
    #[inline]
    pub(super) fn split<'a>(
        &'a mut self,
        cx: &'a mut Context,
    ) -> (&'a mut Calls, &'a mut OpenRequests, Around<'a>) {
        (
            &mut self.calls,
            &mut self.requests,
            Around { lanes: &mut self.lanes, streams: &mut self.streams, cx },
        )
    }

    #[inline]
    pub(super) fn is_member(&self) -> bool {
        self.standing == Standing::Member
    }

    #[inline]
    pub(super) fn is_up(&self, cx: &Context) -> bool {
        self.lanes.session(cx.main_lane).is_some()
    }

    /// Checks that the peer takes new messages and requests.
    #[inline]
    pub(super) fn check_open(&self, cx: &Context) -> Result<(), ErrorKind> {
        match self.lanes.session(cx.main_lane) {
            _ if !self.is_member() => Err(ErrorKind::UnknownPeer),
            None => Err(ErrorKind::PeerDown),
            Some(session) if session.remote.extension().is_some_and(|e| e.refusing) => {
                Err(ErrorKind::Refused)
            }
            Some(_) => Ok(()),
        }
    }

    pub(super) fn set_member(&mut self, is_member: bool, cx: &mut Context, now: Instant) {
        if is_member == self.is_member() {
            return;
        }
        self.standing = if is_member { Standing::Member } else { Standing::Removed };
        if cx.phase == Phase::Running {
            self.lost_in_drain = 0;
        }
        if !is_member {
            self.lanes.sessions_mut().for_each(Session::begin_drain);
        }
        for lane in self.lanes_where(|session| is_member && session.has_refused_message()) {
            self.lose(lane, Loss::Readmitted, cx, now);
        }
    }

    fn lanes_where(&self, matches: impl Fn(&Session) -> bool) -> Vec<u16> {
        let lanes = self.lanes.all().iter().filter(|lane| lane.session.as_deref().is_some_and(&matches));
        lanes.map(|lane| lane.index).collect()
    }

    // The ends of a session.

    /// Ends the session on `lane` because items cannot be delivered, and starts the next (M-10). Both ends report it.
    fn lose(&mut self, lane: u16, loss: Loss, cx: &mut Context, now: Instant) {
        if self.lanes.session(lane).is_none() {
            return;
        }
        if let Some(suppressed) = self.loss_log.admit(now) {
            let (replica, peer) = (cx.replica, self.id());
            tracing::warn!(%replica, %peer, suppressed, "messages were lost, so the peer counts as reconnected: {loss}");
        }
        self.end_requests(lane, ErrorKind::PeerDown, cx);
        let discarded = self.lanes.session_mut(lane).map_or(0, |session| session.restart(cx));
        self.report_reconnect(discarded, cx);
    }

    /// Reports a loss to the application, while the peer stays up.
    fn report_reconnect(&mut self, lost: u64, cx: &mut Context) {
        self.count_lost(lost, cx);
        if self.is_up(cx) {
            cx.inbox.push_down(self.id());
            cx.inbox.push_up(self.id());
        }
    }

    /// Ends the requests and streams of both directions on `lane`.
    fn end_requests(&mut self, lane: u16, error: ErrorKind, cx: &mut Context) {
        let (calls, requests, mut around) = self.split(cx);
        calls.fail_all(lane, error, &mut around);
        requests.forget(lane, false);
        around.streams.abort_all_served(lane, error, around.lanes, around.cx);
    }

    fn count_lost(&mut self, items: u64, cx: &Context) {
        if self.is_draining(cx) {
            self.lost_in_drain += items;
        }
    }

    // Link events.

    pub(super) fn handle_up(&mut self, lane: u16, link: LinkId, cx: &mut Context, now: Instant) {
        if self.standing == Standing::Released {
            self.standing = Standing::Removed;
        }
        if self.lanes.get_or_insert(lane, cx).handle_up(link, cx, now) && lane == cx.main_lane {
            cx.inbox.push_up(self.id());
            cx.has_changed = true;
        }
    }

    /// Handles the end of a link on this shard. `reason` is `None` if the link went to another shard.
    pub(super) fn handle_down(
        &mut self,
        link: LinkId,
        reason: Option<DownReason>,
        cx: &mut Context,
        now: Instant,
    ) {
        let Some(lane) = self.lanes.all_mut().iter_mut().find(|lane| lane.has_link(link)) else { return };
        let Some(mut session) = lane.handle_down(link) else { return };
        let (lane, was_peers_main, next_link) = (lane.index, lane.was_peers_main, lane.take_next_link());
        let is_stopping = matches!(cx.phase, Phase::Exporting | Phase::Closing | Phase::Stopped);
        let is_at_risk = session.has_messages_at_risk();
        if let Some(DownReason::Left(_)) = reason {
            session.confirm_written();
        }
        // The successor writes what is in the link's queue, and reports its loss.
        let lost = if reason == Some(DownReason::HandedOver) {
            session.outbox.counted()
        } else {
            session.unconfirmed()
        };
        self.count_lost(lost, cx);
        if lost > 0 && self.is_draining(cx) {
            let (replica, peer) = (cx.replica, self.id());
            tracing::warn!(%replica, %peer, items = lost, "the link closed before the peer had confirmed all items");
        }
        session.outbox.clear(cx);
        self.end_requests(lane, if is_stopping { ErrorKind::Stopped } else { ErrorKind::PeerDown }, cx);
        if lane == cx.main_lane {
            cx.inbox.push_down(self.id());
            cx.has_changed = true;
        } else if is_at_risk && !is_stopping && self.is_member() {
            self.lose(cx.main_lane, Loss::Lane(lane), cx, now);
        } else if was_peers_main && !is_stopping && !matches!(reason, Some(DownReason::Left(_))) {
            self.report_reconnect(0, cx); // M-10: the peer has more shards, and one of them has reported this.
        }
        if let Some(link) = next_link {
            self.handle_up(lane, link, cx, now);
        }
    }

    /// Ends every session, because the node has stopped.
    pub(super) fn stop(&mut self, cx: &mut Context, now: Instant) {
        loop {
            let Some(link) = self.lanes.sessions().map(|session| session.transmitter.link()).next() else {
                break;
            };
            self.handle_down(link, None, cx, now);
        }
    }

    // Receiving.

    /// Handles a frame of the link that has the session on `lane`.
    #[inline]
    pub(super) fn handle_frame(
        &mut self,
        lane: u16,
        header: &GenericHeader,
        body: Bytes,
        cx: &mut Context,
        now: Instant,
    ) {
        let handled = match Frame::decode(header, body) {
            Ok(Frame::Status(status)) => self.handle_status(lane, status, cx, now),
            Ok(Frame::Item(class, item)) => self.handle_single(lane, class, item, cx, now),
            Ok(Frame::Pack(class, body)) => self.handle_pack(lane, class, body, cx, now),
            Ok(Frame::Piece(class, piece)) => match self.lanes.get(lane) {
                Some(Lane { session: Some(session), credit, .. }) => {
                    session.handle_piece(class, piece, credit).and_then(|item| {
                        item.map_or(Ok(()), |item| self.handle_single(lane, class, item, cx, now))
                    })
                }
                _ => Ok(()),
            },
            Ok(Frame::Unknown) => Ok(()),
            Err(Malformed) => Err(Loss::Malformed),
        };
        if let Err(loss) = handled {
            self.lose(lane, loss, cx, now);
        }
    }

    fn handle_status(
        &mut self,
        lane: u16,
        status: Status,
        cx: &mut Context,
        now: Instant,
    ) -> Result<(), Loss> {
        let Some(Lane { session: Some(session), credit, .. }) = self.lanes.get(lane) else { return Ok(()) };
        match session.handle_status(status, credit, now)? {
            Continuity::Unchanged => {}
            Continuity::HandedOff => {
                self.requests.forget(lane, true);
                self.streams.abort_all_served(lane, ErrorKind::PeerDown, &mut self.lanes, cx);
            }
            // The outbox stays. Discarding it would make a gap after the peer's own report.
            Continuity::Restarted { unconfirmed } => {
                self.end_requests(lane, ErrorKind::PeerDown, cx);
                self.report_reconnect(unconfirmed, cx);
            }
        }
        Ok(())
    }

    #[inline]
    fn handle_single(
        &mut self,
        lane: u16,
        class: Class,
        item: Item,
        cx: &mut Context,
        now: Instant,
    ) -> Result<(), Loss> {
        let mut intake = self.begin_intake(lane, class);
        self.handle_item((lane, class), item, &mut intake, cx, now);
        if intake.has_discarded_message { Err(Loss::Overrun) } else { Ok(()) }
    }

    fn handle_pack(
        &mut self,
        lane: u16,
        class: Class,
        mut body: Bytes,
        cx: &mut Context,
        now: Instant,
    ) -> Result<(), Loss> {
        let (len, mut intake) =
            (body.len() as u64, Intake { is_packed: true, ..self.begin_intake(lane, class) });
        let mut result = Ok(());
        while !body.is_empty() && result.is_ok() {
            result = wire::unpack_from(&mut body)
                .map(|item| self.handle_item((lane, class), item, &mut intake, cx, now));
        }
        if intake.queued.1 < len {
            // Much of the pack is not in the inbox. Its buffer must not stay there without being charged for.
            cx.inbox.copy_newest(self.id(), class, intake.queued.0);
        }
        result.map_err(|Malformed| Loss::Malformed)?;
        if intake.has_discarded_message { Err(Loss::Overrun) } else { Ok(()) }
    }

    #[inline]
    fn begin_intake(&mut self, lane: u16, class: Class) -> Intake {
        let is_overrun = self.lanes.get(lane).is_some_and(|Lane { session, credit, .. }| {
            session
                .as_ref()
                .is_some_and(|session| credit.is_overrun(class.into(), session.transmitter.payload_max()))
        });
        Intake { is_overrun, ..Intake::default() }
    }

    #[expect(clippy::inline_always, reason = "otherwise every item of a pack is copied through the stack")]
    #[inline(always)]
    fn handle_item(
        &mut self,
        (lane, class): (u16, Class),
        mut item: Item,
        intake: &mut Intake,
        cx: &mut Context,
        now: Instant,
    ) {
        let (id, is_member, kind) = (self.id(), self.is_member(), item.tag.kind());
        let Some(Lane { session: Some(session), credit, .. }) = self.lanes.get(lane) else { return };
        session.count_received(class, item.tag, item.payload.len(), credit);
        // M-5: the node has checked only the commands of plain frames.
        if intake.permitted != Some(kind) && !cx.host.permits(id, kind.command()) {
            return self.log_denial(kind, cx, now);
        }
        intake.permitted = Some(kind);
        if !item.tag.costs_credit() {
            if intake.is_packed && item.tag != Tag::Reply {
                item.payload = Bytes::copy_from_slice(&item.payload); // A stream's window does not cover the pack.
            }
            let (calls, _, mut around) = self.split(cx);
            return match kind {
                Kind::Reply => calls.handle_reply(lane, item, &mut around, now),
                _ => OpenRequests::handle_stream_item(lane, item, &mut around),
            };
        }
        let (mut request, mut mode) = (None, Mode::Single);
        if kind == Kind::Request {
            if intake.is_overrun || !is_member || cx.inbox.is_closed() || cx.phase.refuses_requests() {
                return Reason::Unavailable.send(Address { lane, key: item.key }, &mut self.lanes, cx);
            }
            mode = self.requests.insert(*request.insert(cx.token(id)), (lane, class), &item, now);
        } else if cx.inbox.is_closed() {
            return;
        } else if !is_member {
            return session.refuse_message(); // The end of the link reports it.
        } else if intake.is_overrun {
            intake.has_discarded_message = true;
            return;
        }
        credit.count_queued(class.into(), item.cost());
        intake.queued = (intake.queued.0 + 1, intake.queued.1 + item.cost());
        cx.inbox.push(id, Arrival { payload: item.payload, request, mode, class, lane });
    }

    #[cold]
    fn log_denial(&mut self, kind: Kind, cx: &Context, now: Instant) {
        if let Some(suppressed) = self.denial_log.admit(now) {
            tracing::warn!(
                replica = %cx.replica,
                peer = %self.id(),
                suppressed,
                "discarded an item, because the peer's role may not send {}; compare its role in cluster.nodes on both ends",
                kind.command()
            );
        }
    }

    // Sending.

    /// Runs the timers, admits waiting senders, and passes frames to the links.
    pub(super) fn flush(&mut self, cx: &mut Context, now: Instant) {
        let (calls, _, mut around) = self.split(cx);
        calls.handle_timeout(&mut around, now);
        self.flush_lanes(cx, now);
        if self.is_draining(cx) {
            self.lanes.sessions_mut().for_each(Session::confirm_written);
            let is_drained = self.poll_drained(cx);
            self.flush_lanes(cx, now);
            if is_drained && self.standing == Standing::Removed {
                self.standing = Standing::Released;
                self.lanes.all().iter().for_each(|lane| cx.host.release(self.lanes.peer, lane.index));
            }
        }
        for session in self.lanes.sessions_mut() {
            session.transmitter.finish(session.outbox.waiting(session.remote.support()), cx);
        }
    }

    #[inline]
    fn flush_lanes(&mut self, cx: &mut Context, now: Instant) {
        loop {
            let (first, count) = (self.first_lane, self.lanes.all().len());
            for offset in first..first + count {
                let position = if offset < count { offset } else { offset - count };
                while let Err(loss) = self.flush_lane(position, cx, now) {
                    let lane = self.lanes.all()[position].index;
                    if !self.fail_oversized_request(lane, cx) {
                        self.lose(lane, loss, cx, now);
                        let flushed = self.flush_lane(position, cx, now);
                        debug_assert!(
                            flushed.is_ok(),
                            "a new session has only statuses to send: {flushed:?}"
                        );
                        break;
                    }
                }
            }
            if !self.admit_waiters(cx, now) {
                break;
            }
        }
    }

    #[inline]
    fn flush_lane(&mut self, position: usize, cx: &mut Context, now: Instant) -> Result<(), Loss> {
        let refusing = !self.is_member();
        let Lane { index, session: Some(session), credit, .. } = &mut self.lanes.all_mut()[position] else {
            return Ok(());
        };
        // Pieces let small items pass on a shared lane, and keep a rate limit smooth.
        let splits_bulk = *index == cx.main_lane || cx.settings.bulk_rate.is_some();
        let flushed = session.flush(credit, (&mut self.pacer, splits_bulk, refusing), cx, now);
        if self.pacer.take_spent() {
            self.first_lane = position + 1;
        }
        session.outbox.windowed_by_parts.drain(..).for_each(|call| self.streams.window_by_parts(call));
        flushed
    }

    /// Fails a queued request that the peer has turned out not to accept, if its caller still waits. That error is
    /// the report, so the session continues. Returns whether there was one.
    fn fail_oversized_request(&mut self, lane: u16, cx: &mut Context) -> bool {
        let (Some(session), mut failed) = (self.lanes.session_mut(lane), None) else { return false };
        let is_awaited = |call| {
            failed = Some(call).filter(|&call| self.calls.is_accepted(call));
            failed.is_some()
        };
        session.outbox.remove_oversized_request(session.payload_max(), is_awaited);
        let (calls, _, mut around) = self.split(cx);
        failed.inspect(|&call| calls.fail_unsent(call, ErrorKind::TooLarge, &mut around)).is_some()
    }

    /// Moves the lines of all queues forward. Returns whether there may be new items to send.
    #[inline]
    fn admit_waiters(&mut self, cx: &mut Context, now: Instant) -> bool {
        let (id, mut turns, mut has_moved) = (self.id(), Vec::new(), false);
        for session in self.lanes.sessions_mut() {
            let gate = session.gate();
            for queue in session.outbox.queues().filter(|queue| queue.has_waiters()) {
                has_moved |= queue.advance(gate, &mut turns, id, cx, now);
            }
        }
        let (calls, _, mut around) = self.split(cx);
        for (call, result) in turns {
            calls.handle_turn(call, result, &mut around);
        }
        calls.has_waiters() && calls.fill_slots(&mut around) || has_moved
    }

    // Draining (M-11).

    #[inline]
    pub(super) fn is_draining(&self, cx: &Context) -> bool {
        cx.phase != Phase::Running || !self.is_member()
    }

    /// Starts a pause or a shutdown, or starts to wait for its confirmation.
    pub(super) fn begin_drain(&mut self) {
        self.lanes.sessions_mut().for_each(Session::begin_drain);
    }

    /// Forgets what earlier drains have lost.
    pub(super) fn forget_losses(&mut self) {
        if self.is_member() || self.lanes.sessions().next().is_none() {
            self.lost_in_drain = 0;
        }
    }

    /// Returns whether no request is in flight in either direction, and the links have taken every item.
    pub(super) fn is_idle(&self) -> bool {
        let has_requests = !self.calls.is_idle() || self.requests.len() > 0 || self.streams.is_replying();
        !has_requests && self.lanes.all().iter().all(Lane::is_idle)
    }

    /// Returns whether the peer is idle and has received everything. This is the one definition of "drained".
    pub(super) fn poll_drained(&mut self, cx: &Context) -> bool {
        let is_settled = |session: &mut Session| {
            session.poll_confirmed() && (!cx.phase.is_handing_off() || session.is_peer_ready_for_hand_off())
        };
        // `filter` and not `all`, so that every lane asks for its confirmation at once.
        self.is_idle()
            && self.lanes.sessions_mut().map(is_settled).filter(|is_settled| !is_settled).count() == 0
    }

    /// Returns the number of items that the last drain has not delivered for certain.
    pub(super) fn undelivered(&self, cx: &Context) -> u64 {
        let unconfirmed = self.lanes.sessions().filter(|_| self.is_draining(cx)).map(Session::unconfirmed);
        self.lost_in_drain + unconfirmed.sum::<u64>()
    }

    /// Gives up the work that a hand-off has not finished (M-8). Returns the links that may go to the successor.
    pub(super) fn prepare_export(&mut self, cx: &mut Context, now: Instant) -> Vec<LinkId> {
        self.flush(cx, now);
        self.requests.refuse_all(Reason::Dropped, &mut self.lanes, cx);
        for lane in self.lanes_where(|_| true) {
            self.end_requests(lane, ErrorKind::Stopped, cx);
        }
        self.flush(cx, now);
        let loses = |lane: &&Lane| {
            lane.session.as_ref().is_some_and(|session| session.would_lose_in_hand_off(&lane.credit))
        };
        let lossy: Vec<_> = self.lanes.all().iter().filter(loses).map(|lane| lane.index).collect();
        for lane in lossy {
            self.lose(lane, Loss::HandOff, cx, now);
        }
        self.flush(cx, now);
        // A link that cannot carry the report is closed instead. If it is not the main one, that one reports it.
        let is_withheld = |lane: &Lane| !lane.is_exportable();
        if self.lanes.all().iter().any(is_withheld) {
            self.lose(cx.main_lane, Loss::HandOff, cx, now);
            self.flush(cx, now);
        }
        let lanes = self.lanes.all().iter().filter(|lane| lane.session.is_some() && !is_withheld(lane));
        // Without the main lane the peer is down for the successor, which therefore could not report a loss.
        if !self.is_member() || !lanes.clone().any(|lane| lane.index == cx.main_lane) {
            return Vec::new();
        }
        lanes.filter_map(|lane| Some(lane.session.as_ref()?.transmitter.link())).collect()
    }

    // Inspection.

    pub(super) fn usage(&self) -> Usage {
        let mut usage = Usage {
            streams: self.streams.buffered(),
            entries: self.calls.len() + self.requests.len() + self.streams.len(),
            ..Usage::default()
        };
        for Lane { session, credit, .. } in self.lanes.all() {
            usage.inbox += credit.queued().0.iter().sum::<u64>();
            let Some(session) = session else { continue };
            usage.outbox += session.outbox.waiting(session.remote.support()).bytes;
            usage.reassembly += session.reassembling();
            if session.remote.support().has_credit() {
                let is_short = |account| {
                    !session.outbox.credit.is_open(account)
                        && (account != Account::Urgent || session.gate().is_extended)
                        || credit.outstanding(account) < credit.window(account) - credit.window(account) / 4
                };
                usage.lacks_credit |= Account::ALL.into_iter().any(is_short);
            }
        }
        usage
    }

    pub(super) fn check_invariants(&self, cx: &Context) {
        self.lanes.sessions().for_each(Session::check_invariants);
        self.calls.check_invariants();
        self.streams.check_invariants(cx);
    }
}
