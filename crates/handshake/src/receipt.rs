//! [`Receipt`], and the bits of a goodbye's counter that carry it (C-7).
//!
//! ```text
//! bit  63   62           61          60         59 .. 0
//!      0    UNPROMPTED   HAS_COUNT   DISCARDS   the count, or else the ordinary counter
//! ```
//!
//! Bit 63 stays clear, because a hand-off refuses such a counter.

const UNPROMPTED: u64 = 1 << 62;
const HAS_COUNT: u64 = 1 << 61;
const DISCARDS: u64 = 1 << 60;
const COUNT_MAX: u64 = DISCARDS - 1;

/// What a goodbye that is no answer says about the frames of its receiver ([C-7](crate::protocol#c-7)). The
/// default says nothing.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[expect(clippy::exhaustive_structs, reason = "the protocol fixes its fields")]
pub struct Receipt {
    /// How many of this link's frames the sender's application has taken. A count also confirms all frames
    /// of the links that this one has renewed.
    pub taken: Option<u64>,
    /// Whether that application discards all other frames.
    pub discards: bool,
}

impl Receipt {
    /// Returns the counter of a goodbye with this receipt. It is above the `ordinary` one, and a receiver
    /// demands only that counters increase.
    pub(crate) fn to_counter(self, ordinary: u64) -> u64 {
        let count = self.taken.map_or(ordinary, |taken| HAS_COUNT | taken.min(COUNT_MAX));
        UNPROMPTED | count | if self.discards { DISCARDS } else { 0 }
    }

    /// Reads the `counter` of a goodbye. Returns `None` for an answer.
    pub(crate) fn from_counter(counter: u64) -> Option<Self> {
        let taken = (counter & HAS_COUNT != 0).then_some(counter & COUNT_MAX);
        (counter & UNPROMPTED != 0).then_some(Self { taken, discards: counter & DISCARDS != 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_has_the_bits_that_the_protocol_gives() {
        for (taken, discards, counter) in [
            (None, false, 0x4000_0000_0000_0009),
            (None, true, 0x5000_0000_0000_0009),
            (Some(0), false, 0x6000_0000_0000_0000),
            (Some(100), true, 0x7000_0000_0000_0064),
        ] {
            let receipt = Receipt { taken, discards };
            assert_eq!(receipt.to_counter(9), counter);
            assert_eq!(Receipt::from_counter(counter), Some(receipt));
        }
        assert_eq!(Receipt::from_counter(9), None);
        assert_eq!(Receipt { taken: Some(u64::MAX), discards: false }.to_counter(9), 0x6fff_ffff_ffff_ffff);
    }
}
