//! The mark: the last 24 bytes of a header, which identify a request or reply.

use replink_frame::GenericHeader;

/// The offset of the mark within `reserved_command`. The bytes before it are for the embedder's use.
///
/// | Offset | Bytes | Field | In a request | In a reply |
/// |---|---|---|---|---|
/// | 104 | 8 | life | the id of the requesting table | echoed |
/// | 112 | 8 | number | the request's number in that table, from 1 | echoed |
/// | 120 | 4 | value | kind 0: the window · kind 1: the total of consumed parts | kinds 1, 2: the part's index, from 0 · kind 3: the reason |
/// | 124 | 1 | kind | 0 new request · 1 window update · 2 stop the stream | 0 whole answer · 1 part · 2 last part · 3 refused or aborted |
/// | 125 | 3 | | zero | zero |
///
/// Integers are little-endian.
pub const MARK_OFFSET: usize = 104;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Mark {
    pub(crate) key: Key,
    pub(crate) value: u32,
    pub(crate) kind: u8,
}

/// Identifies a request across tables and restarts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Key {
    pub(crate) life: u64,
    pub(crate) number: u64,
}

impl Key {
    pub(crate) const FIRST: Self = Self { life: 0, number: 0 };
    pub(crate) const LAST: Self = Self { life: u64::MAX, number: u64::MAX };
}

/// Values of `kind` in frames with the request command.
pub(crate) const NEW_REQUEST: u8 = 0;
pub(crate) const MORE: u8 = 1;
pub(crate) const STOP: u8 = 2;

/// Values of `kind` in frames with the reply command.
pub(crate) const WHOLE: u8 = 0;
pub(crate) const PART: u8 = 1;
pub(crate) const LAST: u8 = 2;
pub(crate) const REFUSED: u8 = 3;

pub(crate) const BYTES: usize = 24;

impl Mark {
    pub(crate) fn write(self, header: &mut GenericHeader) {
        header.reserved_command[MARK_OFFSET..].copy_from_slice(&self.to_bytes());
    }

    #[inline]
    pub(crate) fn to_bytes(self) -> [u8; BYTES] {
        let mut mark = [0; BYTES];
        mark[..8].copy_from_slice(&self.key.life.to_le_bytes());
        mark[8..16].copy_from_slice(&self.key.number.to_le_bytes());
        mark[16..20].copy_from_slice(&self.value.to_le_bytes());
        mark[20..].copy_from_slice(&[self.kind, 0, 0, 0]);
        mark
    }

    pub(crate) fn read(header: &GenericHeader) -> Option<Self> {
        Self::from_bytes(header.reserved_command.last_chunk()?)
    }

    /// Returns `None` if the padding bytes are not zero.
    #[inline]
    pub(crate) fn from_bytes(mark: &[u8; BYTES]) -> Option<Self> {
        let (life, rest) = mark.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk()?;
        let (value, rest) = rest.split_first_chunk()?;
        let &[kind, 0, 0, 0] = rest else { return None };
        let key = Key { life: u64::from_le_bytes(*life), number: u64::from_le_bytes(*number) };
        Some(Self { key, value: u32::from_le_bytes(*value), kind })
    }
}

#[cfg(test)]
mod tests {
    use replink_frame::{ClusterId, Command};

    use super::*;

    #[test]
    fn layout_matches_the_documented_table() {
        let mut header = GenericHeader::new(ClusterId([7; 16]), Command(100), 3);
        header.reserved_command[MARK_OFFSET - 1] = 9;
        let before = header;
        let key = Key { life: 0x0807_0605_0403_0201, number: 0x1817_1615_1413_1211 };
        let mark = Mark { key, value: 0x2423_2221, kind: 3 };
        mark.write(&mut header);
        let bytes = header.bytes();
        assert_eq!(bytes[..232], before.bytes()[..232], "the rest of the header is unchanged");
        assert_eq!(bytes[232..240], [1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(bytes[240..248], [0x11, 0x12, 0x13, 0x14, 0x15, 0x16, 0x17, 0x18]);
        assert_eq!(bytes[248..], [0x21, 0x22, 0x23, 0x24, 3, 0, 0, 0]);
        assert_eq!(Mark::read(&header), Some(mark));
        for unused in 253..256 {
            let mut bytes = *header.bytes();
            bytes[unused] = 1;
            assert_eq!(Mark::read(GenericHeader::view(&bytes)), None);
        }
    }
}
