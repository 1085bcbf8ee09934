//! Records the tampering applied to sealed links, and checks its consequences.

use std::collections::{BTreeMap, BTreeSet};

use replink_sim::internals::network::EndId;
use replink_transport::codec::InboundError;
use replink_transport::handshake::RecordError;
use replink_transport::mesh::{DownReason, Loss};

use super::path::Change;
use super::rules::{Broken, broken};

/// For each tampered direction, the number of frames accepted before the first change, and the changes.
#[derive(Debug, Default)]
pub(super) struct Tampering {
    directions: BTreeMap<EndId, (u64, Vec<Change>)>,
    /// The sending ends of links whose receiver was handed off.
    inherited: BTreeSet<EndId>,
}

impl Tampering {
    /// Records that the receiver of `sender`'s link was handed off.
    pub(super) fn inherit(&mut self, sender: EndId) {
        self.inherited.insert(sender);
    }

    /// Checks that a delivered frame was accepted by `sender` before any tampering.
    pub(super) fn check_frame(&self, sender: EndId, number: u64) -> Result<(), Broken> {
        match self.directions.get(&sender) {
            Some((accepted, changes)) if number >= *accepted => {
                Err(broken!(Tampering, "frame {number} of {sender:?} was delivered after {changes:?}"))
            }
            _ => Ok(()),
        }
    }

    /// Checks the `reason` reported by the receiver of `sender`'s link against the tampering applied.
    pub(super) fn check_down(&self, sender: EndId, reason: &DownReason) -> Result<(), Broken> {
        let changes = self.directions.get(&sender).map_or(&[][..], |(_, changes)| changes);
        // A hand-off omits the state needed to verify a late reject, so the successor reports a violation.
        let is_late = sender.side == 1 && self.inherited.contains(&sender);
        let is_valid = match reason {
            DownReason::Lost(Loss::Violation(
                InboundError::Record(RecordError::Length { found: 0 }) | InboundError::HandshakeFrame { .. },
            )) if is_late => true,
            // Honest peers cause no violations. Tampering causes only record errors, or a handshake frame
            // error for a late reject that fails verification.
            DownReason::Lost(Loss::Violation(
                InboundError::Record(_) | InboundError::HandshakeFrame { .. },
            )) => !changes.is_empty(),
            DownReason::Lost(Loss::Violation(_)) => false,
            // H-9: a forged reject must be reported as a violation.
            DownReason::Rejected(_) => !changes.contains(&Change::Forge),
            _ => true,
        };
        if is_valid {
            Ok(())
        } else {
            Err(broken!(Tampering, "{reason} from {sender:?} does not match the tampering {changes:?}"))
        }
    }

    /// Records a change to the bytes from `sender`, which had accepted `accepted` frames by then.
    pub(super) fn record(&mut self, sender: EndId, accepted: u64, change: Change) {
        let (_, changes) = self.directions.entry(sender).or_insert((accepted, Vec::new()));
        changes.push(change);
    }
}
