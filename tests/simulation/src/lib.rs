//! Whole clusters on a virtual network and clock: the production code, with nothing real below it.
//!
//! One seed is one run. It decides the shape of the cluster, the order in which shards are polled,
//! what the network does to every byte, what fails and when, and what an attacker tries. The same
//! seed gives the same run, to the last byte. `docs/testing.md` says what is checked.
#![allow(clippy::missing_panics_doc, clippy::unwrap_used, reason = "a run that panics has failed")]

mod attacker;
mod checks;
mod cluster;
mod defects;
mod driver;
mod faults;
mod hand_over;
mod hash;
mod intruder;
mod keys;
mod ledger;
mod migration;
mod network;
mod on_the_way;
mod plan;
mod process;
mod reasons;
mod rivals;
mod rotation;
mod rules;
mod senders;
mod telling;
mod trace;
mod traffic;

use std::mem::ManuallyDrop;
use std::panic::{AssertUnwindSafe, catch_unwind};

use self::cluster::Cluster;
pub use self::defects::Defect;
use self::network::Network;
pub use self::rules::Rule;
pub use self::trace::Coverage;
use self::trace::Trace;

/// A run that kept all rules.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// A hash of everything that happened, in order.
    pub hash: u64,
    /// How often what the run is meant to meet was met.
    pub coverage: Coverage,
    /// How long it took, in nanoseconds of virtual time.
    pub nanos: u64,
}

/// A run that broke a rule.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The seed that repeats it.
    pub seed: u64,
    /// Which rule; `None` where the code under test panicked.
    pub rule: Option<Rule>,
    /// The same in words, and how.
    pub broken: String,
    /// The end of the log.
    pub tail: Vec<String>,
}

/// What is chosen for a run besides its seed.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Choice {
    /// Prints the log as it is written.
    pub aloud: bool,
    /// What is broken on purpose.
    pub defect: Option<Defect>,
}

/// Runs one seed.
///
/// # Errors
///
/// [`Failure`], also where something panicked.
pub fn run(seed: u64, choice: Choice) -> Result<Report, Box<Failure>> {
    let network = Network::new(seed, Trace::new(choice.aloud));
    network.lock().defect = choice.defect;
    let result = catch_unwind(AssertUnwindSafe(|| {
        // What was torn down where a rule is broken could hide what was wrong, or break another one.
        let mut cluster = ManuallyDrop::new(Cluster::new(&network, seed));
        cluster.run()?;
        drop(ManuallyDrop::into_inner(cluster));
        Ok(())
    }));
    let state = network.lock();
    let broken = match result {
        Ok(Ok(())) => {
            let (hash, coverage) = (state.trace.hash(), state.trace.coverage().clone());
            return Ok(Report { hash, coverage, nanos: state.now() });
        }
        Ok(Err(broken)) => broken,
        Err(panic) => match panic.downcast_ref::<String>() {
            Some(text) if Rule::named_in(text).is_some() => text.clone(),
            Some(text) => format!("panic: {text}"),
            None => format!("panic: {:?}", panic.downcast_ref::<&str>()),
        },
    };
    let rule = Rule::named_in(&broken);
    Err(Box::new(Failure { seed, rule, broken, tail: state.trace.tail() }))
}
