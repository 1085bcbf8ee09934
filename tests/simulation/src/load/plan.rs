//! [`Plan`]: the load of a run and what happens under it, as drawn from the seed.

use replink_sim::Random;
use replink_sim::internals::network::{HostId, MILLISECOND, SECOND};
use replink_transport::config::{Config, Policy};

use crate::defects::Defect;
use crate::hosts::REPLICAS;
use crate::messages::plan::builder;

/// At this rate, a snapshot or a full send queue takes about a second.
const BULK_RATE: u64 = 8 << 20;

/// What the subject does once the load is steady.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    HandOff,
    Shutdown,
    /// It answers this many bulk requests of the partner, with more than a send queue holds.
    Snapshot {
        blocks: usize,
    },
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) subject: HostId,
    /// The replica with which the subject exchanges ordered requests.
    pub(super) partner: HostId,
    /// The third replica, if its first shard stops running just before the action.
    pub(super) frozen: Option<HostId>,
    pub(super) action: Action,
    pub(super) lanes: u16,
    /// Which of the subject and the partner send ordered requests to the other.
    pub(super) callers: Vec<HostId>,
    /// Which of the two keeps its bulk queue for the other full, if any.
    pub(super) flooder: Option<HostId>,
    /// How long an application takes to answer an ordered request.
    pub(super) answer_time: u64,
    pub(super) defect: Option<Defect>,
}

impl Plan {
    pub(super) fn new(random: &mut Random, defect: Option<Defect>) -> Self {
        let first = random.pick(&[0, 1, 2]);
        let [subject, partner, third] = [0, 1, 2].map(|offset| HostId((first + offset) % REPLICAS));
        let action = match random.below(12) {
            0 => Action::Snapshot { blocks: random.pick(&[1, 10, 200]) },
            1 | 2 => Action::Shutdown,
            _ => Action::HandOff,
        };
        let frozen = random.once_in(5).then_some(third);
        let may_flood = frozen.is_none() && !matches!(action, Action::Snapshot { .. });
        Self {
            subject,
            partner,
            frozen,
            action,
            lanes: random.pick(&[1, 2]),
            callers: random.pick(&[&[partner][..], &[subject], &[partner, subject]]).to_vec(),
            flooder: (may_flood && random.once_in(20)).then(|| random.pick(&[subject, partner])),
            answer_time: random.pick(&[0, 20, 20, 100, 700]) * MILLISECOND,
            defect,
        }
    }

    pub(super) fn config(&self) -> Config {
        builder((0..REPLICAS).map(HostId), 0)
            .heartbeat_timeout(std::time::Duration::from_secs(60)) // The frozen replica keeps its links.
            .lanes(self.lanes)
            .sealed(Policy::Off)
            .bulk_rate(BULK_RATE)
            .build()
            .unwrap()
    }

    pub(super) fn has(&self, defect: Defect) -> bool {
        self.defect == Some(defect)
    }

    /// Returns the replica to which `host` sends its ordered requests and its bulk.
    pub(super) fn counterpart(&self, host: HostId) -> HostId {
        if host == self.subject { self.partner } else { self.subject }
    }

    /// Returns the time between two ordered requests. Several are always in flight, unless they are answered
    /// at once.
    pub(super) fn request_interval(&self) -> u64 {
        (self.answer_time / 4).max(8 * MILLISECOND)
    }

    pub(super) fn grace(&self) -> u64 {
        if self.frozen.is_some() { 2 * SECOND } else { 10 * SECOND }
    }

    /// Returns the bound of [`Rule::DrainTime`](crate::Rule::DrainTime).
    pub(super) fn drain_time_max(&self) -> u64 {
        let backlog_time = if self.flooder.is_some() { 1_100 * MILLISECOND } else { 0 };
        let work = if self.frozen.is_some() { self.grace() } else { 2 * (self.answer_time + backlog_time) };
        work + 500 * MILLISECOND
    }
}
