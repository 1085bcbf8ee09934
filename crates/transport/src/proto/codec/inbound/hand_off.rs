//! Exports and restores the state of an [`Inbound`] for a hand-off.

use replink_frame::{FrameError, GenericHeader, HEADER_SIZE, ReplicatedHeader};
use replink_handshake::{ControlMessage, Receiving};

use super::buffer::ReadAhead;
use super::{Inbound, InboundError, Ready};
use crate::proto::memory::BodyMemory;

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

impl InboundState {
    /// Exports everything that another process needs to resume the link.
    ///
    /// # Panics
    ///
    /// Panics if the receive buffer is lent out, because it may hold received data.
    pub(crate) fn export(mut inbound: Inbound) -> Result<Self, InboundError> {
        assert!(inbound.lent.is_none(), "the receive buffer is lent out");
        inbound.release_taken();
        if let Some(error) = inbound.failed {
            return Err(error);
        }
        let mut direct = inbound.direct.map(BodyMemory::into_received);
        let control = match inbound.ready {
            Some(Ready::Control(control)) => Some(control),
            Some(Ready::Direct) => {
                direct = Some(inbound.direct_body.into_received());
                None
            }
            Some(Ready::Ahead { .. }) | None => None, // a read-ahead frame is exported as unread bytes
        };
        let (opener, ciphertext) = inbound.records.map(|records| records.into_parts()).unzip();
        Ok(Self {
            receiving: inbound.receiving.with_opener(opener),
            begun: inbound.begun,
            control,
            direct: direct.map(|body| (inbound.direct_header, body)),
            unread: inbound.ahead.unread().to_vec(),
            ciphertext: ciphertext.unwrap_or_default(),
        })
    }

    /// Restores the codec. The partial frame is validated as if it had just arrived: its header
    /// against `frame_limit`, and its body against the header. The caller has checked that only a sealed link
    /// has ciphertext.
    pub(crate) fn resume(self, frame_limit: u32) -> Result<Inbound, FrameError> {
        let Self { receiving, begun, control, direct, unread, ciphertext } = self;
        let mut inbound = Inbound::new(receiving, frame_limit);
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
