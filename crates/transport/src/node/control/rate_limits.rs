//! Decides which of control's failures and reminders are reported, so that a flood can neither fill the disk
//! nor hide a real problem.
//!
//! [`RefusalLimiter`] covers incoming connections, [`Outages`] failed dials, and [`MigrationReminder`] the
//! warning of a node that still admits peers without a key.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use replink_frame::{ReplicaId, Status};

use crate::proto::exchange::UnreachableReason;
use crate::proto::gate::Source;
use crate::proto::mesh::Warned;
use crate::proto::peer_lane::PeerLane;
use crate::report::stats::RejectedBy;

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
const MIGRATION_REMINDER_INTERVAL: Duration = Duration::from_hours(1);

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

/// Why an incoming connection did not become a link.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Cause {
    /// One end rejected the other.
    Rejected(Status, RejectedBy),
    /// The client disconnected after reading our challenge.
    Declined,
    /// The connection failed or timed out.
    Broken,
}

/// Decides which failed incoming connections are reported individually in the current window.
#[derive(Default)]
pub(super) struct RefusalLimiter {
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
    pub(super) fn allow(&mut self, origin: Origin, cause: Cause, now: Instant) -> bool {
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
    pub(super) fn allow_for_peer(
        &mut self,
        origin: Origin,
        peer: ReplicaId,
        cause: Cause,
        now: Instant,
    ) -> bool {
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
    pub(super) fn allow_membership(&mut self, kind: &'static str, now: Instant) -> bool {
        self.window_start.get_or_insert(now);
        let reports = self.membership.entry(kind).or_default();
        let allowed = *reports < MEMBERSHIP_REPORTS_MAX;
        *reports += u32::from(allowed);
        self.suppressed += u64::from(!allowed);
        allowed
    }

    pub(super) fn window_end(&self) -> Option<Instant> {
        self.window_start.map(|start| start + REFUSAL_WINDOW)
    }

    /// Resets the limiter if its window has ended, and returns the number of suppressed failures, if any.
    pub(super) fn take_suppressed(&mut self, now: Instant) -> Option<u64> {
        self.window_end().filter(|&end| end <= now)?;
        Some(mem::take(self).suppressed).filter(|&count| count > 0)
    }
}

/// The peers that this node currently cannot reach. Each cause is reported at once, and then once a minute.
#[derive(Default)]
pub(super) struct Outages(BTreeMap<ReplicaId, Outage>);

struct Outage {
    began: Instant,
    attempts: u64,
    /// The lanes involved, each with the time since which it has had a link again.
    lanes: BTreeMap<u16, Option<Instant>>,
    /// Bounded by the number of reasons and statuses.
    reported: Warned<OutageCause>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OutageCause {
    pub(super) reason: UnreachableReason,
    /// The status of the reject, if there was one.
    pub(super) status: Option<Status>,
    /// Whether that reject was authenticated.
    pub(super) authenticated: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct OutageReport {
    /// How long the outage has lasted.
    pub(super) since: Duration,
    /// How many dials have failed in that time.
    pub(super) attempts: u64,
}

impl Outages {
    /// Records a failed dial. Returns a report if one is due.
    pub(super) fn dial_failed(
        &mut self,
        target: PeerLane,
        cause: OutageCause,
        now: Instant,
    ) -> Option<OutageReport> {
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
    pub(super) fn link_up(&mut self, target: PeerLane, now: Instant) {
        if let Some(outage) = self.0.get_mut(&target.peer) {
            // A renewed link keeps the start time of the link that it replaces.
            outage.lanes.entry(target.lane).or_default().get_or_insert(now);
        }
    }

    /// Records a lost link. If it was only up briefly, the outage continues.
    pub(super) fn link_down(&mut self, target: PeerLane, now: Instant) {
        let up_since = self.0.get_mut(&target.peer).and_then(|outage| outage.lanes.get_mut(&target.lane));
        if let Some(up_since) = up_since.filter(|up_since| !has_recovered(**up_since, now)) {
            *up_since = None;
        }
    }

    pub(super) fn retain(&mut self, keep: impl Fn(PeerLane) -> bool) {
        self.0.retain(|&peer, outage| {
            outage.lanes.retain(|&lane, _| keep(PeerLane { peer, lane }));
            !outage.lanes.is_empty()
        });
    }
}

fn has_recovered(up_since: Option<Instant>, now: Instant) -> bool {
    up_since.is_some_and(|since| now >= since + RECOVERY_TIME)
}

/// Times the hourly warning of a node in migration mode.
#[derive(Default)]
pub(super) struct MigrationReminder {
    last: Option<Instant>,
}

impl MigrationReminder {
    /// Returns whether to warn now. The first call does not: the start or the reload has just warned.
    pub(super) fn is_due(&mut self, migrating: bool, now: Instant) -> bool {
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

    pub(super) fn next_timeout(&self) -> Option<Instant> {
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
