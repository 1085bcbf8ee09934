//! [`Script`]: the phases of a run, its faults, and what must hold after each phase.

use std::time::Duration;

use replink_sim::internals::network::{HostId, MILLISECOND, Network, SECOND};

use super::cluster::Cluster;
use crate::defects::Defect;
use crate::faults::{cut, partition};
use crate::hosts::REPLICAS;
use crate::messages::plan::AMPLE_GRACE;
use crate::rules::Broken;

/// The time between two checks of a condition that the run waits for.
const CHECK_INTERVAL: u64 = 100 * MILLISECOND;

/// How long the run waits for a condition. It is much shorter than [`AMPLE_GRACE`], so a drain must end by
/// itself.
const WAIT_MAX: u64 = 20 * SECOND;

/// Longer than a busy shard or a request lasts, and than a peer needs to notice silence.
const AFTERMATH: u64 = 4 * SECOND;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Move,
    HandOff,
    Reset,
    Partition,
    Busy,
    Shutdown,
    Crash,
}

/// Those that are listed more than once are more likely.
const FAULTS: [Fault; 11] = [
    Fault::Move,
    Fault::Move,
    Fault::Move,
    Fault::Move,
    Fault::HandOff,
    Fault::HandOff,
    Fault::Reset,
    Fault::Partition,
    Fault::Busy,
    Fault::Shutdown,
    Fault::Crash,
];

#[derive(Debug)]
pub(crate) struct Script {
    cluster: Cluster,
}

impl Script {
    pub(crate) fn new(network: &Network, seed: u64, defect: Option<Defect>) -> Self {
        Self { cluster: Cluster::new(network, seed, defect) }
    }

    pub(crate) fn run(&mut self) -> Result<(), Broken> {
        self.run_faults()?;
        self.run_calm()?;
        self.run_drains()
    }

    /// Injects faults, and checks that each loss is reported.
    fn run_faults(&mut self) -> Result<(), Broken> {
        self.wait(150 * MILLISECOND)?;
        // With only a few kinds of fault, the report of one loss rarely hides another.
        let random = &mut self.cluster.random;
        let faults: Vec<_> = (0..random.between(1, 3)).map(|_| random.pick(&FAULTS)).collect();
        self.run_traffic(30, &faults)?;
        self.cluster.network.lock().conditions.blocked.clear();
        self.wait(AFTERMATH)?;
        self.wait_for(|cluster| {
            cluster.check_idle()?;
            cluster.ledger.check_losses()
        })
    }

    /// Hands off without other faults. Nothing may be lost, and no peer may notice.
    fn run_calm(&mut self) -> Result<(), Broken> {
        // New links undo the moves.
        let connections = self.cluster.network.lock().established();
        for connection in connections {
            self.cluster.network.lock().cut(connection);
        }
        self.wait(SECOND)?;
        self.wait_for(Cluster::check_connected)?;
        self.wait(CHECK_INTERVAL)?;

        self.cluster.network.lock().note(format_args!("the calm begins"));
        self.cluster.ledger.is_calm = true;
        let first = self.cluster.ledger.next_item();
        let fault =
            if self.cluster.ledger.has(Defect::LinkMovesInCalm) { Fault::Move } else { Fault::HandOff };
        self.run_traffic(16, &[fault])?;
        self.wait_for(|cluster| {
            cluster.check_idle()?;
            cluster.check_connected()?;
            cluster.ledger.check_drained(first)
        })
    }

    /// Shuts one replica down with items in flight on its shards, and then the others.
    fn run_drains(&mut self) -> Result<(), Broken> {
        self.cluster.network.lock().note(format_args!("the drains begin"));
        self.cluster.ledger.is_calm = false;
        self.cluster.restarts = false;
        let first = self.cluster.ledger.next_item();
        let host = self.draw_host();
        (0..4).try_for_each(|_| self.cluster.send_burst(host))?;
        self.cluster.shut_down(host, AMPLE_GRACE);
        self.cluster.move_link(host);
        self.wait_for(|cluster| {
            cluster.check_idle()?;
            cluster.ledger.check_drained(first)
        })?;
        (0..REPLICAS).for_each(|host| self.cluster.shut_down(HostId(host), AMPLE_GRACE));
        self.wait_for(Cluster::check_idle)
    }

    /// Starts `bursts` bursts of items, and injects some of `faults` between them.
    fn run_traffic(&mut self, bursts: usize, faults: &[Fault]) -> Result<(), Broken> {
        let pace_micros = self.cluster.random.pick(&[2_000, 20_000, 100_000]);
        for _ in 0..bursts {
            let sender = self.draw_host();
            self.cluster.send_burst(sender)?;
            if self.cluster.random.once_in(4) {
                let fault = self.cluster.random.pick(faults);
                self.inject(fault);
            }
            let pause = self.cluster.random.below(pace_micros) as u64 * 1_000;
            self.wait(pause)?;
        }
        Ok(())
    }

    fn inject(&mut self, fault: Fault) {
        let host = self.draw_host();
        let cluster = &mut self.cluster;
        let millis = cluster.random.pick(&[0, 10, 100, 1_200]);
        match fault {
            Fault::Move => cluster.move_link(host),
            Fault::HandOff => cluster.begin_hand_off(host),
            Fault::Reset => cut(&cluster.network, &mut cluster.random),
            Fault::Partition => {
                // A partition lasts until the next one, or until the faults end.
                cluster.network.lock().conditions.blocked.clear();
                partition(&cluster.network, &mut cluster.random, host);
            }
            Fault::Busy => cluster.keep_busy(host, cluster.now() + millis * MILLISECOND),
            Fault::Shutdown => cluster.shut_down(host, Duration::from_millis(millis)),
            Fault::Crash => {
                let silently = cluster.random.once_in(3);
                cluster.crash(host, silently);
            }
        }
    }

    fn draw_host(&mut self) -> HostId {
        HostId(self.cluster.random.pick(&[0, 1, 2]))
    }

    fn wait(&mut self, time: u64) -> Result<(), Broken> {
        self.cluster.run_until(self.cluster.now() + time)
    }

    /// Waits until `check` passes. Fails with its error after [`WAIT_MAX`].
    fn wait_for(&mut self, check: impl Fn(&Cluster) -> Result<(), Broken>) -> Result<(), Broken> {
        let deadline = self.cluster.now() + WAIT_MAX;
        loop {
            self.wait(CHECK_INTERVAL)?;
            let result = check(&self.cluster);
            if result.is_ok() || self.cluster.now() >= deadline {
                return result;
            }
        }
    }
}
