//! [`Faults`]: starts and ends the faults and the operator's actions.

use std::time::Duration;

use replink_requests::internals::Phase;
use replink_sim::internals::network::{HostId, MILLISECOND};

use super::application::Application;
use super::cluster::Cluster;
use super::hand_off::{HandOff, Outcome};
use super::plan::AMPLE_GRACE;
use crate::faults::{cut, partition, record, spike};
use crate::hosts::REPLICAS;
use crate::rotation::Rotation;
use crate::rules::Broken;

/// Something that happens to the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    /// The network is slow. A connection carries one buffer per round trip, so its bandwidth falls too.
    Delays,
    Partition,
    Reset,
    Crash,
    Busy,
    Removal,
    FrameLimit,
    Shutdown,
    ClosedInbox,
    /// A pause or a hand-off that may run out of time, or whose successor may die.
    HastyHandOff,
    Flood,
    /// A leader leaves more requests behind than its backlog holds.
    Outrun,
    /// Two replicas stall, until each has requests for a quorum that wait for the other. One may then hand
    /// off in haste, which restarts its session.
    Backlog,
    HandOff,
    Renewal,
    Rotation,
    Stall,
    Rate,
}

impl Fault {
    /// The faults that can lose items. Those that are listed more than once are more likely.
    pub(super) const HARMFUL: &[Self] = &[
        Self::Delays,
        Self::Partition,
        Self::Reset,
        Self::Reset,
        Self::Crash,
        Self::Busy,
        Self::Removal,
        Self::Removal,
        Self::FrameLimit,
        Self::Shutdown,
        Self::Shutdown,
        Self::ClosedInbox,
        Self::HastyHandOff,
        Self::HastyHandOff,
        Self::HastyHandOff,
        Self::Flood,
        Self::Outrun,
        Self::Outrun,
        Self::Backlog,
        Self::Backlog,
    ];

    /// The faults that must lose nothing.
    pub(super) const HARMLESS: &[Self] =
        &[Self::HandOff, Self::HandOff, Self::Renewal, Self::Rotation, Self::Stall, Self::Stall, Self::Rate];
}

/// The action that ends a fault.
#[derive(Debug)]
enum Recovery {
    Delays,
    Partition(Vec<(HostId, HostId)>),
    Removal(HostId),
    Renewal(HostId),
}

/// The faults that are in progress.
#[derive(Debug)]
pub(super) struct Faults {
    recoveries: Vec<(u64, Recovery)>,
    rotation: Option<Rotation>,
    /// The number of the newest secret.
    secret: u32,
    has_flooded: bool,
    calm_delay: (u64, u64),
}

impl Faults {
    pub(super) fn new(cluster: &Cluster) -> Self {
        let calm_delay = cluster.network.lock().conditions.delay;
        Self { recoveries: Vec::new(), rotation: None, secret: 0, has_flooded: false, calm_delay }
    }

    /// Returns when [`Faults::advance`] has work next, if it ever does.
    pub(super) fn due(&self) -> Option<u64> {
        let rotation = self.rotation.as_ref().map(|rotation| rotation.next_at);
        self.recoveries.iter().map(|&(until, _)| until).chain(rotation).min()
    }

    /// Starts `fault` at `host`.
    pub(super) fn inject(&mut self, fault: Fault, host: HostId, cluster: &mut Cluster) -> Result<(), Broken> {
        let now = cluster.now();
        let until = now + cluster.random.pick(&[10, 100, 500, 1_200, 3_000]) * MILLISECOND;
        cluster.ledger.note(format_args!("{fault:?} at {host:?}, until {}us", until / 1_000));
        cluster.is_status_late |= matches!(fault, Fault::Delays | Fault::Partition | Fault::Busy);
        let Cluster { network, random, plan, .. } = cluster;
        match fault {
            Fault::Delays => {
                spike(network);
                self.recoveries.push((until, Recovery::Delays));
            }
            Fault::Partition => {
                self.recoveries.push((until, Recovery::Partition(partition(network, random, host))));
            }
            Fault::Reset => cut(network, random),
            Fault::Crash => {
                let silently = random.once_in(3);
                record(network, if silently { "machine vanishes" } else { "process dies" });
                cluster.crash(host, silently)?;
            }
            Fault::Removal => {
                record(network, "roster changes");
                let other = HostId((host.0 + random.pick(&[1, 2])) % REPLICAS);
                cluster.reload(host, |settings| settings.without = Some(other))?;
                self.recoveries.push((until, Recovery::Removal(host)));
            }
            Fault::FrameLimit => {
                record(network, "limits change");
                let limit = plan.limit(random);
                cluster.reload(host, |settings| settings.limit = limit)?;
            }
            Fault::Rate => {
                record(network, "rate changes");
                let rate = plan.bulk_rate(random);
                cluster.reload(host, |settings| settings.bulk_rate = rate)?;
            }
            // A rotation takes as long as a whole run, so most are left out.
            Fault::Rotation if self.rotation.is_none() && random.once_in(6) => {
                record(network, "rotation begins");
                (self.secret, self.rotation) = (self.secret + 1, Some(Rotation::new(random, false, now)));
            }
            Fault::Renewal | Fault::Rotation => {
                cluster.reload(host, |settings| settings.renews_links = true)?;
                self.recoveries.push((until.min(now + 600 * MILLISECOND), Recovery::Renewal(host)));
            }
            // Delivering a full queue takes too long on a narrow connection.
            Fault::Backlog if plan.len_max >= 30_000 => self.build_backlogs(host, until, cluster)?,
            _ => self.inject_in_process(fault, host, until, cluster)?,
        }
        Ok(())
    }

    fn build_backlogs(&mut self, host: HostId, until: u64, cluster: &mut Cluster) -> Result<(), Broken> {
        record(&cluster.network, "requests wait for a stalled peer");
        let other = HostId((host.0 + cluster.random.pick(&[1, 2])) % REPLICAS);
        for (from, to) in [(host, other), (other, host)] {
            self.inject_in_process(Fault::Stall, to, until, cluster)?;
            if let Some((process, mut around)) = cluster.process(from) {
                process.act(&mut around, |application, cx| application.build_backlog(to, cx))?;
            }
        }
        if cluster.random.once_in(2) {
            self.inject_in_process(Fault::HastyHandOff, host, until, cluster)?;
        }
        Ok(())
    }

    fn inject_in_process(
        &mut self,
        fault: Fault,
        host: HostId,
        until: u64,
        cluster: &mut Cluster,
    ) -> Result<(), Broken> {
        // Delivering a full queue takes too long on a narrow connection.
        let (network, may_flood) =
            (cluster.network.clone(), cluster.plan.len_max > 100_000 && !self.has_flooded);
        let Some((process, mut around)) = cluster.process(host) else { return Ok(()) };
        let short_grace = Duration::from_millis(around.random.pick(&[0, 10, 100, 1_000]));
        match fault {
            Fault::Busy => {
                record(&network, "embedder is busy");
                process.shell.thread.busy_until = process.shell.thread.busy_until.max(until);
            }
            // The application of a process that is handing off must leave nothing in its inbox.
            Fault::Stall if !around.ledger.life(process.shell.id).is_exporting => {
                record(&network, "application stalls");
                process.application.stalled_until = until;
            }
            Fault::Shutdown => {
                record(&network, "shut down");
                process.shut_down(short_grace, &mut around)?;
            }
            Fault::ClosedInbox => {
                record(&network, "inbox is closed");
                process.has_closed_inbox = true;
                process.act(&mut around, Application::close_inbox)?;
            }
            Fault::Flood if may_flood => {
                self.has_flooded = true;
                process.act(&mut around, Application::flood)?;
            }
            Fault::Outrun if may_flood => {
                record(&network, "requests outrun a peer");
                self.has_flooded = true;
                process.act(&mut around, Application::outrun)?;
            }
            Fault::HandOff | Fault::HastyHandOff if process.shell.layer.phase() == Phase::Running => {
                let is_hasty = fault == Fault::HastyHandOff;
                let outcome = match around.random.below(8) {
                    0 => Outcome::Resume,
                    1 => Outcome::NoSuccessor,
                    2 if is_hasty => Outcome::SuccessorDies,
                    _ => Outcome::Successor,
                };
                let grace = if is_hasty { short_grace } else { AMPLE_GRACE };
                process.hand_off =
                    Some(HandOff::begin(outcome, grace, &network, &mut process.shell, &mut around));
                process.act(&mut around, |_, _| Ok(()))?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Ends the faults that last until `time` at most, and continues a rotation.
    pub(super) fn advance(&mut self, time: u64, cluster: &mut Cluster) -> Result<(), Broken> {
        for (_, recovery) in self.recoveries.extract_if(.., |(until, _)| *until <= time) {
            cluster.ledger.note(format_args!("recovery: {recovery:?}"));
            match recovery {
                Recovery::Delays => cluster.network.lock().conditions.delay = self.calm_delay,
                Recovery::Partition(pairs) => {
                    cluster.network.lock().conditions.blocked.retain(|pair| !pairs.contains(pair));
                }
                Recovery::Removal(host) => cluster.reload(host, |settings| settings.without = None)?,
                Recovery::Renewal(host) => cluster.reload(host, |settings| settings.renews_links = false)?,
            }
        }
        let (now, secret) = (cluster.now(), self.secret);
        let Some(rotation) = self.rotation.as_mut().filter(|rotation| rotation.next_at <= now) else {
            return Ok(());
        };
        let Some((host, drops_old)) = rotation.step(&mut cluster.random, now) else {
            self.rotation = None;
            return Ok(());
        };
        cluster.reload(host, |settings| {
            (settings.offers, settings.accepts) = (secret, (!drops_old).then_some(settings.offers));
        })
    }
}
