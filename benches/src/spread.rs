//! The summary of a figure over several rounds.

/// The median and the range of some values.
#[derive(Clone, Copy, Debug)]
pub struct Spread {
    /// The lowest value.
    pub lowest: f64,
    /// The middle value, or the mean of the two middle values.
    pub median: f64,
    /// The highest value.
    pub highest: f64,
}

impl Spread {
    /// Summarizes `values`.
    ///
    /// # Panics
    ///
    /// Panics if there are no values.
    pub fn of(values: impl IntoIterator<Item = f64>) -> Self {
        let mut sorted: Vec<_> = values.into_iter().collect();
        sorted.sort_by(f64::total_cmp);
        let last = sorted.len().checked_sub(1).expect("there is at least one value");
        let median = f64::midpoint(sorted[last / 2], sorted[sorted.len() / 2]);
        Self { lowest: sorted[0], median, highest: sorted[last] }
    }
}
