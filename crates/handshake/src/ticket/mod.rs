//! Tickets, which carry a session to the next process of the same replica during a hand-off.
//!
//! The new process draws a nonce for the *transfer*. The old process issues one ticket per link, with a MAC
//! over that nonce and the ticket's index, so each ticket can be redeemed only once.

mod error;
mod layout;
mod session;
mod size;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use replink_frame::{Flags, Version};
use zeroize::Zeroizing;

use crate::key_bytes::with_stack_wipe;
use crate::mac::{disabled_hand_off_key, ticket_mac};
use crate::peer::Authentication;
use crate::secret::Pair;
use crate::{App, KeyRing, Local, Nonce, Receiving, Roster, Sending};

pub use error::{IssueError, TicketError};
use layout::ParsedTicket;
use session::TicketState;
pub use size::TICKET_LEN;

/// Both halves of a session, serialized into [`TICKET_LEN`] bytes that another process can redeem once.
///
/// A ticket contains the session's keys, so anyone who reads it can take over the link. It is wiped on drop
/// and redacted in `Debug`.
pub struct Ticket(Zeroizing<Vec<u8>>);

impl Ticket {
    /// Returns the bytes to send. Send them only to the redeeming process.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ticket(redacted)")
    }
}

/// The context that a ticket's MAC is bound to. The issuer and the redeemer each compute it themselves.
#[derive(Clone, Copy)]
#[expect(clippy::exhaustive_structs, reason = "the ticket format fixes the inputs to the MAC")]
pub struct TicketBinding<'a> {
    /// A unique identifier of the link's socket. The redeemer computes it from the socket that it received.
    pub socket: &'a [u8],
    /// The data sent along with the ticket. The MAC covers the concatenation of the parts.
    pub payload: &'a [&'a [u8]],
}

impl fmt::Debug for TicketBinding<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TicketBinding(redacted)")
    }
}

/// The requirements that a process places on the links that it takes over.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TicketTerms {
    /// This process's identity. Its cluster, replica and incarnation must equal the predecessor's.
    pub local: Local,
    /// The keys that a link may use.
    pub ring: Arc<KeyRing>,
    /// The permitted peers.
    pub roster: Roster,
    /// The lowest accepted protocol version.
    pub min_version: Version,
    /// The features that a link must have.
    pub required: Flags,
}

impl TicketTerms {
    /// Creates terms that accept version 2 links with any features.
    pub fn new(local: Local, ring: Arc<KeyRing>, roster: Roster) -> Self {
        Self { local, ring, roster, min_version: Version::V2, required: Flags::NONE }
    }

    /// Sets the lowest accepted protocol version.
    pub fn min_version(self, min_version: Version) -> Self {
        Self { min_version, ..self }
    }

    /// Sets the features that a link must have.
    pub fn required(self, required: Flags) -> Self {
        Self { required, ..self }
    }
}

/// Issues the tickets of one transfer, in order.
#[derive(Debug)]
pub struct TicketIssuer {
    nonce: [u8; 32],
    next_index: u64,
}

impl TicketIssuer {
    /// Creates an issuer for the transfer to the process that drew `nonce`.
    pub fn new(nonce: [u8; 32]) -> Self {
        Self { nonce, next_index: 0 }
    }

    /// Converts both halves of a session into the next ticket of this transfer.
    ///
    /// The state that verifies a late reject ([H-9](crate::protocol#h-9)) is not included. After the
    /// hand-off, any `ReplicaChallenge` is a protocol violation.
    ///
    /// # Errors
    ///
    /// Returns an [`IssueError`]. The halves are consumed, so the link is lost. The ticket index is not
    /// consumed.
    pub fn issue(
        &mut self,
        halves: (Receiving, Sending),
        local: &Local,
        ring: &KeyRing,
        binding: &TicketBinding<'_>,
    ) -> Result<Ticket, IssueError> {
        let session = TicketState::capture(halves, local)?;
        let Authentication::PreSharedKey(id) = session.peer.authentication else {
            return Err(IssueError::Authentication);
        };
        let pair = Pair::new(local.replica, session.peer.replica);
        let key = ring.find(id, pair).ok_or(IssueError::UnknownKey(id))?;
        Ok(self.sign(&session, &local.app, key.hand_off(), binding))
    }

    fn sign(
        &mut self,
        session: &TicketState,
        app: &App,
        key: &[u8; 32],
        binding: &TicketBinding<'_>,
    ) -> Ticket {
        let index = self.next_index;
        self.next_index += 1; // One per link, so it cannot overflow.
        let mut bytes = layout::write(session);
        let mac = with_stack_wipe(|| {
            ticket_mac(app, key, &self.nonce, index, binding.socket, &bytes, binding.payload)
        });
        bytes.resize(TICKET_LEN, 0);
        mac.write_to(bytes.last_chunk_mut().expect("a ticket ends with its MAC"));
        Ticket(bytes)
    }
}

/// See [`crate::disabled::issue`].
pub(crate) fn issue_disabled(
    issuer: &mut TicketIssuer,
    halves: (Receiving, Sending),
    local: &Local,
    binding: &TicketBinding<'_>,
) -> Result<Ticket, IssueError> {
    let session = TicketState::capture(halves, local)?;
    if session.peer.authentication != Authentication::Disabled {
        return Err(IssueError::Authentication);
    }
    Ok(issuer.sign(&session, &local.app, &disabled_hand_off_key(&local.app), binding))
}

/// Redeems the tickets of one transfer, each index once and in order.
#[derive(Debug)]
pub struct TicketRedeemer {
    nonce: [u8; 32],
    next_index: u64,
}

impl TicketRedeemer {
    /// Creates a redeemer for one transfer. Tickets issued for another nonce do not verify.
    pub fn new(nonce: Nonce) -> Self {
        Self { nonce: nonce.into_bytes(), next_index: 0 }
    }

    /// Returns the nonce to send to the issuer. It is not secret.
    pub fn nonce(&self) -> &[u8; 32] {
        &self.nonce
    }

    /// Returns the permit to redeem the next ticket. The index is consumed even if that fails.
    pub fn advance(&mut self) -> Redemption {
        let index = self.next_index;
        self.next_index += 1; // One per link, so it cannot overflow.
        Redemption { nonce: self.nonce, index }
    }
}

/// A single-use permit to redeem the ticket at one index of one transfer.
#[derive(Debug)]
pub struct Redemption {
    nonce: [u8; 32],
    index: u64,
}

impl Redemption {
    /// Verifies a ticket and rebuilds the two halves that [`TicketIssuer::issue`] consumed.
    ///
    /// # Errors
    ///
    /// Returns a [`TicketError`]. The values in an error are authenticated only for the variants after
    /// [`TicketError::Mac`].
    pub fn redeem(
        self,
        ticket: &[u8],
        terms: &TicketTerms,
        binding: &TicketBinding<'_>,
    ) -> Result<(Receiving, Sending), TicketError> {
        let parsed = ParsedTicket::read(ticket)?;
        let Authentication::PreSharedKey(id) = parsed.session.peer.authentication else {
            return Err(TicketError::Authentication);
        };
        let pair = Pair::new(parsed.session.local, parsed.session.peer.replica);
        let key = terms.ring.find(id, pair).ok_or(TicketError::UnknownKey(id))?;
        self.verify(&parsed, &terms.local.app, key.hand_off(), binding)?;
        let peer = &parsed.session.peer;
        if peer.version < terms.min_version || !peer.flags.contains(terms.required) {
            return Err(TicketError::Terms);
        }
        parsed.session.open(&terms.local, &terms.roster)
    }

    fn verify(
        self,
        parsed: &ParsedTicket<'_>,
        app: &App,
        key: &[u8; 32],
        binding: &TicketBinding<'_>,
    ) -> Result<(), TicketError> {
        let mac = with_stack_wipe(|| {
            ticket_mac(app, key, &self.nonce, self.index, binding.socket, parsed.state, binding.payload)
        });
        mac.matches(parsed.mac).ok_or(TicketError::Mac)
    }
}

/// See [`disabled::is_ticket`](crate::disabled::is_ticket).
pub(crate) fn claims_disabled(ticket: &[u8]) -> bool {
    ParsedTicket::read(ticket)
        .is_ok_and(|parsed| parsed.session.peer.authentication == Authentication::Disabled)
}

/// See [`crate::disabled::redeem`].
pub(crate) fn redeem_disabled(
    redemption: Redemption,
    ticket: &[u8],
    local: &Local,
    roster: &Roster,
    binding: &TicketBinding<'_>,
) -> Result<(Receiving, Sending), TicketError> {
    let parsed = ParsedTicket::read(ticket)?;
    if parsed.session.peer.authentication != Authentication::Disabled {
        return Err(TicketError::Authentication);
    }
    redemption.verify(&parsed, &local.app, &disabled_hand_off_key(&local.app), binding)?;
    parsed.session.open(local, roster)
}
