//! [`Script`]: the phases of a run, and what must hold after each.

use std::time::Duration;

use replink_sim::internals::network::{HostId, MILLISECOND, Network, SECOND};
use replink_sim::internals::thread::nanos;

use super::application::Application;
use super::cluster::Cluster;
use super::faults::{Fault, Faults};
use super::plan::AMPLE_GRACE;
use super::process::Process;
use crate::defects::Defect;
use crate::hosts::REPLICAS;
use crate::plan::SETTLING;
use crate::rules::{Broken, broken};

/// The time between two checks of a condition that the run waits for.
const CHECK_INTERVAL: u64 = 100 * MILLISECOND;

#[derive(Debug)]
pub(crate) struct Script {
    cluster: Cluster,
    faults: Faults,
}

impl Script {
    pub(crate) fn new(network: &Network, seed: u64, defect: Option<Defect>) -> Self {
        let cluster = Cluster::new(network, seed, defect);
        Self { faults: Faults::new(&cluster), cluster }
    }

    /// Runs all phases: harmful faults, harmless ones, and drains that have time.
    pub(crate) fn run(&mut self) -> Result<(), Broken> {
        let start = self.cluster.random.pick(&[5, 150]) * MILLISECOND;
        self.cluster.run_until(start)?;
        // With only a few kinds of fault, the report of one loss rarely hides another.
        let mut kinds = self.draw(Fault::HARMFUL, 3);
        kinds.extend(self.draw(Fault::HARMLESS, 2));
        self.run_traffic(&kinds, 24)?;
        self.recover()?;

        self.cluster.ledger.note(format_args!("the calm begins"));
        self.cluster.ledger.is_calm = true;
        // A sender does not know its peer's limit before the first status.
        self.cluster.len_max = self.cluster.plan.limit_min;
        let kinds = self.draw(Fault::HARMLESS, 3);
        self.run_traffic(&kinds, 14)?;
        self.settle()?;

        self.cluster.ledger.note(format_args!("the drains begin"));
        self.cluster.ledger.is_calm = false;
        self.cluster.restarts = false;
        self.drain()?;
        self.shut_down(&[0, 1, 2].map(HostId))?;
        self.cluster.ledger.check_losses()
    }

    fn draw(&mut self, faults: &[Fault], most: usize) -> Vec<Fault> {
        let random = &mut self.cluster.random;
        (0..random.between(1, most)).map(|_| random.pick(faults)).collect()
    }

    fn draw_host(&mut self) -> HostId {
        HostId(self.cluster.random.pick(&[0, 1, 2]))
    }

    /// Starts `bursts` bursts of operations, and injects faults of the given kinds between them.
    fn run_traffic(&mut self, kinds: &[Fault], bursts: usize) -> Result<(), Broken> {
        self.cluster.processes.iter_mut().for_each(|process| process.application.may_hold_requests = true);
        let (pace, mut host) = (self.cluster.random.pick(&[3, 20, 100]), self.draw_host());
        let fault_odds = self.cluster.random.pick(&[2, 5, 5]);
        for _ in 0..bursts {
            // Most of what happens in a short time happens to one replica.
            if self.cluster.random.once_in(2) {
                host = self.draw_host();
            }
            self.start_burst(host)?;
            self.wait_up_to(pace)?;
            while self.cluster.random.once_in(fault_odds) {
                let fault = self.cluster.random.pick(kinds);
                self.faults.inject(fault, host, &mut self.cluster)?;
                self.wait_up_to(pace / 3)?;
            }
        }
        Ok(())
    }

    fn start_burst(&mut self, host: HostId) -> Result<(), Broken> {
        let Some((process, mut around)) = self.cluster.process(host) else { return Ok(()) };
        process.act(&mut around, Application::start_burst)
    }

    fn wait_up_to(&mut self, millis: usize) -> Result<(), Broken> {
        let random = &mut self.cluster.random;
        let micros = if random.once_in(4) { 0 } else { random.below(1_000 * millis) };
        self.wait(1_000 * micros as u64)
    }

    fn wait(&mut self, time: u64) -> Result<(), Broken> {
        let until = self.cluster.now() + time;
        while let Some(due) = self.faults.due().filter(|&due| due <= until) {
            self.cluster.run_until(due)?;
            self.faults.advance(due, &mut self.cluster)?;
        }
        self.cluster.run_until(until)
    }

    /// Waits until `check` passes. Fails with its error if that takes much longer than any grace period.
    fn wait_for(&mut self, check: impl Fn(&Cluster) -> Result<(), Broken>) -> Result<(), Broken> {
        let deadline = self.cluster.now() + nanos(AMPLE_GRACE) + 20 * SECOND;
        loop {
            self.wait(CHECK_INTERVAL)?;
            let result = check(&self.cluster);
            if result.is_ok() && self.faults.due().is_none() || self.cluster.now() >= deadline {
                return result;
            }
        }
    }

    /// Lets the faults run out, and undoes their lasting effects.
    fn recover(&mut self) -> Result<(), Broken> {
        self.wait_for(|_| Ok(()))?;
        for host in (0..REPLICAS).map(HostId) {
            // A link adopts a lower limit only when it is renewed, which would then be a fault.
            let limit = self.cluster.plan.len_max;
            if self.cluster.plan.limit_min < limit {
                self.cluster.reload(host, |settings| settings.limit = limit)?;
            }
            if let Some((process, mut around)) =
                self.cluster.process(host).filter(|found| found.0.has_closed_inbox)
            {
                process.shut_down(Duration::ZERO, &mut around)?;
            }
        }
        if self.cluster.is_status_late {
            let busy_until =
                self.cluster.processes.iter().map(|process| process.shell.thread.busy_until).max();
            self.wait(busy_until.unwrap_or(0).saturating_sub(self.cluster.now()) + SETTLING)?;
        }
        self.settle()?;
        self.wait(SETTLING) // The status that reports the last loss may still be in flight.
    }

    /// Waits until all work has ended, every loss has been reported, and the layers hold nothing.
    fn settle(&mut self) -> Result<(), Broken> {
        self.hurry()?;
        self.wait_for(|cluster| {
            cluster.processes.iter().try_for_each(|process| process.application.check_idle())?;
            cluster.check_connected()?;
            cluster.processes.iter().try_for_each(Process::check_at_rest)?;
            cluster.ledger.check_losses()
        })
    }

    fn hurry(&mut self) -> Result<(), Broken> {
        (0..self.cluster.processes.len()).try_for_each(|index| {
            let (process, mut around) = self.cluster.process_at(index);
            process.application.hurry(around.now);
            process.act(&mut around, |_, _| Ok(()))
        })
    }

    /// Removes a member, or shuts one or two down, with items in flight. Nothing to the others may be lost.
    fn drain(&mut self) -> Result<(), Broken> {
        let (first, host) = (self.cluster.ledger.next_item(), self.draw_host());
        let other = HostId((host.0 + 1) % REPLICAS);
        if self.cluster.random.once_in(2) {
            self.faults.inject(Fault::Stall, other, &mut self.cluster)?;
        }
        for sender in [host, other, host, host] {
            self.start_burst(sender)?;
        }
        self.wait_up_to(2)?;
        if self.cluster.plan.options.removal_grace == AMPLE_GRACE && self.cluster.random.once_in(2) {
            self.cluster.reload(host, |settings| settings.without = Some(other))?;
            self.cluster.ledger.count("removal has time");
            return self.wait_for(|cluster| cluster.ledger.check_drained(first, |route| route.from == host));
        }
        let stopping = if self.cluster.random.once_in(3) { &[host, other][..] } else { &[host] };
        let ids: Vec<_> =
            stopping.iter().filter_map(|&host| Some(self.cluster.process(host)?.0.shell.id)).collect();
        self.shut_down(stopping)?;
        self.wait_for(|cluster| {
            cluster
                .ledger
                .check_drained(first, |route| stopping.contains(&route.from) && !stopping.contains(&route.to))
        })?;
        for id in ids {
            let life = self.cluster.ledger.life(id);
            let undelivered = life.undelivered.unwrap_or_default();
            let may_lose = |peer| stopping.contains(&HostId(peer)) || life.may_skip[usize::from(peer)];
            if (0..).zip(undelivered).any(|(peer, items)| items > 0 && !may_lose(peer)) {
                return Err(broken!(Drains, "{id:?} had time, but reports {undelivered:?} as undelivered"));
            }
        }
        Ok(())
    }

    /// Shuts replicas down, and checks that they need only a part of an ample grace period.
    fn shut_down(&mut self, hosts: &[HostId]) -> Result<(), Broken> {
        let deadline = self.cluster.now() + nanos(AMPLE_GRACE);
        for &host in hosts {
            if let Some((process, mut around)) = self.cluster.process(host) {
                process.shut_down(AMPLE_GRACE, &mut around)?;
            }
        }
        while self.cluster.processes.iter().any(|process| process.is_shutting_down) {
            if self.cluster.now() + CHECK_INTERVAL >= deadline {
                self.cluster.processes.iter().try_for_each(|process| process.application.check_idle())?;
                return Err(broken!(Drains, "{hosts:?} could not drain in {AMPLE_GRACE:?}"));
            }
            self.wait(CHECK_INTERVAL)?;
        }
        Ok(())
    }
}
