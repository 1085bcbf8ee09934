//! Serializes a link for transfer to another process. Integers are little-endian.
//!
//! A serialized link consists of a ticket, a [`StateHead`], and then the buffers whose lengths the head
//! gives: the partial body, unread plaintext, unopened records, unwritten records, the sizes of the queued
//! frames, and those frames. The ticket authenticates all of these and the socket.

use replink_frame::{Flags, GenericHeader, GoodbyeReason, HEADER_SIZE, ReplicatedHeader, Version};
use replink_handshake::{
    Authentication, ControlMessage, IssueError, Receiving, Redemption, Sending, TICKET_LEN, Ticket,
    TicketBinding, TicketError, TicketIssuer, TicketTerms, disabled,
};
use zeroize::Zeroizing;

use super::channel::Channel;
use super::{HandOffError, RefusedLink, StateError};
use crate::proto::codec::inbound::InboundState;
use crate::proto::codec::outbound::{self, OutboundState, SEALED_MAX};
use crate::proto::codec::{Inbound, Outbound, OutboundLimits};
use crate::proto::endpoint::Endpoint;
use crate::proto::memory::BLOCK_SIZE;

/// Serializes a link's codecs and passes the parts to `emit`, starting with a ticket bound to `socket_id`.
pub(crate) fn pack<T>(
    issuer: &mut TicketIssuer,
    endpoint: &Endpoint,
    socket_id: &[u8],
    (inbound, outbound): (Inbound, Outbound),
    emit: impl FnOnce(&[&[u8]]) -> Result<T, HandOffError>,
) -> Result<T, HandOffError> {
    let inbound = InboundState::export(inbound)?;
    let (sending, outbound) = OutboundState::export(outbound);
    let state = |_| HandOffError::Format { what: "the link's buffers are too large to serialize" };
    let head = StateHead::of(&inbound, &outbound).map_err(state)?.write();

    let mut sizes = Vec::with_capacity(outbound.frame_sizes.len() * FRAME_SIZE_LEN);
    outbound.frame_sizes.iter().for_each(|size| sizes.extend_from_slice(&size.to_le_bytes()));
    let mut payload: Vec<&[u8]> = vec![&head];
    payload.extend(inbound.direct.as_ref().map(|(_, body)| &body[..]));
    payload.push(&inbound.unread);
    payload.push(&inbound.ciphertext);
    payload.push(&outbound.ciphertext);
    payload.push(&sizes);
    payload.extend(outbound.unwritten());
    let binding = TicketBinding { socket: socket_id, payload: &payload };
    let halves = (inbound.receiving, sending);
    let ticket = issue(issuer, halves, endpoint, &binding)?;
    payload.insert(0, ticket.bytes());
    emit(&payload)
}

/// The reason why a link could not be restored.
pub(crate) enum Failure {
    /// Only this link is refused, and the transfer continues.
    Link(RefusedLink),
    /// The whole transfer has failed.
    Transfer(HandOffError),
}

impl<E: Into<RefusedLink>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Link(error.into())
    }
}

/// Restores the codecs that [`pack`] serialized. `socket_id` must be computed from the received descriptor.
pub(crate) fn unpack<S: Source>(
    body: &mut Body<S>,
    socket_id: &[u8],
    redemption: Redemption,
    endpoint: &Endpoint,
) -> Result<(Inbound, Outbound), Failure> {
    let mut ticket = Zeroizing::new([0; TICKET_LEN]);
    body.read(&mut ticket[..])?;
    let mut head = [0; STATE_HEAD_LEN];
    body.read(&mut head)?;
    let state = StateHead::read(&head)?;
    state.check(endpoint, body.remaining)?;

    let direct = match &state.direct {
        Some((header, len)) => Some((*header, body.read_vec((*len).into())?)),
        None => None,
    };
    let unread = body.read_vec(state.unread_len.into())?;
    let ciphertext = state.ciphertext_lens();
    let unopened = body.read_vec(ciphertext.unopened.into())?;
    let sealed = body.read_vec(ciphertext.unwritten.into())?;
    let sizes = body.read_vec(u64::from(state.frame_count) * FRAME_SIZE_LEN as u64)?;
    let frame_sizes = state.frame_sizes(&sizes)?;
    let unwritten = body.read_vec(state.unwritten_len)?;

    let direct_bytes = direct.as_ref().map_or(&[][..], |(_, bytes)| &bytes[..]);
    let payload: [&[u8]; 7] = [&head, direct_bytes, &unread, &unopened, &sealed, &sizes, &unwritten];
    let binding = TicketBinding { socket: socket_id, payload: &payload };
    let (receiving, sending) = redeem(redemption, &ticket[..], endpoint, &binding)?;

    let (begun, control, limits) = (state.begun, state.control, endpoint.outbound_limits());
    if state.ciphertext.is_some() != receiving.peer().flags.contains(Flags::SEALED) {
        return Err(malformed("the state and the ticket disagree on whether the link is sealed").into());
    }
    let exported = InboundState { receiving, begun, control, direct, unread, ciphertext: unopened };
    let inbound = exported.resume(limits.frame_size).map_err(StateError::Frame)?;
    let outbound = outbound::resume(sending, limits, sealed, frame_sizes.into_iter(), unwritten.into());
    Ok((inbound, outbound))
}

/// A source of message bytes: the Unix socket, or a buffer.
pub(crate) trait Source {
    /// Fills `buffer`.
    fn receive(&mut self, buffer: &mut [u8]) -> Result<(), HandOffError>;
}

impl Source for &Channel<'_> {
    fn receive(&mut self, buffer: &mut [u8]) -> Result<(), HandOffError> {
        Channel::receive(self, buffer)
    }
}

impl Source for &[u8] {
    fn receive(&mut self, buffer: &mut [u8]) -> Result<(), HandOffError> {
        let (bytes, rest) = self.split_at_checked(buffer.len()).ok_or(HandOffError::Closed)?;
        buffer.copy_from_slice(bytes);
        *self = rest;
        Ok(())
    }
}

/// Reads the body of one message, and never past its end.
pub(crate) struct Body<S> {
    source: S,
    remaining: u64,
}

/// The chunk size for reading a buffer.
const READ_SIZE: usize = 256 * 1024;

/// The chunk size for discarding a body.
const SKIP_SIZE: usize = 16 * 1024;

impl<S: Source> Body<S> {
    pub(crate) fn new(source: S, len: u64) -> Self {
        Self { source, remaining: len }
    }

    fn read(&mut self, buffer: &mut [u8]) -> Result<(), Failure> {
        let Some(remaining) = self.remaining.checked_sub(buffer.len() as u64) else {
            return Err(malformed("the message is shorter than its parts").into());
        };
        self.remaining = remaining;
        self.source.receive(buffer).map_err(Failure::Transfer)
    }

    /// Reads the next `len` bytes. The caller must have checked `len` against a limit.
    ///
    /// The length is not authenticated yet, and the limits may exceed the available memory. So a failed
    /// allocation refuses the link, and pages are touched only as the bytes arrive.
    fn read_vec(&mut self, len: u64) -> Result<Vec<u8>, Failure> {
        if len > self.remaining {
            return Err(malformed("the message is shorter than its parts").into());
        }
        let out_of_memory = StateError::OutOfMemory { bytes: len };
        let len = usize::try_from(len).map_err(|_| out_of_memory)?;
        let mut bytes = Vec::new();
        bytes.try_reserve_exact(len).map_err(|_| out_of_memory)?;
        while bytes.len() < len {
            let filled = bytes.len();
            bytes.resize(filled + READ_SIZE.min(len - filled), 0);
            self.read(&mut bytes[filled..])?;
        }
        Ok(bytes)
    }

    /// Discards the rest of the body. The predecessor does not read the answer until it has sent everything.
    pub(super) fn skip(&mut self) -> Result<(), HandOffError> {
        let mut buffer = Zeroizing::new([0; SKIP_SIZE]); // may contain a ticket
        while self.remaining > 0 {
            let len = usize::try_from(self.remaining).map_or(SKIP_SIZE, |remaining| remaining.min(SKIP_SIZE));
            self.source.receive(&mut buffer[..len])?;
            self.remaining -= len as u64;
        }
        Ok(())
    }
}

const FIXED_LEN: usize = 40;

/// The encoded length of a [`StateHead`].
pub(super) const STATE_HEAD_LEN: usize = FIXED_LEN + HEADER_SIZE;

/// The encoded length of one queued frame's size.
pub(super) const FRAME_SIZE_LEN: usize = 4;

/// The fixed-size part of a link's state: its flags, and the lengths of the buffers that follow.
pub(super) struct StateHead {
    pub(super) begun: bool,
    pub(super) control: Option<ControlMessage>,
    /// The header of a partly received large frame, and the number of body bytes received.
    pub(super) direct: Option<(GenericHeader, u32)>,
    pub(super) unread_len: u32,
    /// Present only on sealed links.
    pub(super) ciphertext: Option<CiphertextLens>,
    pub(super) frame_count: u32,
    pub(super) unwritten_len: u64,
}

/// The lengths of a sealed link's buffered records (protocol section 5).
#[derive(Clone, Copy)]
pub(super) struct CiphertextLens {
    /// Bytes received but not yet decrypted.
    pub(super) unopened: u32,
    /// Bytes sealed but not yet written.
    pub(super) unwritten: u32,
}

impl StateHead {
    pub(super) fn of(inbound: &InboundState, outbound: &OutboundState) -> Result<Self, StateError> {
        let len = |len: usize| u32::try_from(len).map_err(|_| malformed("a length exceeds 32 bits"));
        let direct = match &inbound.direct {
            Some((header, body)) => Some((*header, len(body.len())?)),
            None => None,
        };
        Ok(Self {
            begun: inbound.begun,
            control: inbound.control,
            direct,
            unread_len: len(inbound.unread.len())?,
            ciphertext: if inbound.receiving.peer().flags.contains(Flags::SEALED) {
                let (unopened, unwritten) = (len(inbound.ciphertext.len())?, len(outbound.ciphertext.len())?);
                Some(CiphertextLens { unopened, unwritten })
            } else {
                None
            },
            frame_count: len(outbound.frame_sizes.len())?,
            unwritten_len: outbound.frame_sizes.iter().map(|&size| u64::from(size)).sum(),
        })
    }

    pub(super) fn write(&self) -> [u8; STATE_HEAD_LEN] {
        let (control, value) = match self.control {
            None => (0, 0),
            Some(ControlMessage::Ping { counter }) => (1, counter),
            Some(ControlMessage::Pong { echo }) => (2, echo),
            Some(ControlMessage::Goodbye(reason)) => (3, u64::from(reason.0)),
        };
        let direct_len = self.direct.as_ref().map_or(0, |(_, len)| *len);
        let mut bytes = [0; STATE_HEAD_LEN];
        let (direct, sealed) = (self.direct.is_some(), self.ciphertext.is_some());
        let ciphertext = self.ciphertext_lens();
        bytes[..4].copy_from_slice(&[self.begun.into(), control, direct.into(), sealed.into()]);
        bytes[4..8].copy_from_slice(&self.unread_len.to_le_bytes());
        bytes[8..16].copy_from_slice(&value.to_le_bytes());
        bytes[16..20].copy_from_slice(&direct_len.to_le_bytes());
        bytes[20..24].copy_from_slice(&self.frame_count.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.unwritten_len.to_le_bytes());
        bytes[32..36].copy_from_slice(&ciphertext.unopened.to_le_bytes());
        bytes[36..40].copy_from_slice(&ciphertext.unwritten.to_le_bytes());
        if let Some((header, _)) = &self.direct {
            bytes[FIXED_LEN..].copy_from_slice(header.bytes());
        }
        bytes
    }

    /// Returns the record lengths, which are zero if the link is not sealed.
    pub(super) fn ciphertext_lens(&self) -> CiphertextLens {
        self.ciphertext.unwrap_or(CiphertextLens { unopened: 0, unwritten: 0 })
    }

    /// Decodes the head and validates its flags. [`StateHead::check`] validates the lengths.
    pub(super) fn read(bytes: &[u8; STATE_HEAD_LEN]) -> Result<Self, StateError> {
        let mut rest = &bytes[..];
        let [begun, control, direct, sealed] = field(&mut rest)?;
        let unread_len = u32::from_le_bytes(field(&mut rest)?);
        let value = u64::from_le_bytes(field(&mut rest)?);
        let direct_len = u32::from_le_bytes(field(&mut rest)?);
        let frame_count = u32::from_le_bytes(field(&mut rest)?);
        let unwritten_len = u64::from_le_bytes(field(&mut rest)?);
        let unopened = u32::from_le_bytes(field(&mut rest)?);
        let unwritten = u32::from_le_bytes(field(&mut rest)?);
        let header: [u8; HEADER_SIZE] = field(&mut rest)?;
        if begun > 1 {
            return Err(malformed("a boolean field is neither 0 nor 1"));
        }
        let ciphertext = match (sealed, unopened, unwritten) {
            (1, ..) => Some(CiphertextLens { unopened, unwritten }),
            (0, 0, 0) => None,
            _ => return Err(malformed("an unsealed link has records")),
        };
        let control = match (control, u8::try_from(value)) {
            (0, Ok(0)) => None,
            (1, _) => Some(ControlMessage::Ping { counter: value }),
            (2, _) => Some(ControlMessage::Pong { echo: value }),
            (3, Ok(reason)) => Some(ControlMessage::Goodbye(GoodbyeReason(reason))),
            _ => return Err(malformed("unknown control frame kind")),
        };
        let direct = match direct {
            0 if direct_len == 0 && header == [0; HEADER_SIZE] => None,
            1 => Some((*GenericHeader::view(&header), direct_len)),
            _ => return Err(malformed("inconsistent fields for the partial frame")),
        };
        Ok(Self { begun: begun == 1, control, direct, unread_len, ciphertext, frame_count, unwritten_len })
    }

    /// Checks the lengths against this node's limits, before anything is allocated. `len` is the number of
    /// bytes left in the message.
    pub(super) fn check(&self, endpoint: &Endpoint, len: u64) -> Result<(), StateError> {
        let limits: OutboundLimits = endpoint.outbound_limits();
        let ciphertext = self.ciphertext_lens();
        at_most("unread bytes", self.unread_len.into(), BLOCK_SIZE as u64)?;
        at_most("undecrypted bytes", ciphertext.unopened.into(), BLOCK_SIZE as u64)?;
        at_most("unwritten sealed bytes", ciphertext.unwritten.into(), SEALED_MAX as u64)?;
        at_most("queued frames", self.frame_count.into(), limits.held_frames_max())?;
        at_most("queued bytes", self.unwritten_len, limits.held_bytes_max())?;
        let mut expected = u64::from(self.unread_len)
            .saturating_add(ciphertext.unopened.into())
            .saturating_add(ciphertext.unwritten.into())
            .saturating_add(u64::from(self.frame_count) * FRAME_SIZE_LEN as u64)
            .saturating_add(self.unwritten_len);
        if let Some((header, len)) = &self.direct {
            // Version 1 skips the reserved bytes. They are checked later, when the ticket gives the real
            // version.
            let (cluster, version) = (endpoint.local().cluster, Version::V1);
            let header = ReplicatedHeader::check(header, cluster, limits.frame_size, version)?;
            at_most("body bytes", u64::from(*len), header.body_len() as u64)?;
            expected = expected.saturating_add(u64::from(*len));
        }
        (expected == len).ok_or_else(|| malformed("the lengths do not add up"))
    }

    /// Decodes and validates the sizes of the queued frames.
    pub(super) fn frame_sizes(&self, bytes: &[u8]) -> Result<Vec<u32>, StateError> {
        let mut sizes = Vec::with_capacity(bytes.len() / FRAME_SIZE_LEN);
        let (mut rest, mut total) = (bytes, 0u64);
        while !rest.is_empty() {
            let size = u32::from_le_bytes(field(&mut rest)?);
            // Only the first frame can be shorter than a header, because it may be partly written or sealed.
            if size == 0 || (!sizes.is_empty() && (size as usize) < HEADER_SIZE) {
                return Err(malformed("a queued frame is smaller than a header"));
            }
            total = total.saturating_add(size.into());
            sizes.push(size);
        }
        if total != self.unwritten_len {
            return Err(malformed("the sizes of the queued frames do not add up"));
        }
        Ok(sizes)
    }
}

fn field<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], StateError> {
    let (field, tail) = rest.split_first_chunk().ok_or(malformed("too short"))?;
    *rest = tail;
    Ok(*field)
}

fn at_most(what: &'static str, found: u64, limit: u64) -> Result<(), StateError> {
    (found <= limit).ok_or(StateError::Limit { what, found, limit })
}

pub(super) fn malformed(what: &'static str) -> StateError {
    StateError::Malformed { what }
}

/// Issues a ticket for the link. An unauthenticated link gets a ticket without a key (H-12).
pub(super) fn issue(
    issuer: &mut TicketIssuer,
    halves: (Receiving, Sending),
    endpoint: &Endpoint,
    binding: &TicketBinding<'_>,
) -> Result<Ticket, IssueError> {
    let is_authenticated = halves.0.peer().authentication != Authentication::Disabled;
    match endpoint.keyed() {
        Some(keyed) if is_authenticated || !endpoint.is_migrating() => {
            issuer.issue(halves, endpoint.local(), &keyed.dialer.config().ring, binding)
        }
        // H-12: the ticket of an unauthenticated link has a MAC key that is not secret.
        _ => disabled::issue(issuer, halves, endpoint.local(), binding),
    }
}

/// Verifies a ticket. The link must be one that this endpoint would itself dial or accept.
pub(super) fn redeem(
    redemption: Redemption,
    ticket: &[u8],
    endpoint: &Endpoint,
    binding: &TicketBinding<'_>,
) -> Result<(Receiving, Sending), TicketError> {
    match endpoint.keyed() {
        Some(keyed) if !endpoint.is_migrating() || !disabled::is_ticket(ticket) => {
            let config = keyed.acceptor.config();
            let terms = TicketTerms::new(config.local.clone(), config.ring.clone(), config.roster)
                .min_version(config.min_version.min(endpoint.version()))
                .required(config.flags.required);
            redemption.redeem(ticket, &terms, binding)
        }
        // H-12: only an endpoint that allows unauthenticated links redeems their tickets.
        _ => disabled::redeem(redemption, ticket, endpoint.local(), &endpoint.roster(), binding),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn length_that_cannot_be_allocated_refuses_the_link() {
        let len = 1 << 62;
        let result = Body::new(&[0; 16][..], len).read_vec(len);
        assert!(matches!(
            result,
            Err(Failure::Link(RefusedLink::State(StateError::OutOfMemory { bytes }))) if bytes == len
        ));
    }

    /// A source that has no data, and records the size of the largest read.
    struct Truncated(usize);

    impl Source for Truncated {
        fn receive(&mut self, buffer: &mut [u8]) -> Result<(), HandOffError> {
            self.0 = self.0.max(buffer.len());
            Err(HandOffError::Closed)
        }
    }

    #[test]
    fn announced_length_is_not_initialized_before_the_data_arrives() {
        let mut body = Body::new(Truncated(0), 64 << 20);
        assert!(matches!(body.read_vec(64 << 20), Err(Failure::Transfer(HandOffError::Closed))));
        assert_eq!(body.source.0, READ_SIZE);
    }

    #[test]
    fn buffer_of_several_chunks_is_read_intact() {
        let data: Vec<u8> = (0..=250).cycle().take(2 * READ_SIZE + 7).collect();
        let len = data.len() as u64;
        assert!(Body::new(&data[..], len).read_vec(len).is_ok_and(|read| read == data));
    }
}
