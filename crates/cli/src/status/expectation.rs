//! All that the options of `status` ask of a replica.

use super::keys::FileKeys;
use super::linked;
use crate::arguments::{Expected, StatusOptions};
use crate::output::Text;
use crate::scrape::ReplicaMetrics;

/// The options `--expect`, `--down` and `--config`. Any replica meets the default.
#[derive(Default)]
pub(super) struct Expectation<'a> {
    state: Option<Expected>,
    down: &'a [u8],
    keys: Option<FileKeys<'a>>,
}

impl<'a> Expectation<'a> {
    /// Checks the options, and loads the file of `--config`.
    pub(super) fn new(options: &'a StatusOptions) -> Result<Self, Text> {
        if !options.down.is_empty() && options.expect != Some(Expected::Linked) {
            return Err(Text::line("--down needs --expect linked"));
        }
        let keys = options.config.as_deref().map(|path| FileKeys::load(path, &options.own)).transpose()?;
        Ok(Self { state: options.expect, down: &options.down, keys })
    }

    pub(super) fn is_met(&self, metrics: &ReplicaMetrics) -> bool {
        let is_in_state = match self.state {
            None => true,
            Some(Expected::Healthy) => metrics.is_healthy(),
            Some(Expected::Ready) => metrics.is_healthy() && metrics.ready == Some(true),
            Some(Expected::Linked) => linked::missing(metrics, self.down).is_empty(),
        };
        is_in_state && self.keys.as_ref().is_none_or(|keys| keys.differences(metrics).is_empty())
    }

    /// Returns lines that say which links and keys are wrong. The table already shows health and readiness.
    pub(super) fn explain(&self, metrics: &ReplicaMetrics) -> Vec<String> {
        let mut lines = Vec::new();
        if self.state == Some(Expected::Linked) {
            let missing = linked::missing(metrics, self.down);
            lines.extend(missing.iter().map(|line| format!("not linked: {line}")));
        }
        if let Some(keys) = &self.keys {
            lines.extend(keys.differences(metrics));
        }
        lines
    }
}
