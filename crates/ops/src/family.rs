//! Metrics as plain data, independent of any metrics library.

use replink_transport::node::Histogram;

/// A metric and its current samples.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct Family {
    /// The full name, such as `replink_links`. A counter's name ends in `_total`.
    pub name: &'static str,
    /// A one-line description.
    pub help: &'static str,
    /// The metric's type.
    pub kind: Kind,
    /// One sample per set of labels. A series that is absent, such as that of a link that is down, has
    /// ended.
    pub samples: Vec<Sample>,
}

/// The type of a [`Family`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_enums, reason = "an exporter must handle every kind")]
pub enum Kind {
    /// A running total. The value is the total, not the increase since the last visit.
    Counter,
    /// A value that can rise and fall.
    Gauge,
    /// A distribution of durations. The value is a [`Value::Histogram`].
    Histogram,
}

/// The current value of one series.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct Sample {
    /// The names and values of the labels. The values are not escaped.
    pub labels: Vec<(&'static str, String)>,
    /// The value.
    pub value: Value,
}

/// The value of a [`Sample`].
#[derive(Clone, PartialEq, Debug)]
#[expect(clippy::exhaustive_enums, reason = "an exporter must handle every kind")]
pub enum Value {
    /// A count, or 0 or 1 for a condition.
    Integer(u64),
    /// A time in seconds.
    Float(f64),
    /// Cumulative buckets, with the count and the sum.
    Histogram(Histogram),
}

/// The label names and values of one sample.
pub(crate) type Labels = Vec<(&'static str, String)>;

/// Wraps `value` as the only sample of a metric without labels.
pub(crate) fn single<V>(value: V) -> [(Labels, V); 1] {
    [(Vec::new(), value)]
}

/// Like [`single`], but the metric has no sample unless it `is_present`.
pub(crate) fn single_if<V>(is_present: bool, value: V) -> Option<(Labels, V)> {
    is_present.then(|| (Vec::new(), value))
}

/// A number that a counter or a gauge can hold.
pub(crate) trait Number {
    fn into_value(self) -> Value;
}

impl Number for u32 {
    fn into_value(self) -> Value {
        Value::Integer(self.into())
    }
}

impl Number for u64 {
    fn into_value(self) -> Value {
        Value::Integer(self)
    }
}

impl Number for usize {
    fn into_value(self) -> Value {
        Value::Integer(self as u64)
    }
}

impl Number for f64 {
    fn into_value(self) -> Value {
        Value::Float(self)
    }
}

/// The families of one scrape, in the order in which they were added.
#[derive(Default)]
pub(crate) struct Page(Vec<Family>);

impl Page {
    /// Adds a counter. `name` includes the `_total` suffix.
    pub(crate) fn counter(
        &mut self,
        name: &'static str,
        help: &'static str,
        samples: impl IntoIterator<Item = (Labels, impl Number)>,
    ) {
        self.add_numbers(name, help, Kind::Counter, samples);
    }

    pub(crate) fn gauge(
        &mut self,
        name: &'static str,
        help: &'static str,
        samples: impl IntoIterator<Item = (Labels, impl Number)>,
    ) {
        self.add_numbers(name, help, Kind::Gauge, samples);
    }

    pub(crate) fn histogram(&mut self, name: &'static str, help: &'static str, histogram: &Histogram) {
        let samples = vec![Sample { labels: Vec::new(), value: Value::Histogram(histogram.clone()) }];
        self.0.push(Family { name, help, kind: Kind::Histogram, samples });
    }

    pub(crate) fn into_families(self) -> Vec<Family> {
        self.0
    }

    fn add_numbers(
        &mut self,
        name: &'static str,
        help: &'static str,
        kind: Kind,
        samples: impl IntoIterator<Item = (Labels, impl Number)>,
    ) {
        let samples =
            samples.into_iter().map(|(labels, number)| Sample { labels, value: number.into_value() });
        self.0.push(Family { name, help, kind, samples: samples.collect() });
    }
}
