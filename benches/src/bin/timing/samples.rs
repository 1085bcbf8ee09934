//! Timing samples in two classes, and Welch's t-test between them.
//!
//! The method is that of "Dude, is my code constant time?" (Reparaz, Balasch and Verbauwhede, 2017).

use std::hint::black_box;
use std::time::Instant;

/// The number of percentiles at which the samples are cropped.
const CROPS: u32 = 100;

/// Where the input differs from the correct value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Class {
    FirstByte,
    LastByte,
}

/// The durations measured for one operation, in nanoseconds.
#[derive(Default, Debug)]
pub(crate) struct Samples(Vec<(Class, f64)>);

impl Samples {
    /// Times one call of `operation`.
    pub(crate) fn measure<T>(&mut self, class: Class, operation: impl FnOnce() -> T) {
        let start = Instant::now();
        black_box(operation());
        self.0.push((class, start.elapsed().as_secs_f64() * 1e9));
    }

    /// Returns the largest |t| over all samples and over the samples below each of several percentiles.
    ///
    /// Interrupts add a long tail that hides small differences. Cropping removes that tail.
    #[expect(clippy::cast_precision_loss, clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    pub(crate) fn largest_t(mut self) -> f64 {
        self.0.sort_by(|a, b| a.1.total_cmp(&b.1));
        let fractions = (1..=CROPS).map(|crop| 1.0 - 0.5_f64.powf(10.0 * f64::from(crop) / f64::from(CROPS)));
        let counts = fractions.chain([1.0]).map(|fraction| (fraction * self.0.len() as f64) as usize);
        // `max` ignores the NaN that a crop with too few samples or without variance gives.
        counts.map(|count| welch(&self.0[..count]).abs()).fold(0.0, f64::max)
    }
}

fn welch(samples: &[(Class, f64)]) -> f64 {
    let [(mean_a, error_a), (mean_b, error_b)] = [Class::FirstByte, Class::LastByte].map(|class| {
        let values = || samples.iter().filter(move |sample| sample.0 == class).map(|sample| sample.1);
        let count: f64 = values().map(|_| 1.0).sum();
        let mean = values().sum::<f64>() / count;
        let variance = values().map(|value| (value - mean).powi(2)).sum::<f64>() / (count - 1.0);
        (mean, variance / count)
    });
    (mean_a - mean_b) / (error_a + error_b).sqrt()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn t_matches_a_value_computed_by_hand() {
        let first = [1.0, 2.0, 3.0].map(|value| (Class::FirstByte, value));
        let last = [2.0, 4.0, 6.0].map(|value| (Class::LastByte, value));
        assert!((welch(&[first, last].concat()) + 2.0 / (5.0_f64 / 3.0).sqrt()).abs() < 1e-12);
    }

    #[test]
    fn a_small_difference_is_found_under_a_long_tail() {
        let largest_t = |difference: f64| {
            let pairs = (0..10_000).flat_map(|index| {
                let time = if index % 100 == 0 { 1e6 } else { f64::from(100 + index % 7) };
                [(Class::FirstByte, time), (Class::LastByte, time + difference)]
            });
            Samples(pairs.collect()).largest_t()
        };
        assert!(largest_t(0.0) < 4.5);
        assert!(largest_t(1.0) > 10.0);
    }
}
