//! The ways in which an on-path attacker without the key tampers with a sealed link.

use replink_sim::Random;
use replink_tests::raw_peer::at as field;

use super::records::Position;

/// One kind of tampering.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    /// Flips one bit.
    Flip,
    /// Removes some bytes.
    Drop,
    /// Delivers some bytes twice.
    Repeat,
    /// Inserts bytes from another link or from the other direction.
    Splice,
    /// Lets through only the start of a record, then one or two bytes per write.
    Drip,
    /// Inserts a forged plaintext reject before the acceptor's first record.
    Forge,
}

/// Every kind of tampering.
pub(crate) const CHANGES: [Change; 6] =
    [Change::Flip, Change::Drop, Change::Repeat, Change::Splice, Change::Drip, Change::Forge];

/// The stream position of a write, and the bytes available for insertion.
pub(super) struct WriteContext<'a> {
    /// The position at which the write starts.
    pub(super) before: Position,
    /// Whether this is the first write after the handshake.
    pub(super) is_first: bool,
    pub(super) captured: Option<&'a [u8]>,
    pub(super) forged: Option<Vec<u8>>,
}

impl Change {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Flip => "path: a bit is flipped",
            Self::Drop => "path: bytes are dropped",
            Self::Repeat => "path: bytes are repeated",
            Self::Splice => "path: bytes of another link",
            Self::Drip => "path: a few bytes at a time",
            Self::Forge => "path: a forged reject",
        }
    }

    /// Returns the tampering to apply to the next write as well, if any.
    pub(super) fn continues(self) -> Option<Self> {
        (self == Self::Drip).then_some(self)
    }

    /// Returns the bytes to deliver instead of the non-empty `bytes`, or `None` if this kind does not apply
    /// here.
    pub(super) fn apply(
        self,
        bytes: &[u8],
        context: &WriteContext<'_>,
        random: &mut Random,
    ) -> Option<Vec<u8>> {
        let at = random.below(bytes.len());
        let up_to = |most: usize, random: &mut Random| (at + random.between(1, most)).min(bytes.len());
        let mut changed = bytes.to_vec();
        match self {
            Self::Flip => {
                changed[at] ^= 1 << random.below(8);
            }
            Self::Drop => {
                let end = up_to(2_000, random);
                changed.drain(at..end);
            }
            Self::Repeat => {
                // Repeat from a record boundary or from an arbitrary offset.
                let from = if random.once_in(2) { context.before.next_record(bytes).min(at) } else { at };
                let end = up_to(600, random);
                let again = bytes[from..end].to_vec();
                changed.splice(end..end, again);
            }
            Self::Splice => {
                let from = context.before.next_record(bytes);
                let end = if random.once_in(2) { from } else { (from + 40).min(bytes.len()) };
                changed.splice(from..end, context.captured?.iter().copied());
            }
            Self::Drip => {
                let len = if context.before.is_between() { 5 } else { random.between(1, 2) };
                changed.truncate(len);
            }
            Self::Forge => {
                changed.splice(..0, context.forged.clone().filter(|_| context.is_first)?);
            }
        }
        (changed != bytes).then_some(changed)
    }
}

/// Builds the reject that the sender of `challenge` would send, but with a random MAC.
pub(super) fn forge(challenge: &[u8], random: &mut Random) -> Option<Vec<u8>> {
    let mut reject = challenge.first_chunk::<256>()?.to_vec();
    let mac: [u8; 32] = random.array();
    reject[field::MAC..][..32].copy_from_slice(&mac);
    reject[field::STATUS] = 11;
    reject[field::FLAGS..][..2].fill(0);
    reject[field::EPHEMERAL..][..32].fill(0);
    Some(reject)
}
