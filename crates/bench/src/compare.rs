//! The comparison that `replink bench` prints: an unsealed and a sealed link against raw TCP.

use std::time::Duration;

use crate::raw::CALIBRATION_WINDOWS;
use crate::{
    Connections, Contender, Failure, Flow, Handshakes, Placement, Ratio, Raw, ReplicaLink, RoundTrips, Window,
};

/// The number of rounds per measurement. Each round runs raw TCP, the unsealed link and the sealed link.
pub const ROUNDS: usize = 5;

/// The names of all results, in output order: first the unsealed link's, then the sealed link's.
pub const MEASURES: [&str; 14] = [
    "throughput_256B",
    "throughput_4KiB",
    "throughput_64KiB",
    "throughput_1MiB",
    "roundtrip_p50",
    "roundtrip_p99",
    "handshakes",
    "throughput_256B_sealed",
    "throughput_4KiB_sealed",
    "throughput_64KiB_sealed",
    "throughput_1MiB_sealed",
    "roundtrip_p50_sealed",
    "roundtrip_p99_sealed",
    "handshakes_sealed",
];

/// The index in [`MEASURES`] of the sealed link's first result.
const SEALED: usize = MEASURES.len() / 2;

const SIZES: [usize; 4] = [256, 4 << 10, 64 << 10, 1 << 20];

/// The number of workloads: throughput for each frame size, round trips and handshakes.
const KINDS: u32 = 6;
#[allow(clippy::cast_possible_truncation, reason = "ROUNDS is small")]
const WINDOWS: u32 = 3 * KINDS * ROUNDS as u32 + TRIAL_WINDOWS;

/// A calibration window for raw TCP is this many times shorter than a normal window.
const TRIAL_DIVISOR: u32 = 4;
/// The duration of calibration for all four frame sizes, in normal windows.
const TRIAL_WINDOWS: u32 = 4 * CALIBRATION_WINDOWS / TRIAL_DIVISOR;

/// A shorter window would mostly measure thread startup.
const WINDOW_MIN: Duration = Duration::from_millis(20);

/// The timing of a [`compare`] run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Plan {
    /// The window used for each individual measurement.
    pub window: Window,
}

/// One result for a link, compared with raw TCP.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Comparison {
    /// One of [`MEASURES`].
    pub name: &'static str,
    /// The unit of both the link's value and raw TCP's.
    pub unit: &'static str,
    /// The link's value relative to raw TCP's.
    pub ratio: Ratio,
    /// The sealed link's value relative to the unsealed link's. `None` in results for the unsealed link.
    pub to_unsealed: Option<Ratio>,
    /// CPU seconds per 10⁹ bytes for both ends together, relative to raw TCP. Set only in throughput
    /// results.
    pub cpu_seconds_per_gigabyte: Option<Ratio>,
}

impl Plan {
    /// Chooses the window length so that the whole run takes about `total`. Windows last at least 20 ms, so a
    /// `total` below 2.6 seconds has no effect.
    pub fn within(total: Duration, placement: Placement) -> Self {
        let whole = total / WINDOWS;
        Self { window: Window::new((whole * 5 / 6).max(WINDOW_MIN), placement) }
    }

    /// Returns a generous time limit for the run, after which the caller may assume that it hangs.
    pub fn deadline(&self) -> Duration {
        4 * WINDOWS * self.window.whole() + Duration::from_secs(60)
    }
}

/// The results of the three contenders in one round.
struct Round<T> {
    raw: T,
    unsealed: T,
    sealed: T,
}

/// Measures `link`, both unsealed and sealed, against raw TCP. Returns one result per entry of [`MEASURES`].
///
/// Calls `on_start` with the name of each step before it runs. The sealed link uses forward secrecy, which is
/// the default for sealed links ([S-5](replink_transport::protocol#s-5)); the unsealed link does not.
///
/// # Errors
///
/// Fails if the link's driver is unavailable or a measurement fails.
pub fn compare(
    link: &ReplicaLink,
    plan: Plan,
    mut on_start: impl FnMut(&str),
) -> Result<Vec<Comparison>, Failure> {
    link.check()?;
    let window = plan.window;
    on_start("calibrating raw TCP");
    let trial = Window::new(window.length / TRIAL_DIVISOR, window.placement);
    let raw = Raw::calibrated(&SIZES, Connections::Threads(link.shards), trial)?;
    let mut found = Vec::new();
    for (name, size) in SIZES.iter().enumerate() {
        on_start(MEASURES[name]);
        let flows = rounds(&raw, link, |contender| contender.throughput(*size, window))?;
        let cpu_times = comparisons(name, "s/GB", &flows, Flow::cpu_seconds_per_gigabyte);
        let rates = comparisons(name, "GB/s", &flows, Flow::gigabytes_per_second);
        found.extend(rates.into_iter().zip(cpu_times).map(|((name, rate), (_, cpu_time))| {
            (name, Comparison { cpu_seconds_per_gigabyte: Some(cpu_time.ratio), ..rate })
        }));
    }
    let raw = Raw::uncalibrated(!link.busy_poll.is_zero());
    on_start("round trips");
    let trips = rounds(&raw, link, |contender| contender.round_trip(256, window))?;
    for (name, share) in (SIZES.len()..).zip([0.5, 0.99]) {
        found.extend(comparisons(name, "us", &trips, |trips: &RoundTrips| trips.quantile(share)));
    }
    on_start("handshakes");
    let handshakes = rounds(&raw, link, |contender| contender.handshakes(window))?;
    let per_second = |handshakes: &Handshakes| handshakes.per_second;
    found.extend(comparisons(SEALED - 1, "/s", &handshakes, per_second));
    found.sort_by_key(|(name, _)| *name);
    Ok(found.into_iter().map(|(_, comparison)| comparison).collect())
}

/// Runs [`ROUNDS`] rounds. Each measures raw TCP, then the unsealed link, then the sealed link.
fn rounds<T>(
    raw: &Raw,
    link: &ReplicaLink,
    measure: impl Fn(&dyn Contender) -> Result<T, Failure>,
) -> Result<Vec<Round<T>>, Failure> {
    let of = |sealed| ReplicaLink { sealed, forward_secrecy: sealed, ..*link };
    let (unsealed, sealed) = (of(false), of(true));
    let round =
        |_| Ok(Round { raw: measure(raw)?, unsealed: measure(&unsealed)?, sealed: measure(&sealed)? });
    (0..ROUNDS).map(round).collect()
}

/// Returns the unsealed and the sealed link's result, each with its index in [`MEASURES`]. `name` is the
/// unsealed result's index.
fn comparisons<T>(
    name: usize,
    unit: &'static str,
    rounds: &[Round<T>],
    figure: impl Fn(&T) -> f64,
) -> [(usize, Comparison); 2] {
    let of = |which: fn(&Round<T>) -> &T| -> Vec<f64> {
        rounds.iter().map(|round| figure(which(round))).collect()
    };
    let (raw, unsealed, sealed) =
        (of(|round| &round.raw), of(|round| &round.unsealed), of(|round| &round.sealed));
    let comparison = |name: usize, link: &[f64], to_unsealed| {
        let ratio = Ratio::of(link, &raw);
        let comparison =
            Comparison { name: MEASURES[name], unit, ratio, to_unsealed, cpu_seconds_per_gigabyte: None };
        (name, comparison)
    };
    [
        comparison(name, &unsealed, None),
        comparison(SEALED + name, &sealed, Some(Ratio::of(&sealed, &unsealed))),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_respects_the_minimum_window_and_its_deadline_exceeds_the_total() {
        for seconds in [0, 1, 20, 600] {
            let plan = Plan::within(Duration::from_secs(seconds), Placement::Floating);
            assert!(plan.window.length >= WINDOW_MIN);
            assert!(plan.deadline() > Duration::from_secs(seconds));
        }
    }

    #[test]
    fn windows_grow_with_the_total_and_fill_it() {
        let window = |seconds| Plan::within(Duration::from_secs(seconds), Placement::Floating).window;
        assert_eq!([2, 3, 20, 120].map(|seconds| window(seconds).length.as_millis()), [20, 22, 151, 909]);
        for seconds in [3, 20, 120] {
            let planned = WINDOWS * window(seconds).whole();
            assert!(planned.abs_diff(Duration::from_secs(seconds)) < Duration::from_millis(1), "{planned:?}");
        }
    }

    #[test]
    #[allow(clippy::float_cmp, reason = "halves and quarters are exact")]
    fn both_links_are_compared_with_raw_tcp_from_the_same_round() {
        let round = |(raw, unsealed, sealed)| Round { raw, unsealed, sealed };
        let found: Vec<_> = [(8.0, 4.0, 2.0), (4.0, 4.0, 3.0), (2.0, 4.0, 4.0)].map(round).into();
        let [(plain_name, plain), (sealed_name, sealed)] = comparisons(1, "GB/s", &found, |figure| *figure);
        assert_eq!((plain.name, sealed.name), ("throughput_4KiB", "throughput_4KiB_sealed"));
        assert_eq!([MEASURES[plain_name], MEASURES[sealed_name]], [plain.name, sealed.name]);
        assert_eq!([plain.ratio.median, sealed.ratio.median], [1.0, 0.75]);
        assert_eq!((plain.to_unsealed, sealed.to_unsealed.unwrap().median), (None, 0.75));
    }

    #[test]
    fn every_measure_has_a_sealed_counterpart() {
        for (plain, sealed) in MEASURES.iter().zip(&MEASURES[SEALED..]) {
            assert_eq!(format!("{plain}_sealed"), *sealed);
        }
    }
}
