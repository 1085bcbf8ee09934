//! Finds the write and read sizes that make raw TCP fastest on this machine.

use super::{Connections, Pieces, Raw};
use crate::{Contender, Failure, Window};

/// The write sizes to try. Small writes need many system calls; large ones are evicted from the cache before
/// they are read.
const WRITES: [usize; 4] = [64 << 10, 128 << 10, 256 << 10, 1 << 20];

/// The read sizes to try. Each is combined with every write size, because the two ends have different optima.
const READS: [usize; 3] = [64 << 10, 128 << 10, 256 << 10];

/// The fastest `FINALISTS` pairs are measured `FINALS` more times.
const FINALISTS: usize = 4;
const FINALS: usize = 2;

/// The number of windows in one calibration.
#[allow(clippy::cast_possible_truncation, reason = "the count is small")]
pub(crate) const WINDOWS: u32 = (WRITES.len() * READS.len() + FINALISTS * FINALS) as u32;

/// The throughput measured for one pair of write and read sizes.
#[derive(Clone, PartialEq, Debug)]
pub struct Trial {
    /// The write and read sizes.
    pub pieces: Pieces,
    /// The median throughput, in 10⁹ bytes per second.
    pub gigabytes_per_second: f64,
    /// The number of windows in which this pair was measured.
    pub windows: usize,
}

/// Measures every pair of write and read sizes once, then measures the fastest few again. Returns all pairs,
/// with the winner first.
///
/// # Errors
///
/// Fails if a loopback connection fails.
pub fn calibrate(size: usize, connections: Connections, window: Window) -> Result<Vec<Trial>, Failure> {
    let rate = |pieces| -> Result<f64, Failure> {
        let raw = Raw::with_pieces(pieces, connections);
        Ok(raw.throughput(size, window)?.gigabytes_per_second())
    };
    let mut tried = Vec::new();
    for write_bytes in WRITES {
        for read_bytes in READS {
            let pieces = Pieces { write_bytes, read_bytes };
            tried.push((pieces, vec![rate(pieces)?]));
        }
    }
    tried.sort_by(|(_, one), (_, other)| median(other).total_cmp(&median(one)));
    for _ in 0..FINALS {
        for (pieces, rates) in tried.iter_mut().take(FINALISTS) {
            rates.push(rate(*pieces)?);
        }
    }
    // Re-rank only the finalists. The other pairs have a single sample, which may have been lucky.
    tried[..FINALISTS].sort_by(|(_, one), (_, other)| median(other).total_cmp(&median(one)));
    let trial = |(pieces, rates): (Pieces, Vec<f64>)| Trial {
        pieces,
        gigabytes_per_second: median(&rates),
        windows: rates.len(),
    };
    Ok(tried.into_iter().map(trial).collect())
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
    fn every_pair_is_tried_and_the_finalists_come_first() {
        let window = Window::new(Duration::from_millis(1), Placement::Floating);
        for connections in [Connections::Threads(2), Connections::InTurn(3)] {
            let trials = calibrate(256, connections, window).unwrap();
            let windows: Vec<_> = trials.iter().map(|trial| trial.windows).collect();
            assert_eq!(windows, [[1 + FINALS; FINALISTS].as_slice(), &[1; 8]].concat());
            assert!(trials[0].gigabytes_per_second >= trials[FINALISTS - 1].gigabytes_per_second);
        }
    }
}
