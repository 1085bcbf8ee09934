//! Compares each contender with its *base*, which is usually the fastest rustls of its workload and kind of
//! runtime.

use std::{iter, ptr};

use replink_benches::Spread;

use crate::job::{Contender, Job, Outcome, Provider, Workload};
use crate::results::Series;
use crate::scaling::Layout;

/// Returns whether `series` can be the base of ratios. The untuned tokio-rustls can only if the tuned one was
/// not measured.
fn is_base(series: &Series, all: &[Series]) -> bool {
    match series.job.contender {
        contender if series.job.tuning.is_plaintext => contender.has_raw_frames(),
        _ if matches!(series.job.workload, Workload::SharedLane { .. }) => series.job.tasks == 0,
        _ if matches!(series.job.workload, Workload::TwoShards(_)) => series.job.layout == Layout::Separate,
        // A handshake without ML-KEM does less work.
        _ if lacks_ml_kem(series.job) && all.iter().any(|other| is_tls_with_ml_kem(other.job)) => false,
        Contender::Rustls => all.iter().all(|other| other.job.contender != Contender::RustlsTuned),
        contender => contender.is_rustls(),
    }
}

fn lacks_ml_kem(job: Job) -> bool {
    job.workload == Workload::Handshake && (job.provider == Provider::Ring || job.tuning.x25519_only)
}

fn is_tls_with_ml_kem(job: Job) -> bool {
    job.workload == Workload::Handshake && job.contender.is_rustls() && !lacks_ml_kem(job)
}

pub(crate) fn describe_base(all: &[Series]) -> String {
    let is_tls_base = |series: &&Series| series.job.contender.is_rustls() && is_base(series, all);
    let bases: Vec<_> = all.iter().filter(is_tls_base).map(|series| series.job).collect();
    let tuned = if bases.iter().any(|job| job.contender == Contender::Rustls) { "" } else { "tuned " };
    let uses = |provider| bases.iter().any(|job| job.provider == provider);
    let provider = match (uses(Provider::AwsLc), uses(Provider::Ring)) {
        (true, true) => " with the faster of aws-lc and ring",
        (true, false) => " with aws-lc",
        (false, true) => " with ring",
        (false, false) => "",
    };
    format!("{tuned}rustls{provider}")
}

/// Returns the ratio of `contender`'s rate on `workload`, if both it and a base were measured.
pub(crate) fn of_rate(contender: Contender, workload: Workload, all: &[Series]) -> Option<Spread> {
    let series =
        all.iter().find(|series| series.job.workload == workload && series.job.contender == contender)?;
    of(series, all, |outcome| outcome.rate)
}

/// Compares `series` with the base that has the highest median merit. Returns `None` for that base itself,
/// and if no base was measured.
pub(crate) fn of(series: &Series, all: &[Series], figure: fn(&Outcome) -> f64) -> Option<Spread> {
    let merit = |series: &Series| series.median(series.job.workload.merit());
    let bases = all.iter().filter(|other| other.job.is_compared_with(&series.job) && is_base(other, all));
    let base = bases.max_by(|a, b| merit(a).total_cmp(&merit(b)))?;
    (!ptr::eq(base, series)).then(|| between(series, base, figure))
}

/// Divides the `figure` of `series` by that of `base`.
///
/// Each ratio pairs two windows of one round. The ratio of two medians could pair a fast spell of the machine
/// with a slow one.
pub(crate) fn between(series: &Series, base: &Series, figure: fn(&Outcome) -> f64) -> Spread {
    Spread::of(iter::zip(&series.outcomes, &base.outcomes).map(|(own, base)| figure(own) / figure(base)))
}
