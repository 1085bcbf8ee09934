//! The report's tables, and its output to the terminal.

pub(crate) mod chart;
pub(crate) mod machine;
pub(crate) mod markdown;

use std::fmt;

use replink_bench::Ratio;

use chart::{Bar, Chart};

/// The IDs of the tables that also get an SVG chart in the output directory. docs/performance.md shows a copy
/// of the `throughput-65536` chart.
const CHARTED: [&str; 6] = [
    "throughput-256",
    "throughput-65536",
    "round-trip-256",
    "handshakes",
    "sealed-throughput-65536",
    "sealed-and-tls-65536",
];

/// A contender's category, which sets its colour in charts. `Peer` is a third-party transport.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Raw,
    Link,
    Peer,
}

/// A table column, and the function that extracts its value from a result.
pub(crate) struct Measure<T> {
    pub(crate) column: Column,
    pub(crate) figure: fn(&T) -> f64,
}

/// A column's heading, and the direction in which its values improve.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Column {
    pub(crate) name: &'static str,
    pub(crate) less_is_better: bool,
}

/// One comparison, with a row per contender.
pub(crate) struct Table {
    /// The stem of the chart's file name.
    pub(crate) id: String,
    pub(crate) title: String,
    pub(crate) columns: Vec<Column>,
    /// The headings of additional columns that have no ratio.
    pub(crate) extra: Vec<&'static str>,
    pub(crate) rows: Vec<Row>,
}

/// One contender's results.
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    /// The name of the baseline row.
    pub(crate) base: String,
    pub(crate) ratios: Vec<Ratio>,
    pub(crate) extra: Vec<String>,
}

impl Table {
    /// Changes the ID and title to distinguish this table from the one measured with pinned threads.
    pub(crate) fn mark_unpinned(&mut self) {
        self.id += "-unpinned";
        self.title += ", not pinned";
    }

    /// Returns a chart of the first column, if the table is listed in [`CHARTED`].
    pub(crate) fn chart(&self) -> Option<Chart> {
        let column = self.columns.first().filter(|_| CHARTED.contains(&self.id.as_str()))?;
        Some(Chart {
            file: format!("{}.svg", self.id),
            title: format!("{}: {}", self.title, column.name),
            less_is_better: column.less_is_better,
            bars: self.rows.iter().filter_map(|row| Bar::of(row, 0)).collect(),
        })
    }
}

/// Formats a value with about three significant digits.
pub(crate) fn rounded(figure: f64) -> String {
    match figure {
        figure if figure >= 100.0 => format!("{figure:.0}"),
        figure if figure >= 10.0 => format!("{figure:.1}"),
        figure if figure >= 0.1 => format!("{figure:.2}"),
        figure => format!("{figure:.3}"),
    }
}

/// Prints results to stdout.
#[expect(clippy::print_stdout, reason = "the benchmark prints its results")]
pub(crate) fn show(text: &str) {
    print!("{text}");
}

/// Prints a progress message to stderr.
#[expect(clippy::print_stderr, reason = "stdout is reserved for results")]
pub(crate) fn progress(text: fmt::Arguments<'_>) {
    eprintln!("{text}");
}
