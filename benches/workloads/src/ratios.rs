//! Compares each contender with rustls, round by round.

use std::iter;

use replink_benches::Spread;

use crate::contenders::TLS_PROVIDER;
use crate::job::{Contender, Outcome};
use crate::rounds::Series;

/// Returns the base of the single-threaded contenders outside compio: the tuned tokio-rustls, or the untuned one if only that was
/// measured.
pub(crate) fn base(all: &[Series]) -> Option<Contender> {
    let was_measured = |contender: &Contender| all.iter().any(|series| series.job.contender == *contender);
    [Contender::RustlsTuned, Contender::Rustls].into_iter().find(was_measured)
}

pub(crate) fn describe_base(all: &[Series]) -> String {
    let tuned = if base(all) == Some(Contender::Rustls) { "" } else { "tuned " };
    format!("{tuned}rustls with {TLS_PROVIDER}")
}

/// Returns the per-round ratios of `series` to rustls on the same kind of runtime. Returns `None` for a base
/// itself, and if the base was not measured.
pub(crate) fn of(series: &Series, all: &[Series], figure: fn(&Outcome) -> f64) -> Option<Spread> {
    let contender = series.job.contender;
    let base = match contender {
        _ if series.job.is_compared_on_compio() => Contender::CompioTls,
        _ if contender.is_multi_thread() => Contender::RustlsThreads,
        _ => base(all)?,
    };
    if base == contender {
        return None;
    }
    let is_base = |s: &&Series| s.job.contender == base && s.job.workload == series.job.workload;
    let rounds = iter::zip(&series.outcomes, &all.iter().find(is_base)?.outcomes);
    Some(Spread::of(rounds.map(|(own, base)| figure(own) / figure(base))))
}
