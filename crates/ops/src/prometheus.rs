//! Writes the metric families with `prometheus_client`'s encoder.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use replink_transport::node::Histogram;

use crate::constant_labels::Label;
use crate::monitor::WithConstants;
use crate::{Family, Kind, Monitor, Sample, Value};

impl Collector for Monitor {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        encode(&self.families(), &[], &mut encoder)
    }
}

impl Collector for WithConstants {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        encode(&self.monitor.families(), &self.constants, &mut encoder)
    }
}

/// Writes `families`. Each series also gets those of the `constants` whose names it does not use itself.
pub(crate) fn encode(
    families: &[Family],
    constants: &[Label],
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    for Family { name, help, kind, samples } in families {
        let (name, metric_type) = match kind {
            // The encoder appends the suffix itself.
            Kind::Counter => (name.trim_suffix("_total"), MetricType::Counter),
            Kind::Gauge => (*name, MetricType::Gauge),
            Kind::Histogram => (*name, MetricType::Histogram),
        };
        let mut metric = encoder.encode_descriptor(name, help, None, metric_type)?;
        for Sample { labels, value } in samples {
            let own = labels.iter().map(|(name, value)| (*name, value.as_str()));
            let is_used = |name: &str| {
                own.clone().any(|(used, _)| used == name) || (*kind == Kind::Histogram && name == "le")
            };
            let constants = constants.iter().map(|(name, value)| (name.as_str(), value.as_str()));
            let labels: Vec<_> = constants.filter(|(name, _)| !is_used(name)).chain(own.clone()).collect();
            if labels.is_empty() {
                encode_value(&mut metric, *kind, value)?;
            } else {
                encode_value(&mut metric.encode_family(&labels)?, *kind, value)?;
            }
        }
    }
    Ok(())
}

fn encode_value(metric: &mut MetricEncoder<'_>, kind: Kind, value: &Value) -> fmt::Result {
    match (kind, value) {
        (Kind::Counter, Value::Integer(value)) => metric.encode_counter::<NoLabelSet, _, f64>(value, None),
        (Kind::Counter, Value::Float(value)) => metric.encode_counter::<NoLabelSet, _, f64>(value, None),
        (_, Value::Integer(value)) => metric.encode_gauge(value),
        (_, Value::Float(value)) => metric.encode_gauge(value),
        (_, Value::Histogram(histogram)) => encode_histogram(metric, histogram),
    }
}

/// The node counts buckets cumulatively, and the encoder wants the count of each one.
fn encode_histogram(metric: &mut MetricEncoder<'_>, histogram: &Histogram) -> fmt::Result {
    let mut below = 0;
    let buckets = histogram.buckets.iter().map(|&(bound, count)| {
        let within = count - below;
        below = count;
        (bound.as_secs_f64(), within)
    });
    let mut buckets: Vec<_> = buckets.collect();
    // The OpenMetrics encoder does not add the `+Inf` bucket itself.
    buckets.push((f64::INFINITY, histogram.count.saturating_sub(below)));
    metric.encode_histogram::<NoLabelSet>(histogram.sum.as_secs_f64(), histogram.count, &buckets, None)
}
