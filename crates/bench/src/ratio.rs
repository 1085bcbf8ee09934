//! Compares a result with a baseline over several rounds.

/// A measured value relative to a baseline, summarized over rounds in which both were measured.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Ratio {
    /// The measured value in the round with the median ratio.
    pub figure: f64,
    /// The baseline's value in that round.
    pub base: f64,
    /// The median of the per-round ratios of value to baseline.
    pub median: f64,
    /// The lowest per-round ratio.
    pub lowest: f64,
    /// The highest per-round ratio.
    pub highest: f64,
}

impl Ratio {
    /// Pairs `figures` with `bases` by round. Every field is NaN if there are no rounds.
    pub fn of(figures: &[f64], bases: &[f64]) -> Self {
        let mut rounds: Vec<_> = figures.iter().copied().zip(bases.iter().copied()).collect();
        let ratio = |(figure, base): (f64, f64)| figure / base;
        rounds.sort_by(|&a, &b| ratio(a).total_cmp(&ratio(b)));
        let nothing = (f64::NAN, f64::NAN);
        let (figure, base) = rounds.get(rounds.len() / 2).copied().unwrap_or(nothing);
        Self {
            figure,
            base,
            median: figure / base,
            lowest: ratio(rounds.first().copied().unwrap_or(nothing)),
            highest: ratio(rounds.last().copied().unwrap_or(nothing)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_is_taken_over_per_round_ratios() {
        let ratio = Ratio::of(&[10.0, 1.0, 6.0], &[10.0, 4.0, 2.0]);
        let expected = Ratio { figure: 10.0, base: 10.0, median: 1.0, lowest: 0.25, highest: 3.0 };
        assert_eq!(ratio, expected);
        assert!(Ratio::of(&[], &[]).median.is_nan());
    }
}
