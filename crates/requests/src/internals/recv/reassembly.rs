//! [`Reassembly`]: joins the pieces of one item at a time (M-6).

use crate::internals::wire::{Item, Piece};

#[derive(Debug, Default)]
pub(crate) struct Reassembly {
    payload: Vec<u8>,
    /// The length of the whole payload, or 0 between items.
    length: usize,
    /// Whether a drain waits for the current item.
    is_marked: bool,
}

/// The result of adding a piece.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Assembled {
    /// More pieces follow, or the sender starts the item again.
    Incomplete,
    Complete(Item),
    /// This was the last piece of an item that is too large, or whose earlier pieces went to another session
    /// (M-25).
    Lost,
}

impl Reassembly {
    pub(crate) fn push(&mut self, piece: Piece, payload_max: usize) -> Assembled {
        let Piece { item, offset, length } = piece;
        let is_last = offset + item.payload.len() == length;
        if offset == 0 && length <= payload_max {
            *self = Self::default();
            if is_last {
                return Assembled::Complete(item);
            }
            *self = Self { payload: Vec::with_capacity(length), length, is_marked: false };
        }
        if length != self.length || offset != self.payload.len() {
            *self = Self::default();
            return if is_last { Assembled::Lost } else { Assembled::Incomplete };
        }
        self.payload.extend_from_slice(&item.payload);
        if is_last {
            Assembled::Complete(Item { payload: std::mem::take(self).payload.into(), ..item })
        } else {
            Assembled::Incomplete
        }
    }

    /// Makes [`Reassembly::is_marked`] hold until the current item, if there is one, is complete or
    /// discarded.
    pub(crate) fn mark(&mut self) {
        self.is_marked = self.length > 0;
    }

    pub(crate) fn is_marked(&self) -> bool {
        self.is_marked
    }

    /// Returns the bytes that the current item lacks, or 0 between items.
    pub(crate) fn missing(&self) -> usize {
        self.length - self.payload.len()
    }

    /// Returns the memory that the current item occupies.
    pub(crate) fn reserved(&self) -> usize {
        self.length
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAYLOAD: &str = "0123456789";

    fn piece(offset: usize) -> Piece {
        let item = Item::message(PAYLOAD[offset..PAYLOAD.len().min(offset + 4)].into());
        Piece { item, offset, length: PAYLOAD.len() }
    }

    fn join(offsets: &[usize], payload_max: usize) -> Assembled {
        let (mut reassembly, (last, earlier)) = (Reassembly::default(), offsets.split_last().unwrap());
        for &offset in earlier {
            assert_eq!(reassembly.push(piece(offset), payload_max), Assembled::Incomplete);
        }
        reassembly.push(piece(*last), payload_max)
    }

    #[test]
    fn pieces_are_joined_even_if_the_sender_starts_again() {
        for offsets in [&[0, 4, 8][..], &[0, 4, 0, 4, 8], &[4, 0, 4, 8]] {
            assert_eq!(join(offsets, 10), Assembled::Complete(Item::message(PAYLOAD.into())), "{offsets:?}");
        }
    }

    #[test]
    fn item_is_lost_only_with_its_last_piece() {
        assert_eq!(join(&[0, 4, 8], 9), Assembled::Lost, "too long");
        assert_eq!(join(&[4, 8], 10), Assembled::Lost, "no first piece");
        assert_eq!(join(&[0, 8], 10), Assembled::Lost, "gap");
    }
}
