//! What control reports: counters, log lines and events.
//!
//! Every failure is counted. Logs and events are rate-limited, so that a flood can neither fill the disk nor
//! hide a real problem.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use replink_frame::{Flags, ReplicaId, Status};
use replink_handshake::{DialError, Peer, PeerReject, Rejection};

use crate::LOGGED_EVENT;
use crate::membership::internals::{CallError, Contact};
use crate::membership::{JoinRequest, MembershipEvent};
use crate::node::event::{Event, Refusal, Reloaded, Unreachable};
use crate::node::settings::Settings;
use crate::proto::exchange::{
    AcceptFailure, Declined, DialFailure, Step, StreamError, Unfinished, UnreachableReason,
};
use crate::proto::gate::{Refused, Source};
use crate::proto::mesh::{DownReason, MeshSettings, Warned};
use crate::proto::peer_lane::PeerLane;
use crate::report::failures::Failures;
use crate::report::reload_checks::{DroppedKeyCheck, removed_voters};
use crate::report::stats::{Counters, RejectedBy};
use crate::report::warning::Warning;
use crate::sync::lock;

/// The period over which refusals are rate-limited. Suppressed ones are reported as one total at its end.
const REFUSAL_WINDOW: Duration = Duration::from_secs(60);

/// How many distinct pairs of unknown source and cause are reported per [`REFUSAL_WINDOW`].
const UNKNOWN_REPORTS_MAX: usize = 20;

/// How many failures are reported per roster address and [`REFUSAL_WINDOW`].
///
/// These have their own budget because they usually come from a misconfigured replica. They are still
/// bounded because any process on that machine can cause them.
const ROSTER_REPORTS_MAX: u32 = 20;

/// How many refused joins are logged per [`REFUSAL_WINDOW`], and how many peers of other histories.
const MEMBERSHIP_REPORTS_MAX: u32 = 20;

/// How often a configured peer's rejects are still reported once its address has used up
/// [`ROSTER_REPORTS_MAX`]. Replicas can share an address, and one must not hide another.
const PEER_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// How long a link must stay up to end an outage. A link that gets a late reject (H-9) is briefly up on
/// every attempt.
const RECOVERY_TIME: Duration = Duration::from_secs(10);

/// How often a node in migration mode repeats its warning.
const MIGRATION_REMINDER_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Turns what happens in control into counters, log lines and events for shard 0's embedder.
pub(super) struct Diagnostics {
    replica: ReplicaId,
    /// The configured replicas other than this one.
    peers: BTreeSet<ReplicaId>,
    /// Those of them that have no pair secret, and have been reported.
    without_secret: BTreeSet<ReplicaId>,
    counters: Arc<Counters>,
    /// The last failed connection attempt of each peer.
    attempts: Arc<Mutex<Failures>>,
    events: VecDeque<Event<'static>>,
    refusals: RefusalLimiter,
    outages: Outages,
    /// Rate-limits `accept` errors, by error number.
    accept_errors: Warned<Option<i32>>,
    migration: MigrationReminder,
    dropped_key: DroppedKeyCheck,
}

/// The source of a failed incoming connection. It selects the rate limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Origin {
    /// An unauthenticated client at an address that is not on the roster.
    Unknown(IpAddr),
    /// An unauthenticated client at a replica's address.
    Roster(IpAddr),
    /// An authenticated replica. It is reported once per cause, even during a flood.
    Replica(ReplicaId),
}

impl Diagnostics {
    pub(super) fn new(replica: ReplicaId, counters: Arc<Counters>, attempts: Arc<Mutex<Failures>>) -> Self {
        Self {
            replica,
            peers: BTreeSet::new(),
            without_secret: BTreeSet::new(),
            counters,
            attempts,
            events: VecDeque::new(),
            refusals: RefusalLimiter::default(),
            outages: Outages::default(),
            accept_errors: Warned::default(),
            migration: MigrationReminder::default(),
            dropped_key: DroppedKeyCheck::default(),
        }
    }

    /// Sets the configured peers, at startup and after each reload.
    pub(super) fn set_peers(&mut self, settings: &MeshSettings) {
        self.peers = settings.members.keys().copied().filter(|&id| id != self.replica).collect();
        lock(&self.attempts).refused.retain(|peer, _| self.peers.contains(peer));
    }

    /// Warns once of each member that gets no link because its pair secret is missing.
    pub(super) fn check_secrets(&mut self, settings: &Settings) {
        let lacking = self.peers.iter().copied().filter(|&peer| settings.lacks_secret_for(peer)).collect();
        let reported = mem::replace(&mut self.without_secret, lacking);
        for peer in &self.without_secret - &reported {
            self.warn(Warning::NoPairSecret { peer });
        }
    }

    /// Returns the next event for the embedder.
    pub(super) fn poll_event(&mut self) -> Option<Event<'static>> {
        self.events.pop_front()
    }

    /// Returns when [`Self::remind_of_migration`] or [`Self::report_suppressed`] next has work to do.
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.migration.next_timeout().into_iter().chain(self.refusals.window_end()).min()
    }

    /// Logs and emits a warning, without a rate limit.
    pub(super) fn warn(&mut self, warning: Warning) {
        tracing::warn!(name: LOGGED_EVENT, replica = %self.replica, kind = warning.kind(), "{warning}");
        self.events.push_back(Event::Warning(warning));
    }

    /// Warns once an hour while the node is `migrating` (H-12).
    pub(super) fn remind_of_migration(
        &mut self,
        migrating: bool,
        unauthenticated_links: impl FnOnce() -> usize,
        now: Instant,
    ) {
        if self.migration.is_due(migrating, now) {
            self.warn(Warning::Migrating { unauthenticated: unauthenticated_links() });
        }
    }

    /// Reports how many refusals were suppressed, once their window has ended.
    pub(super) fn report_suppressed(&mut self, now: Instant) {
        if let Some(count) = self.refusals.take_suppressed(now) {
            self.warn(Warning::RefusalsUntold { count });
        }
    }

    /// Forgets the peers and lanes that are no longer configured.
    pub(super) fn retain(&mut self, is_configured: impl Fn(PeerLane) -> bool) {
        self.outages.retain(&is_configured);
        self.counters.retain_last_heard(is_configured);
    }

    pub(super) fn reloaded(&mut self, changed: Vec<&'static str>) {
        tracing::info!(name: LOGGED_EVENT, replica = %self.replica, changed = changed.join(", "), "configuration reloaded");
        self.events.push_back(Event::Reloaded(Reloaded { changed }));
    }

    pub(super) fn check_voters(&mut self, before: &MeshSettings, after: &MeshSettings) {
        if let Some(warning) = removed_voters(before, after) {
            self.warn(warning);
        }
    }

    pub(super) fn check_keys(&mut self, before: &MeshSettings, after: &MeshSettings, links: &[Peer]) {
        if let Some(warning) = self.dropped_key.handle_reload(before, after, links) {
            self.warn(warning);
        }
    }

    /// Passes a join to the embedder.
    pub(super) fn join_requested(&mut self, request: JoinRequest) {
        tracing::debug!(replica = %self.replica, address = %request.member().address, "asked to join");
        self.events.push_back(Event::Join(request));
    }

    pub(super) fn membership_changed(&mut self, event: MembershipEvent, now: Instant) {
        let (replica, kind) = (self.replica, event.kind());
        self.counters.membership_events.count(kind);
        match event {
            // Any key holder can cause these at will.
            MembershipEvent::JoinRefused { .. } | MembershipEvent::OtherHistory { .. } => {
                if self.refusals.allow_membership(kind, now) {
                    tracing::warn!(%replica, kind, "{event}");
                }
            }
            MembershipEvent::Removed { .. } => tracing::warn!(%replica, kind, "{event}"),
            _ => tracing::info!(%replica, kind, "{event}"),
        }
        self.events.push_back(Event::Membership(event));
    }

    /// Counts an announcement. A failure is not logged as a warning, because the absent member is reported already.
    pub(super) fn announced(&self, contact: &Contact, error: Option<&CallError>) {
        self.counters.announcements.count(match error {
            None => "answered",
            Some(CallError::Unanswered) => "unsupported",
            Some(_) => "failed",
        });
        if let Some(error) = error {
            tracing::debug!(replica = %self.replica, address = %contact.address, "can't announce the roster: {error}");
        }
    }

    /// Reports a link that has come up on `shard`.
    pub(super) fn link_up(&mut self, peer: &Peer, address: SocketAddr, shard: usize, now: Instant) {
        self.outages.link_up(peer.into(), now);
        self.dropped_key.handle_link();
        tracing::info!(
            name: LOGGED_EVENT,
            replica = %self.replica,
            peer = %peer.replica,
            %address,
            lane = peer.lane,
            version = %peer.version,
            flags = %peer.flags,
            authentication = %peer.authentication.key_id().map_or("none".to_owned(), |key| format!("key {key}")),
            shard,
            "link up"
        );
    }

    /// Reports a link that was replaced without loss.
    pub(super) fn link_renewed(&mut self, peer: &Peer, address: SocketAddr) {
        self.dropped_key.handle_link();
        self.counters.renewed.count(peer.replica);
        tracing::info!(replica = %self.replica, peer = %peer.replica, %address, lane = peer.lane, "link renewed");
    }

    /// Records that a link has gone down, whatever the reason. [`report_down`] reports that.
    pub(super) fn link_down(&mut self, peer: &Peer, now: Instant) {
        self.outages.link_down(peer.into(), now);
    }

    /// Reports a failed `accept`. Only errors that `paused` the listener deserve a warning.
    pub(super) fn accept_error(&mut self, error: &io::Error, paused: bool, now: Instant) {
        self.counters.accept_errors.fetch_add(1, Ordering::Relaxed);
        if paused && self.accept_errors.is_due(error.raw_os_error(), now) {
            self.warn(Warning::Accept { error: error.to_string() });
        }
    }

    /// Reports a connection that the gate closed before reading from it.
    pub(super) fn closed_unread(
        &mut self,
        origin: Origin,
        address: SocketAddr,
        refused: Refused,
        now: Instant,
    ) {
        self.counters.closed_unread.fetch_add(1, Ordering::Relaxed);
        if self.count_reject(origin, None, refused.status(), RejectedBy::Us, now) {
            self.emit_refusal(Refusal::unsigned(address, None, refused.status(), refused.to_string()));
        }
    }

    /// Reports a connection that was closed because the driver could not register it.
    pub(super) fn register_failed(
        &mut self,
        origin: Origin,
        address: SocketAddr,
        error: &io::Error,
        now: Instant,
    ) {
        if self.count_broken(origin, Cause::Broken, now) {
            tracing::warn!(%address, "connection closed because it cannot be registered for polling: {error}");
        }
    }

    /// Reports an incoming handshake that this node rejected.
    pub(super) fn rejected(
        &mut self,
        origin: Origin,
        address: SocketAddr,
        rejection: &Rejection,
        now: Instant,
    ) {
        if rejection.is_declined_introduction() {
            self.declined_introduction(address);
        } else if self.count_reject(origin, rejection.claimed, rejection.status, RejectedBy::Us, now) {
            self.emit_refusal(Refusal::by_us(address, rejection));
        }
    }

    /// Counts an introduction that this node does not answer (I-1). That is normal until the embedder has read its log,
    /// so it is no refusal, which would raise an alert. A joiner or a probe reports the failure itself.
    fn declined_introduction(&self, address: SocketAddr) {
        self.counters.broken.fetch_add(1, Ordering::Relaxed);
        tracing::debug!(replica = %self.replica, %address, "{}", AcceptFailure::DeclinedIntroduction);
    }

    /// Reports an unauthenticated client that claimed to be `peer` and was not admitted.
    pub(super) fn refused_unauthenticated(
        &mut self,
        origin: Origin,
        address: SocketAddr,
        peer: ReplicaId,
        status: Status,
        now: Instant,
    ) {
        if self.count_reject(origin, Some(peer), status, RejectedBy::Us, now) {
            let explanation = format!(
                "refused an unauthenticated client that claims to be replica {peer}: {}",
                status.advice()
            );
            self.emit_refusal(Refusal::unsigned(address, Some(peer), status, explanation));
        }
    }

    /// Reports an incoming handshake that failed. `flags` are the link features that this node supports.
    pub(super) fn accept_failed(
        &mut self,
        origin: Origin,
        address: SocketAddr,
        failure: AcceptFailure,
        flags: Flags,
        now: Instant,
    ) {
        match failure {
            AcceptFailure::Rejected(rejection) => self.rejected(origin, address, &rejection, now),
            AcceptFailure::RejectedByPeer(reject) => {
                let origin = if reject.authenticated { Origin::Replica(reject.from) } else { origin };
                if self.count_reject(origin, Some(reject.from), reject.status, RejectedBy::Peer, now) {
                    self.emit_refusal(Refusal::by_peer(address, reject, flags));
                }
            }
            AcceptFailure::Left(Declined { claimed: peer, flags, .. }) => {
                if self.count_broken(origin, Cause::Declined, now) {
                    self.warn(Warning::Declined { peer, address, flags });
                }
            }
            AcceptFailure::DeclinedIntroduction => self.declined_introduction(address),
            AcceptFailure::Stream(error) if is_port_check(&error) => {
                self.counters.broken.fetch_add(1, Ordering::Relaxed);
                tracing::debug!(%address, "connection did not authenticate: {error}");
            }
            AcceptFailure::Stream(error) => {
                if self.count_broken(origin, Cause::Broken, now) {
                    tracing::warn!(%address, "connection did not authenticate: {error}");
                }
            }
            AcceptFailure::Refused(refused) => self.closed_unread(origin, address, refused, now),
            AcceptFailure::Entropy(error) => tracing::error!(%address, "connection closed: {error}"),
            // The mesh checks a node's links against the present settings, so its handshakes do not end this way.
            outdated @ AcceptFailure::Outdated(_) => {
                tracing::debug!(%address, "connection closed: {outdated}");
            }
        }
    }

    /// Records an unfinished handshake as the last failure of its peer. [`Self::accept_failed`] reports it.
    pub(super) fn unfinished(&self, handshake: Unfinished, now: Instant) {
        if self.peers.contains(&handshake.claimed) {
            lock(&self.attempts).record_unfinished(handshake, now);
        }
    }

    /// Reports a failed dial. `flags` are the link features that this node supports.
    pub(super) fn dial_failed(
        &mut self,
        target: PeerLane,
        address: Option<SocketAddr>,
        failure: &DialFailure,
        flags: Flags,
        now: Instant,
    ) {
        // Blame the peer that was dialed, even if a different replica answered at its address.
        let peer = Some(target.peer);
        let refusal = match (failure, address) {
            (DialFailure::Handshake(DialError::Rejected(reject)), Some(address)) => {
                Some(Refusal { peer, ..Refusal::by_peer(address, *reject, flags) })
            }
            (DialFailure::Handshake(error), Some(address)) => Some(Refusal {
                authenticated: error.is_proved(),
                ..Refusal::unsigned(address, peer, error.status().unwrap_or_default(), error.to_string())
            }),
            _ => None,
        };
        let authenticated = refusal.as_ref().is_some_and(|refusal| refusal.authenticated);
        let cause = OutageCause { reason: failure.reason(), status: failure.status(), authenticated };
        self.unreachable(target, address, cause, failure.to_string(), refusal, now);
    }

    /// Reports an acceptor that rejected our Finish after the link seemed up (H-9). It counts as a failed
    /// dial.
    pub(super) fn rejected_late(
        &mut self,
        target: PeerLane,
        address: SocketAddr,
        reject: PeerReject,
        flags: Flags,
        now: Instant,
    ) {
        // The flags were already agreed, so the hint about them that `by_peer` adds does not apply.
        let explanation = DownReason::Rejected(reject).to_string();
        let refusal =
            Refusal { explanation: explanation.clone(), ..Refusal::by_peer(address, reject, flags) };
        let cause = OutageCause {
            reason: UnreachableReason::Rejected,
            status: Some(reject.status),
            authenticated: reject.authenticated,
        };
        self.unreachable(target, Some(address), cause, explanation, Some(refusal), now);
    }

    fn unreachable(
        &mut self,
        target: PeerLane,
        address: Option<SocketAddr>,
        cause: OutageCause,
        explanation: String,
        refusal: Option<Refusal>,
        now: Instant,
    ) {
        let (PeerLane { peer, lane }, OutageCause { reason, status, .. }) = (target, cause);
        if let Some(refusal) = &refusal {
            self.counters.count_handshake(refusal.status, refusal.by);
            lock(&self.attempts).record_reject(peer, refusal.status, refusal.by, now);
        } else if let Some(status) = status {
            lock(&self.attempts).record_reject(peer, status, RejectedBy::Us, now);
        } else {
            lock(&self.attempts).record_unreachable(peer, reason, now);
        }
        self.counters.dial_failures.count((peer, reason));
        let Some(OutageReport { since, attempts }) = self.outages.dial_failed(target, cause, now) else {
            return; // Rate-limited.
        };
        if let Some(refusal) = refusal {
            self.emit_refusal(refusal); // This writes the log line.
        } else {
            tracing::warn!(
                name: LOGGED_EVENT,
                replica = %self.replica,
                %peer,
                lane,
                address = address.map(tracing::field::display),
                reason = reason.name(),
                since = since.as_secs(),
                attempts,
                "can't reach replica {peer}: {explanation}; {}",
                reason.advice()
            );
        }
        let unreachable = Unreachable { peer, lane, address, reason, status, since, attempts, explanation };
        self.events.push_back(Event::Unreachable(unreachable));
    }

    /// Counts a rejected incoming handshake. Returns whether to report it.
    fn count_reject(
        &mut self,
        origin: Origin,
        claimed: Option<ReplicaId>,
        status: Status,
        by: RejectedBy,
        now: Instant,
    ) -> bool {
        self.counters.count_handshake(status, by);
        let cause = Cause::Rejected(status, by);
        match claimed.filter(|peer| self.peers.contains(peer)) {
            Some(peer) => {
                lock(&self.attempts).record_reject(peer, status, by, now);
                self.refusals.allow_for_peer(origin, peer, cause, now)
            }
            None => self.refusals.allow(origin, cause, now),
        }
    }

    /// Counts an incoming handshake that ended without a reject. Returns whether to report it.
    fn count_broken(&mut self, origin: Origin, cause: Cause, now: Instant) -> bool {
        self.counters.broken.fetch_add(1, Ordering::Relaxed);
        self.refusals.allow(origin, cause, now)
    }

    fn emit_refusal(&mut self, refusal: Refusal) {
        tracing::warn!(
            name: LOGGED_EVENT,
            replica = %self.replica,
            address = %refusal.address,
            peer = refusal.peer.map(|peer| peer.0),
            status = %refusal.status,
            authenticated = refusal.authenticated,
            by = refusal.by.as_str(),
            "rejected: {}",
            refusal.explanation
        );
        let status = refusal.status;
        let is_member = refusal.peer.is_some_and(|peer| self.peers.contains(&peer));
        self.events.push_back(Event::Rejected(refusal));
        if is_member && let Some(warning) = self.dropped_key.handle_reject(status) {
            self.warn(warning);
        }
    }
}

/// Returns whether the client connected and left without a Hello, as port scans and health checks do.
pub(super) fn is_port_check(error: &StreamError) -> bool {
    match error {
        StreamError::Closed { step: Step::Hello, received } => *received == 0,
        StreamError::Io { step: Step::Hello, .. } => true,
        _ => false,
    }
}

/// Why an incoming connection did not become a link.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Cause {
    /// One end rejected the other.
    Rejected(Status, RejectedBy),
    /// The client disconnected after reading our challenge.
    Declined,
    /// The connection failed or timed out.
    Broken,
}

/// Decides which failed incoming connections are reported individually in the current window.
#[derive(Default)]
struct RefusalLimiter {
    window_start: Option<Instant>,
    unknown: BTreeSet<(Source, Cause)>,
    roster: BTreeMap<IpAddr, u32>,
    /// When each configured peer was last reported from a roster address.
    peers: BTreeMap<ReplicaId, Instant>,
    replicas: BTreeSet<(ReplicaId, Cause)>,
    /// The membership events that were logged, by kind.
    membership: BTreeMap<&'static str, u32>,
    suppressed: u64,
}

impl RefusalLimiter {
    /// Returns whether to report this failure. If not, counts it as suppressed.
    fn allow(&mut self, origin: Origin, cause: Cause, now: Instant) -> bool {
        self.window_start.get_or_insert(now);
        let allowed = match origin {
            Origin::Replica(replica) => self.replicas.insert((replica, cause)),
            Origin::Roster(address) => {
                let reports = self.roster.entry(address.to_canonical()).or_default();
                let allowed = *reports < ROSTER_REPORTS_MAX;
                *reports += u32::from(allowed);
                allowed
            }
            Origin::Unknown(address) => {
                self.unknown.len() < UNKNOWN_REPORTS_MAX
                    && self.unknown.insert((Source::of_unknown(address.to_canonical()), cause))
            }
        };
        self.suppressed += u64::from(!allowed);
        allowed
    }

    /// Like [`Self::allow`], for a client that claims to be the configured `peer`.
    fn allow_for_peer(&mut self, origin: Origin, peer: ReplicaId, cause: Cause, now: Instant) -> bool {
        let Origin::Roster(address) = origin else { return self.allow(origin, cause, now) };
        let is_spent = self.roster.get(&address.to_canonical()) == Some(&ROSTER_REPORTS_MAX);
        let is_due = self.peers.get(&peer).is_none_or(|&last| now >= last + PEER_REPORT_INTERVAL);
        let allowed = (is_spent && is_due) || self.allow(origin, cause, now);
        if allowed {
            self.peers.insert(peer, now);
        }
        allowed
    }

    /// Like [`Self::allow`], for a membership event of this `kind`.
    fn allow_membership(&mut self, kind: &'static str, now: Instant) -> bool {
        self.window_start.get_or_insert(now);
        let reports = self.membership.entry(kind).or_default();
        let allowed = *reports < MEMBERSHIP_REPORTS_MAX;
        *reports += u32::from(allowed);
        self.suppressed += u64::from(!allowed);
        allowed
    }

    fn window_end(&self) -> Option<Instant> {
        self.window_start.map(|start| start + REFUSAL_WINDOW)
    }

    /// Resets the limiter if its window has ended, and returns the number of suppressed failures, if any.
    fn take_suppressed(&mut self, now: Instant) -> Option<u64> {
        self.window_end().filter(|&end| end <= now)?;
        Some(mem::take(self).suppressed).filter(|&count| count > 0)
    }
}

/// The peers that this node currently cannot reach. Each cause is reported at once, and then once a minute.
#[derive(Default)]
struct Outages(BTreeMap<ReplicaId, Outage>);

struct Outage {
    began: Instant,
    attempts: u64,
    /// The lanes involved, each with the time since which it has had a link again.
    lanes: BTreeMap<u16, Option<Instant>>,
    /// Bounded by the number of reasons and statuses.
    reported: Warned<OutageCause>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct OutageCause {
    reason: UnreachableReason,
    /// The status of the reject, if there was one.
    status: Option<Status>,
    /// Whether that reject was authenticated.
    authenticated: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct OutageReport {
    /// How long the outage has lasted.
    since: Duration,
    /// How many dials have failed in that time.
    attempts: u64,
}

impl Outages {
    /// Records a failed dial. Returns a report if one is due.
    fn dial_failed(&mut self, target: PeerLane, cause: OutageCause, now: Instant) -> Option<OutageReport> {
        let new = || Outage { began: now, attempts: 0, lanes: BTreeMap::new(), reported: Warned::default() };
        let outage = self.0.entry(target.peer).or_insert_with(new);
        let recovered = |up_since: &Option<Instant>| has_recovered(*up_since, now);
        let lane_recovered = outage.lanes.get(&target.lane).is_some_and(recovered);
        if lane_recovered || !outage.lanes.is_empty() && outage.lanes.values().all(recovered) {
            *outage = new();
        }
        outage.lanes.insert(target.lane, None);
        outage.attempts += 1;
        let since = now.saturating_duration_since(outage.began);
        outage.reported.is_due(cause, now).then_some(OutageReport { since, attempts: outage.attempts })
    }

    /// Records a new link. It ends the outage if it stays up for [`RECOVERY_TIME`].
    fn link_up(&mut self, target: PeerLane, now: Instant) {
        if let Some(outage) = self.0.get_mut(&target.peer) {
            // A renewed link keeps the start time of the link that it replaces.
            outage.lanes.entry(target.lane).or_default().get_or_insert(now);
        }
    }

    /// Records a lost link. If it was only up briefly, the outage continues.
    fn link_down(&mut self, target: PeerLane, now: Instant) {
        let up_since = self.0.get_mut(&target.peer).and_then(|outage| outage.lanes.get_mut(&target.lane));
        if let Some(up_since) = up_since.filter(|up_since| !has_recovered(**up_since, now)) {
            *up_since = None;
        }
    }

    fn retain(&mut self, keep: impl Fn(PeerLane) -> bool) {
        self.0.retain(|&peer, outage| {
            outage.lanes.retain(|&lane, _| keep(PeerLane { peer, lane }));
            !outage.lanes.is_empty()
        });
    }
}

/// Counts and logs the end of a link of `replica`. Control calls this, or the link's owner if that has settled the reason.
pub(in crate::node) fn report_down(
    counters: &Counters,
    replica: ReplicaId,
    peer: &Peer,
    address: SocketAddr,
    reason: DownReason,
) {
    counters.downs.count((peer.replica, reason.name()));
    let PeerLane { peer, lane } = peer.into();
    match reason {
        // `Rejected` already got a rate-limited warning from `rejected_late`.
        DownReason::Left(_)
        | DownReason::Ended(_)
        | DownReason::Superseded
        | DownReason::HandedOver
        | DownReason::Rejected(_) => {
            tracing::info!(name: LOGGED_EVENT, %replica, %peer, %address, lane, reason = reason.name(), "link down: {reason}");
        }
        _ => {
            tracing::warn!(name: LOGGED_EVENT, %replica, %peer, %address, lane, reason = reason.name(), "link down: {reason}");
        }
    }
}

fn has_recovered(up_since: Option<Instant>, now: Instant) -> bool {
    up_since.is_some_and(|since| now >= since + RECOVERY_TIME)
}

/// Times the hourly warning of a node in migration mode.
#[derive(Default)]
struct MigrationReminder {
    last: Option<Instant>,
}

impl MigrationReminder {
    /// Returns whether to warn now. The first call does not: the start or the reload has just warned.
    fn is_due(&mut self, migrating: bool, now: Instant) -> bool {
        if !migrating {
            self.last = None;
            return false;
        }
        let last = self.last.get_or_insert(now);
        let is_due = now >= *last + MIGRATION_REMINDER_INTERVAL;
        if is_due {
            *last = now;
        }
        is_due
    }

    fn next_timeout(&self) -> Option<Instant> {
        self.last.map(|last| last + MIGRATION_REMINDER_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    const REPLICA: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
    const WRONG_KEY: Cause = Cause::Rejected(Status::UNKNOWN_KEY, RejectedBy::Us);
    const REFUSED: OutageCause =
        OutageCause { reason: UnreachableReason::Refused, status: None, authenticated: false };
    const REJECTED: OutageCause =
        OutageCause { reason: UnreachableReason::Rejected, status: Some(Status::UNKNOWN_KEY), ..REFUSED };

    fn lane(lane: u16) -> PeerLane {
        PeerLane { peer: ReplicaId(2), lane }
    }

    #[test]
    fn a_flood_gives_a_bounded_number_of_reports_and_one_total() {
        let (mut limiter, now) = (RefusalLimiter::default(), Instant::now());
        let sources = (0..50_000_u32).map(|low| IpAddr::V4(Ipv4Addr::from_bits((198 << 24) | low)));
        let mut reports = 0_usize;
        for address in sources {
            for cause in [WRONG_KEY, Cause::Broken, WRONG_KEY] {
                reports += usize::from(limiter.allow(Origin::Unknown(address), cause, now));
            }
        }
        assert_eq!(reports, UNKNOWN_REPORTS_MAX);
        let from_roster = (0..5).filter(|_| limiter.allow(Origin::Roster(REPLICA), WRONG_KEY, now)).count();
        assert_eq!(from_roster, 5, "the flood does not hide a replica's address");
        let end = now + REFUSAL_WINDOW;
        assert_eq!((limiter.window_end(), limiter.take_suppressed(now)), (Some(end), None));
        assert_eq!(limiter.take_suppressed(end), Some(150_000 - UNKNOWN_REPORTS_MAX as u64));
        assert!(limiter.allow(Origin::Unknown(REPLICA), WRONG_KEY, end), "a new window has begun");
        assert_eq!(limiter.take_suppressed(end + REFUSAL_WINDOW), None, "nothing was suppressed");
        assert_eq!(limiter.window_end(), None);
    }

    #[test]
    fn one_unknown_source_does_not_hide_another() {
        let (mut limiter, now) = (RefusalLimiter::default(), Instant::now());
        let host = |low| Origin::Unknown(IpAddr::V6(Ipv6Addr::from_bits((0x2001_u128 << 112) | low)));
        let reports = (0..1000).filter(|&low| limiter.allow(host(low), WRONG_KEY, now)).count();
        assert_eq!(reports, 1, "a /64 is one source");
        assert!(limiter.allow(host(1), Cause::Broken, now), "a different cause");
        assert!(limiter.allow(host(1 << 64), WRONG_KEY, now), "a different source");
    }

    #[test]
    fn roster_addresses_and_replicas_have_their_own_budgets() {
        let (mut limiter, now) = (RefusalLimiter::default(), Instant::now());
        let reports = (0..1000).filter(|_| limiter.allow(Origin::Roster(REPLICA), WRONG_KEY, now)).count();
        assert_eq!(reports, ROSTER_REPORTS_MAX as usize);
        let replica = Origin::Replica(ReplicaId(1));
        let reports = (0..1000).filter(|_| limiter.allow(replica, WRONG_KEY, now)).count();
        assert_eq!(reports, 1, "a replica is reported once per cause");
        assert!(limiter.allow(replica, Cause::Declined, now), "a different cause");
    }

    #[test]
    fn peers_that_share_an_address_are_each_reported_at_intervals() {
        let (mut limiter, start) = (RefusalLimiter::default(), Instant::now());
        let mut reports = |origin, peer, now| {
            (0..1000).filter(|_| limiter.allow_for_peer(origin, ReplicaId(peer), WRONG_KEY, now)).count()
        };
        let (roster, unknown) = (Origin::Roster(REPLICA), Origin::Unknown(Ipv4Addr::BROADCAST.into()));
        assert_eq!(reports(roster, 0, start), ROSTER_REPORTS_MAX as usize);
        assert_eq!(reports(unknown, 1, start), 1);
        assert_eq!(reports(roster, 1, start), 1);
        assert_eq!(reports(roster, 0, start + PEER_REPORT_INTERVAL / 2), 0);
        let later = start + PEER_REPORT_INTERVAL;
        assert_eq!(reports(unknown, 0, later), 0, "an unknown source gains nothing by its claim");
        assert_eq!([0, 1].map(|peer| reports(roster, peer, later)), [1, 1]);
    }

    #[test]
    fn each_outage_cause_is_reported_at_once_and_then_once_a_minute() {
        let (mut outages, start) = (Outages::default(), Instant::now());
        let mut reported = Vec::new();
        // Two causes alternate, as with two addresses of one name: ten dials a second, on two lanes.
        for attempt in 0..1200_u32 {
            let now = start + Duration::from_millis(100) * attempt;
            let cause = if attempt % 2 == 0 { REFUSED } else { REJECTED };
            let report = outages.dial_failed(lane((attempt / 2 % 2) as u16), cause, now);
            reported.extend(report.map(|report| report.attempts));
        }
        assert_eq!(reported, [1, 2, 601, 602]);
    }

    /// The network passes only handshakes, so each link times out soon after it comes up.
    #[test]
    fn a_short_lived_link_does_not_end_an_outage() {
        let (mut outages, now) = (Outages::default(), Instant::now());
        let at = |seconds| now + Duration::from_secs(seconds);
        assert!(outages.dial_failed(lane(0), REFUSED, now).is_some());
        outages.link_up(lane(0), at(1));
        outages.link_down(lane(0), at(6));
        assert_eq!(outages.dial_failed(lane(0), REFUSED, at(12)), None);
        let report = OutageReport { since: Duration::from_secs(61), attempts: 3 };
        assert_eq!(outages.dial_failed(lane(0), REFUSED, at(61)), Some(report));
    }

    #[test]
    fn a_failure_after_recovery_starts_a_new_outage() {
        let (mut outages, now) = (Outages::default(), Instant::now());
        assert!(outages.dial_failed(lane(0), REFUSED, now).is_some());
        assert!(outages.dial_failed(lane(1), REFUSED, now).is_none(), "lanes share one outage");
        outages.link_up(lane(1), now);
        let soon = now + Duration::from_secs(1);
        assert!(outages.dial_failed(lane(1), REFUSED, soon).is_none(), "the link did not stay up");
        outages.link_up(lane(1), soon);
        let later = soon + RECOVERY_TIME;
        let first = Some(OutageReport { since: Duration::ZERO, attempts: 1 });
        assert_eq!(outages.dial_failed(lane(1), REFUSED, later), first);
        outages.retain(|target| target.peer != lane(1).peer);
        assert_eq!(outages.dial_failed(lane(1), REFUSED, later), first);
        // A lane that was up for long and has just been renewed counts as recovered.
        let soon = later + Duration::from_secs(1);
        outages.link_up(lane(0), soon);
        outages.link_up(lane(1), soon);
        let much_later = soon + 100 * RECOVERY_TIME;
        outages.link_up(lane(0), much_later);
        assert_eq!(outages.dial_failed(lane(0), REFUSED, much_later), first);
        // A lane fails for the first time after all others have recovered.
        outages.link_up(lane(0), much_later);
        assert_eq!(outages.dial_failed(lane(7), REFUSED, much_later + RECOVERY_TIME), first);
    }

    #[test]
    fn a_migrating_node_warns_every_hour() {
        let (mut reminder, start) = (MigrationReminder::default(), Instant::now());
        let mut warns =
            |migrating, minutes: u32| reminder.is_due(migrating, start + Duration::from_secs(60) * minutes);
        let minutes: Vec<u32> = (0..=150).filter(|&minutes| warns(true, minutes)).collect();
        assert_eq!(minutes, [60, 120]);
        assert!(!warns(false, 180));
        assert!(!warns(true, 190) && !warns(true, 249) && warns(true, 250), "the hour starts again");
    }
}
