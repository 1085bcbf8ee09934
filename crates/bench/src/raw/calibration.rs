//! Finds the write and read sizes that make raw TCP fastest on this machine.

use super::{Connections, IoSizes, Raw};
use crate::{Contender, Failure, Window};

/// The write sizes to try. Small writes need many system calls; large ones are evicted from the cache before
/// they are read.
const WRITES: [usize; 4] = [64 << 10, 128 << 10, 256 << 10, 1 << 20];

/// The read sizes to try. Each is combined with every write size, because the two ends have different optima.
const READS: [usize; 3] = [64 << 10, 128 << 10, 256 << 10];

/// The fastest `RETESTED_PAIRS` pairs are measured `RETESTS` more times.
const RETESTED_PAIRS: usize = 4;
const RETESTS: usize = 2;

/// The number of windows in one calibration.
#[allow(clippy::cast_possible_truncation, reason = "the count is small")]
pub(crate) const WINDOWS: u32 = (WRITES.len() * READS.len() + RETESTED_PAIRS * RETESTS) as u32;

/// The throughput measured for one pair of write and read sizes.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Trial {
    /// The write and read sizes.
    pub pieces: IoSizes,
    /// The median throughput, in 10⁹ bytes per second.
    pub gigabytes_per_second: f64,
    /// The number of windows in which this pair was measured.
    pub windows: usize,
}

/// Measures every pair of write and read sizes once, then measures the fastest few again. Returns all pairs,
/// the fastest first.
///
/// # Errors
///
/// Fails if a loopback connection fails.
pub(crate) fn calibrate(
    size: usize,
    connections: Connections,
    window: Window,
) -> Result<Vec<Trial>, Failure> {
    let rate = |io_sizes| -> Result<f64, Failure> {
        let raw = Raw::with_io_sizes(io_sizes, connections);
        Ok(raw.throughput(size, window)?.gigabytes_per_second())
    };
    let mut samples = Vec::new();
    for write_bytes in WRITES {
        for read_bytes in READS {
            let io_sizes = IoSizes { write_bytes, read_bytes };
            samples.push((io_sizes, vec![rate(io_sizes)?]));
        }
    }
    samples.sort_by(|(_, one), (_, other)| median(other).total_cmp(&median(one)));
    for _ in 0..RETESTS {
        for (io_sizes, rates) in samples.iter_mut().take(RETESTED_PAIRS) {
            rates.push(rate(*io_sizes)?);
        }
    }
    // Re-rank only the retested pairs. The other pairs have a single sample, which may have been lucky.
    samples[..RETESTED_PAIRS].sort_by(|(_, one), (_, other)| median(other).total_cmp(&median(one)));
    let trial = |(io_sizes, rates): (IoSizes, Vec<f64>)| Trial {
        pieces: io_sizes,
        gigabytes_per_second: median(&rates),
        windows: rates.len(),
    };
    Ok(samples.into_iter().map(trial).collect())
}

fn median(rates: &[f64]) -> f64 {
    let mut sorted = rates.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[sorted.len() / 2]
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Placement;

    #[test]
    fn every_pair_is_measured_and_the_retested_ones_come_first() {
        let window = Window::new(Duration::from_millis(1), Placement::Floating);
        for connections in [Connections::Threads(2), Connections::InTurn(3)] {
            let trials = calibrate(256, connections, window).unwrap();
            let windows: Vec<_> = trials.iter().map(|trial| trial.windows).collect();
            assert_eq!(windows, [[1 + RETESTS; RETESTED_PAIRS].as_slice(), &[1; 8]].concat());
            assert!(trials[0].gigabytes_per_second >= trials[RETESTED_PAIRS - 1].gigabytes_per_second);
        }
    }
}
