//! Conversion between the halves of a live session and the state stored in a ticket.

use replink_frame::{ClusterId, Flags, ReplicaId, Version};

use super::error::{IssueError, TicketError};
use crate::control::{ControlSigner, ControlVerifier};
use crate::key_bytes::KeyBytes;
use crate::peer::{Peer, Side};
use crate::session::SendingControl;
use crate::{Local, Receiving, RecordOpener, RecordSealer, Roster, Sending};

/// The session state in a ticket.
pub(super) struct TicketState {
    pub(super) cluster: ClusterId,
    pub(super) local: ReplicaId,
    /// The local incarnation, as peers know it.
    pub(super) incarnation: u64,
    pub(super) peer: Peer,
    pub(super) control: Option<ControlState>,
}

/// The control-frame keys and counters. Only version 2 links have them (H-13).
pub(super) struct ControlState {
    pub(super) receiving_key: KeyBytes,
    pub(super) receiving_counter: u64,
    pub(super) sending_key: KeyBytes,
    pub(super) sending_counter: u64,
    /// The local release that the handshake announced to the peer.
    pub(super) release: u32,
    pub(super) records: Option<RecordState>,
}

/// The secret and next record number of each direction of a sealed link (S-4).
pub(super) struct RecordState {
    pub(super) receiving: (KeyBytes, u64),
    pub(super) sending: (KeyBytes, u64),
}

impl TicketState {
    pub(super) fn capture(
        (receiving, sending): (Receiving, Sending),
        local: &Local,
    ) -> Result<Self, IssueError> {
        let ((receiving, opener), (sending, sealer)) = (receiving.into_parts(), sending.into_parts());
        let peer = receiving.peer;
        let same_session = sending.peer == peer
            && sending.cluster == receiving.cluster
            && local.cluster == receiving.cluster
            && peer.replica != local.replica
            && peer.side == side_of(local, peer.replica);
        if !same_session {
            return Err(IssueError::Halves);
        }
        let records = match (opener, sealer) {
            (None, None) => None,
            (Some(opener), Some(sealer)) => Some(RecordState {
                receiving: opener.into_state().ok_or(IssueError::Broken)?,
                sending: sealer.into_state(),
            }),
            _ => return Err(IssueError::Halves),
        };
        if records.is_some() != peer.flags.contains(Flags::SEALED) {
            return Err(IssueError::Halves);
        }
        let control = match (receiving.opener, sending.signer) {
            (None, None) => None,
            (Some(opener), Some(signer)) => Some(ControlState {
                receiving_key: KeyBytes::new(opener.key()),
                receiving_counter: opener.last_counter(),
                sending_key: KeyBytes::new(signer.key()),
                sending_counter: signer.last_counter(),
                release: signer.release(),
                records,
            }),
            _ => return Err(IssueError::Halves),
        };
        let (cluster, incarnation) = (local.cluster, local.incarnation);
        Ok(Self { cluster, local: local.replica, incarnation, peer, control })
    }

    /// Rebuilds the halves. The caller must have verified the ticket's MAC.
    pub(super) fn open(self, local: &Local, roster: &Roster) -> Result<(Receiving, Sending), TicketError> {
        let Self { cluster, peer, .. } = self;
        if cluster != local.cluster {
            return Err(TicketError::Cluster { expected: local.cluster, found: cluster });
        }
        if self.local != local.replica {
            return Err(TicketError::Replica { expected: local.replica, found: self.local });
        }
        if self.incarnation != local.incarnation {
            return Err(TicketError::Incarnation);
        }
        if !roster.contains(peer.replica) {
            return Err(TicketError::Roster(peer.replica));
        }
        debug_assert_eq!(self.control.is_some(), peer.version == Version::V2);
        let Some(control) = self.control else {
            let receiving = Receiving::resume(cluster, peer, None, None);
            return Ok((receiving, SendingControl { cluster, peer, signer: None }.with_sealer(None)));
        };
        let control_opener =
            ControlVerifier::resume(control.receiving_key, peer.replica, control.receiving_counter);
        let signer = ControlSigner::resume(
            control.sending_key,
            local.replica,
            control.release,
            control.sending_counter,
        );
        let (opener, sealer) = match control.records {
            Some(RecordState { receiving: (receiving, opened), sending: (sending, sealed) }) => {
                (Some(RecordOpener::resume(receiving, opened)), Some(RecordSealer::resume(sending, sealed)))
            }
            None => (None, None),
        };
        let receiving = Receiving::resume(cluster, peer, Some(control_opener), opener);
        Ok((receiving, SendingControl { cluster, peer, signer: Some(signer) }.with_sealer(sealer)))
    }
}

/// H-1: the replica with the lower id is the dialer.
fn side_of(local: &Local, peer: ReplicaId) -> Side {
    if local.replica < peer { Side::Dialer } else { Side::Acceptor }
}
