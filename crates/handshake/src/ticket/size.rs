//! The fixed sizes of a ticket and its two parts.

/// The size of the session state, which the MAC covers.
pub(super) const STATE_LEN: usize = 224;
/// The size of the MAC that follows the state.
pub(super) const MAC_LEN: usize = 32;

/// The size of a ticket, in bytes.
pub const TICKET_LEN: usize = STATE_LEN + MAC_LEN;
