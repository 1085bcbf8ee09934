//! [`RateMeter`]: checks one process's `bulk_rate`, over all its peers together.

use replink_sim::internals::network::{MILLISECOND, SECOND};

use super::payload::{Content, ItemId};
use crate::hosts::REPLICAS;
use crate::rules::{Broken, broken};

/// The time's worth of bytes that a sender may have saved up.
const BURST: u64 = 40 * MILLISECOND;

#[derive(Debug, Default)]
pub(super) struct RateMeter {
    rate: Option<u64>,
    /// The bulk payloads that were offered since the rate was set, oldest first.
    payloads: Vec<Payload>,
}

#[derive(Debug)]
struct Payload {
    name: (ItemId, Content),
    offered_at: u64,
    /// Its length once it has arrived, and 0 before.
    arrived: u64,
}

impl RateMeter {
    pub(super) fn set_rate(&mut self, rate: Option<u64>) {
        if rate != self.rate {
            *self = Self { rate, payloads: Vec::new() };
        }
    }

    pub(super) fn offer(&mut self, name: (ItemId, Content), now: u64) {
        if self.rate.is_some() {
            self.payloads.push(Payload { name, offered_at: now, arrived: 0 });
        }
    }

    /// Records an arrival. In no period may more have been both offered and delivered than the rate allows.
    pub(super) fn arrive(&mut self, name: (ItemId, Content), len: usize, now: u64) -> Result<(), Broken> {
        let found = self.payloads.iter_mut().rfind(|payload| payload.name == name);
        let Some((rate, payload)) = self.rate.zip(found) else { return Ok(()) };
        payload.arrived = len as u64;
        let (mut bytes, mut largest) = (0, 0);
        for &Payload { offered_at, arrived, .. } in self.payloads.iter().rev() {
            (bytes, largest) = (bytes + arrived, largest.max(arrived));
            // The last frame to each peer may overdraw the allowance.
            let allowed = rate * (now - offered_at + BURST) / SECOND + u64::from(REPLICAS - 1) * largest;
            if bytes > allowed {
                let millis = (now - offered_at) / MILLISECOND;
                return Err(broken!(
                    Rate,
                    "{bytes} bytes of bulk arrived in {millis} ms at {rate} per second"
                ));
            }
        }
        Ok(())
    }
}
