//! Selects the contenders for each comparison, and the baseline for each contender.

use std::cell::RefCell;
use std::time::Duration;

use replink_bench::{Connections, Contender, Driver, Failure, Raw, ReplicaLink, Window};
use replink_transport::config;

use super::peers;
use super::report::{Kind, progress};
use super::rounds::Plan;

/// The `busy_poll` setting. It must exceed the time needed to wake the other end, or the two ends keep
/// falling asleep in turn.
const BUSY_POLL: Duration = Duration::from_millis(1);

/// A calibration window for raw TCP is this many times shorter than a normal window.
const TRIAL_DIVISOR: u32 = 5;

pub(crate) const POLL: Driver = Driver::Node(config::DriverChoice::Poll);
pub(crate) const IO_URING: Driver = Driver::Node(config::DriverChoice::IoUring);

/// A contender together with its kind and baseline.
pub(crate) struct Entrant {
    pub(crate) contender: Box<dyn Contender>,
    pub(crate) kind: Kind,
    /// The name of the baseline contender.
    base: String,
}

impl Entrant {
    /// Returns the name for tables. A link's own name lists only its settings, so this prefixes "replink".
    pub(crate) fn name(&self) -> String {
        let name = self.contender.name();
        if self.kind == Kind::Link { format!("replink {name}") } else { name }
    }

    /// Replaces the baseline.
    pub(crate) fn with_baseline(self, base: &dyn Contender) -> Self {
        Self { base: base.name(), ..self }
    }

    /// Returns the index of the baseline in `entrants`, or 0 if it is not there.
    pub(crate) fn base_in(&self, entrants: &[&Self]) -> usize {
        entrants.iter().position(|other| other.contender.name() == self.base).unwrap_or(0)
    }
}

/// The contenders available on this machine.
pub(crate) struct Lineup {
    /// The link drivers that work here.
    pub(crate) drivers: Vec<Driver>,
    /// One message for each unavailable contender, with the reason.
    pub(crate) missing: Vec<String>,
    trial: Window,
    /// Cached raw TCP calibrations, by connections and frame size.
    calibrated: RefCell<Vec<(Connections, usize, Raw)>>,
}

impl Lineup {
    pub(crate) fn new(plan: Plan) -> Self {
        let (mut drivers, mut missing) = (Vec::new(), Vec::new());
        for driver in [Driver::Blocking, POLL, IO_URING] {
            match ReplicaLink::new(driver, false).check() {
                Ok(()) => drivers.push(driver),
                Err(failure) => missing.push(format!("driver {driver}: {failure}")),
            }
        }
        if let Err(failure) = peers::check_completions() {
            missing.push(format!("the plain loop on io_uring: {failure}"));
        }
        let trial = Window::new(plan.window.length / TRIAL_DIVISOR, plan.window.placement);
        Self { drivers, missing, trial, calibrated: RefCell::default() }
    }

    /// Returns raw TCP tuned for frames of `size` bytes, calibrating it on first use.
    pub(crate) fn raw(&self, size: usize, connections: Connections) -> Result<Raw, Failure> {
        let known =
            self.calibrated.borrow().iter().find(|one| (one.0, one.1) == (connections, size)).cloned();
        if let Some((_, _, raw)) = known {
            return Ok(raw);
        }
        let raw = Raw::at_its_best(&[size], connections, self.trial)?;
        let pieces = raw.pieces(size);
        progress(format_args!("  calibrated {}, frames of {size} bytes: {pieces}", raw.name()));
        self.calibrated.borrow_mut().push((connections, size, raw.clone()));
        Ok(raw)
    }

    /// Describes the write and read sizes that each calibration chose.
    pub(crate) fn calibration_results(&self) -> Vec<String> {
        let name = |(_, size, raw): &(Connections, usize, Raw)| {
            format!("{}, frames of {size} bytes: {}", raw.name(), raw.pieces(*size))
        };
        self.calibrated.borrow().iter().map(name).collect()
    }

    /// Returns `base`, unsealed and sealed links, and the third-party transports.
    pub(crate) fn all(&self, base: &Raw) -> Result<Vec<Entrant>, Failure> {
        let mut all = vec![raw(base)];
        all.extend(self.links(&[false, true]).into_iter().map(|one| link(one, base)));
        all.extend(peers::all()?.into_iter().map(|one| peer(one, base)));
        Ok(all)
    }

    /// Returns `base`, which should have two connections, and nodes with two shards.
    pub(crate) fn two_shards(&self, base: &Raw) -> Vec<Entrant> {
        let mut all = vec![raw(base)];
        all.extend(self.nodes().map(|one| link(ReplicaLink { shards: 2, ..one }, base)));
        all
    }

    /// Returns spinning raw TCP and busy-polling nodes.
    pub(crate) fn busy(&self) -> Vec<Entrant> {
        let spinning = Raw::untried(true);
        let mut all = vec![raw(&spinning)];
        all.extend(self.nodes().map(|one| link(ReplicaLink { busy_poll: BUSY_POLL, ..one }, &spinning)));
        all
    }

    /// Returns raw TCP and every contender that has a handshake. Sealed links use forward secrecy, as they do
    /// by default.
    pub(crate) fn with_handshakes(&self) -> Result<Vec<Entrant>, Failure> {
        let base = Raw::untried(false);
        let mut all = vec![raw(&base)];
        for sealed in [false, true] {
            let links = self.links(&[sealed]).into_iter();
            all.extend(links.map(|one| link(ReplicaLink { forward_secrecy: sealed, ..one }, &base)));
        }
        all.extend(peers::with_handshakes()?.into_iter().map(|one| peer(one, &base)));
        Ok(all)
    }

    /// Returns a one-shard link for each combination of driver and value in `sealed`.
    pub(crate) fn links(&self, sealed: &[bool]) -> Vec<ReplicaLink> {
        let of_driver = |&driver| sealed.iter().map(move |&sealed| ReplicaLink::new(driver, sealed));
        self.drivers.iter().flat_map(of_driver).collect()
    }

    /// Returns an unsealed one-shard link for each driver except the blocking one.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = ReplicaLink> {
        self.links(&[false]).into_iter().filter(|one| one.driver != Driver::Blocking)
    }
}

pub(crate) fn raw(raw: &Raw) -> Entrant {
    Entrant { contender: Box::new(raw.clone()), kind: Kind::Raw, base: raw.name() }
}

pub(crate) fn link(link: ReplicaLink, base: &dyn Contender) -> Entrant {
    Entrant { contender: Box::new(link), kind: Kind::Link, base: base.name() }
}

pub(crate) fn peer(contender: Box<dyn Contender>, base: &dyn Contender) -> Entrant {
    Entrant { contender, kind: Kind::Peer, base: base.name() }
}
