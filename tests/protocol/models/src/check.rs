//! Runs the model checker and reports which claims are violated.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::hash::Hash;
use std::num::NonZero;
use std::thread::available_parallelism;

use stateright::{Checker, Expectation, HasDiscoveries, Model};

/// Explores every state of `model` and returns the claims that have a counterexample.
///
/// # Panics
///
/// Panics if a `sometimes` property is unreachable, because the claims would then hold vacuously.
#[expect(clippy::print_stdout, reason = "the state count and findings are the test's output")]
pub fn broken<M>(name: &str, model: M) -> BTreeSet<&'static str>
where
    M: Model<State: Debug + Hash + Clone + PartialEq + Send + Sync, Action: Debug + Clone + PartialEq>
        + Send
        + Sync
        + 'static,
{
    let threads = available_parallelism().map_or(1, NonZero::get);
    let checked = model.checker().threads(threads).spawn_bfs().join();
    println!("{name}: {} states", checked.unique_state_count());
    let mut broken = BTreeSet::new();
    for property in checked.model().properties() {
        let found = checked.discovery(property.name);
        if property.expectation == Expectation::Sometimes {
            assert!(found.is_some(), "{name}: unreachable: {}", property.name);
        } else if found.is_some() {
            println!("  violated: {}", property.name);
            broken.insert(property.name);
        }
    }
    broken
}

/// Explores `model` until it finds a counterexample to `claim`, and prints it.
///
/// # Panics
///
/// Panics if there is none.
#[expect(clippy::print_stdout, reason = "the counterexample is the test's output")]
pub fn assert_broken<M>(name: &str, model: M, claim: &'static str)
where
    M: Model<State: Debug + Hash + Clone + PartialEq + Send + Sync, Action: Debug + Clone + PartialEq>
        + Send
        + Sync
        + 'static,
{
    let until = HasDiscoveries::AllOf(BTreeSet::from([claim]));
    let checked = model.checker().finish_when(until).spawn_bfs().join();
    let Some(path) = checked.discovery(claim) else {
        panic!("{name}: expected a counterexample to: {claim}")
    };
    println!("{name}: violated: {claim}");
    path.into_actions().iter().for_each(|action| println!("    {action:?}"));
}
