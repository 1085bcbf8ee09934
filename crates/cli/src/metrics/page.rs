//! Helpers that write counters, gauges and histograms with `prometheus_client`'s encoder.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, NoLabelSet};
use prometheus_client::metrics::MetricType;
use replink_transport::node::Histogram;

/// The label names and values of one sample.
pub(super) type Labels = Vec<(&'static str, String)>;

/// Wraps `value` as the only sample of a metric without labels.
pub(super) fn single<V>(value: V) -> [(Labels, V); 1] {
    [(Vec::new(), value)]
}

/// Writes metric families to the response, one after another.
pub(super) struct Page<'a>(DescriptorEncoder<'a>);

impl<'a> Page<'a> {
    pub(super) fn new(encoder: DescriptorEncoder<'a>) -> Self {
        Self(encoder)
    }

    /// Writes a counter. `name` includes the `_total` suffix.
    pub(super) fn counter<V: EncodeCounterValue>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Labels, V)>,
    ) -> fmt::Result {
        // The encoder appends the suffix itself.
        let name = name.strip_suffix("_total").unwrap_or(name);
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (labels, value) in samples {
            metric.encode_family(&labels)?.encode_counter::<NoLabelSet, _, f64>(&value, None)?;
        }
        Ok(())
    }

    pub(super) fn gauge<V: EncodeGaugeValue>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Labels, V)>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        samples
            .into_iter()
            .try_for_each(|(labels, value)| metric.encode_family(&labels)?.encode_gauge(&value))
    }

    /// Writes a histogram. The node counts buckets cumulatively, and the encoder wants the count of each one.
    pub(super) fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) -> fmt::Result {
        let mut below = 0;
        let buckets = histogram.buckets.iter().map(|&(bound, count)| {
            let within = count - below;
            below = count;
            (bound.as_secs_f64(), within)
        });
        let buckets: Vec<_> = buckets.collect();
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Histogram)?;
        metric.encode_histogram::<NoLabelSet>(histogram.sum.as_secs_f64(), histogram.count, &buckets, None)
    }
}
