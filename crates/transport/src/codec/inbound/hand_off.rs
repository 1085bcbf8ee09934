//! Exports and restores the state of an [`Inbound`] for a hand-off.

use replink_frame::{FrameError, GenericHeader, HEADER_SIZE, ReplicatedHeader};
use replink_handshake::{ControlMessage, Receiving};

use super::buffer::ReadAhead;
use super::{Inbound, InboundError, Ready};
use crate::memory::BodyMemory;

/// The exported state of an [`Inbound`].
pub(crate) struct InboundState {
    pub(crate) receiving: Receiving,
    /// Whether any frame has been received.
    pub(crate) begun: bool,
    /// A verified control frame that the caller has not taken yet.
    pub(crate) control: Option<ControlMessage>,
    /// The header of a large frame, and the part of its body received so far (possibly all of it).
    pub(crate) direct: Option<(GenericHeader, Vec<u8>)>,
    /// The plaintext that follows.
    pub(crate) unread: Vec<u8>,
    /// On a sealed link, the complete or partial records that follow the plaintext (S-2).
    pub(crate) ciphertext: Vec<u8>,
}

impl Inbound {
    /// Exports everything that another process needs to resume the link.
    ///
    /// # Panics
    ///
    /// Panics if the receive buffer is lent out, because it may hold received data.
    pub(crate) fn export(mut self) -> Result<InboundState, InboundError> {
        assert!(self.lent.is_none(), "the receive buffer is lent out");
        self.release_taken();
        if let Some(error) = self.failed {
            return Err(error);
        }
        let mut direct = self.direct.map(BodyMemory::into_received);
        let control = match self.ready {
            Some(Ready::Control(control)) => Some(control),
            Some(Ready::Direct) => {
                direct = Some(self.direct_body.into_received());
                None
            }
            Some(Ready::Ahead { .. }) | None => None, // a read-ahead frame is exported as unread bytes
        };
        let (opener, ciphertext) = self.records.map(|records| records.into_parts()).unzip();
        Ok(InboundState {
            receiving: self.receiving.with_opener(opener),
            begun: self.begun,
            control,
            direct: direct.map(|body| (self.direct_header, body)),
            unread: self.ahead.unread().to_vec(),
            ciphertext: ciphertext.unwrap_or_default(),
        })
    }

    /// Restores an exported codec. The partial frame is validated as if it had just arrived: its header
    /// against `frame_limit`, and its body against the header. The caller has checked that only a sealed link
    /// has ciphertext.
    pub(crate) fn resume(exported: InboundState, frame_limit: u32) -> Result<Self, FrameError> {
        let InboundState { receiving, begun, control, direct, unread, ciphertext } = exported;
        let mut inbound = Self::new(receiving, frame_limit);
        inbound.begun = begun;
        inbound.ready = control.map(Ready::Control);
        if let Some((header, body)) = direct {
            let (cluster, version) = (inbound.receiving.cluster(), inbound.receiving.peer().version);
            let checked = ReplicatedHeader::check(&header, cluster, frame_limit, version)?;
            let filled = body.len();
            if checked.body_len() < filled {
                let limit = u32::try_from(HEADER_SIZE + filled).unwrap_or(u32::MAX);
                return Err(FrameError::Size { found: header.size.get(), limit });
            }
            let mut direct = BodyMemory::plain(vec![0; checked.body_len()], checked.body_len());
            direct.append(&body);
            inbound.direct = Some(direct);
            inbound.direct_header = header;
        }
        inbound.ahead = ReadAhead::holding(&unread);
        if let Some(records) = &mut inbound.records {
            records.ciphertext = ReadAhead::holding(&ciphertext);
        }
        Ok(inbound)
    }
}
