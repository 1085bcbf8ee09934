//! The [`Contender`] trait and the results that it returns.

use std::time::Duration;

use crate::{Counted, Failure, Window};

/// A transport under measurement.
///
/// Each call opens new connections, so an unusually fast or slow connection affects only one window.
pub trait Contender {
    /// Returns the name shown in result tables.
    fn name(&self) -> String;

    /// Sends frames of `size` bytes, including the header, in one direction as fast as possible.
    ///
    /// # Errors
    ///
    /// Fails if the transport cannot be set up, or breaks during the window.
    fn throughput(&self, size: usize, window: Window) -> Result<Flow, Failure>;

    /// Times round trips of `size`-byte frames, one at a time.
    ///
    /// # Errors
    ///
    /// Fails if the transport cannot be set up, or breaks during the window.
    fn round_trip(&self, size: usize, window: Window) -> Result<RoundTrips, Failure>;

    /// Opens connections one at a time, and counts those that become ready to carry frames.
    ///
    /// # Errors
    ///
    /// Fails if a connection attempt fails, or the transport has no handshake.
    fn handshakes(&self, window: Window) -> Result<Handshakes, Failure>;
}

/// The result of a throughput measurement.
#[derive(Clone, Copy, PartialEq, Default, Debug)]
pub struct Flow {
    /// Bytes of complete frames received per second.
    pub bytes_per_second: f64,
    /// CPU seconds used by both ends together, per second of wall time.
    pub cpu_per_second: f64,
    /// System calls per frame, if the contender counts them.
    pub calls: Option<Calls>,
}

/// System calls per frame.
#[derive(Clone, Copy, PartialEq, Default, Debug)]
pub struct Calls {
    /// Reads that returned data.
    pub reads: f64,
    /// Writes that accepted data.
    pub writes: f64,
}

impl Flow {
    /// Sums the results of parallel connections: bytes from `receivers` only, and CPU time from all threads.
    pub(crate) fn of<'a>(senders: &[Counted], receivers: impl IntoIterator<Item = &'a Counted>) -> Self {
        let mut flow = Self::default();
        for counted in receivers {
            flow.bytes_per_second += counted.bytes_per_second();
            flow.cpu_per_second += counted.cpu_per_second();
        }
        flow.cpu_per_second += senders.iter().map(Counted::cpu_per_second).sum::<f64>();
        flow
    }

    /// Returns the throughput in units of 10⁹ bytes per second.
    pub fn gigabytes_per_second(&self) -> f64 {
        self.bytes_per_second / 1e9
    }

    /// Returns the CPU seconds that both ends together used per 10⁹ bytes.
    pub fn cpu_seconds_per_gigabyte(&self) -> f64 {
        self.cpu_per_second / self.gigabytes_per_second()
    }
}

/// The result of a latency measurement: the duration of each round trip.
#[derive(Clone, Default, Debug)]
pub struct RoundTrips {
    /// In nanoseconds, in ascending order.
    sorted: Vec<u64>,
}

impl RoundTrips {
    /// Collects the measured durations, which may be in any order.
    pub fn new(times: Vec<Duration>) -> Self {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let mut sorted: Vec<_> = times.into_iter().map(nanos).collect();
        sorted.sort_unstable();
        Self { sorted }
    }

    /// Returns the number of round trips.
    pub fn count(&self) -> usize {
        self.sorted.len()
    }

    /// Returns the `share` quantile in microseconds (0.5 is the median), or NaN if there are no samples.
    #[allow(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "an approximate index and time are sufficient"
    )]
    pub fn quantile(&self, share: f64) -> f64 {
        let index = (self.sorted.len() as f64 * share) as usize;
        self.sorted.get(index).or(self.sorted.last()).map_or(f64::NAN, |&nanos| nanos as f64 / 1e3)
    }
}

/// The result of a handshake measurement.
#[derive(Clone, Copy, PartialEq, Default, Debug)]
pub struct Handshakes {
    /// Handshakes completed per second.
    pub per_second: f64,
    /// The dialer's CPU time per handshake in microseconds, including connect and close.
    pub dialer_cpu_us: f64,
    /// The acceptor's CPU time per handshake in microseconds, including accept and close.
    pub acceptor_cpu_us: f64,
}

impl Handshakes {
    /// Computes the result from the dialer's handshake count and both ends' CPU time.
    pub(crate) fn of(dialer: &Counted, acceptor: &Counted) -> Self {
        let per_second = dialer.frames_per_second();
        Self {
            per_second,
            dialer_cpu_us: dialer.cpu_per_second() / per_second * 1e6,
            acceptor_cpu_us: acceptor.cpu_per_second() / per_second * 1e6,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_use_the_sorted_times() {
        let times = (1..=100).rev().map(Duration::from_micros).collect();
        let trips = RoundTrips::new(times);
        let found = [0.0, 0.5, 0.99, 1.0].map(|share| format!("{:.0}", trips.quantile(share)));
        assert_eq!(found, ["1", "51", "100", "100"]);
        assert!(RoundTrips::default().quantile(0.5).is_nan());
    }
}
