//! Fetches and parses the metrics of a running replica, as Prometheus does. No key is needed.
//!
//! The page is untrusted. `client` streams it through `text_format`, and `replica_metrics` keeps only the
//! values that the commands use, so time is linear in the size of the page and memory is bounded.

mod client;
mod replica_metrics;
mod text_format;

pub(crate) use client::scrape;
pub(crate) use replica_metrics::{ClosingLinks, Failure, Link, Membership, ReplicaMetrics};
