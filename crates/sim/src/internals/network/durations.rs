//! Lengths of virtual time, in nanoseconds.

/// One millisecond, in nanoseconds of virtual time.
pub const MILLISECOND: u64 = 1_000_000;
/// One second, in nanoseconds of virtual time.
pub const SECOND: u64 = 1_000 * MILLISECOND;

/// The retransmission interval for packets that did not get through.
pub(super) const RESEND: u64 = 150 * MILLISECOND;
