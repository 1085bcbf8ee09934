//! [`expand_typed_arrays`]: turns typed arrays back into lists of numbers, for a type that cannot read them.

use super::TYPED_ARRAY_TAG;

/// The major types of RFC 8949, as the upper three bits of an item's first byte.
const BYTES: u8 = 2 << 5;
const TEXT: u8 = 3 << 5;
const ARRAY: u8 = 4 << 5;
const TAG: u8 = 6 << 5;

/// The lower five bits of that byte. They hold a number below [`ONE_BYTE`], or say how long the number after
/// them is.
const INFO_BITS: u8 = 0x1f;
const ONE_BYTE: u8 = 24;
const EIGHT_BYTES: u8 = 27;
const INDEFINITE: u8 = 31;

/// Returns `cbor`, which holds any number of values, with each typed array replaced by the list that it
/// stands for. The result is at most twice as long. Returns `None` if there is no typed array, or if an item
/// is cut off or has a reserved form.
#[cold]
pub fn expand_typed_arrays(mut cbor: &[u8]) -> Option<Vec<u8>> {
    let mut expanded = Vec::with_capacity(cbor.len());
    let mut has_typed_array = false;
    // Lists and maps count their elements and not their bytes, so the nesting does not matter.
    while !cbor.is_empty() {
        if let [first, TYPED_ARRAY_TAG, string @ ..] = cbor
            && *first == TAG | ONE_BYTE
            && string.first().is_some_and(|first| (BYTES..=BYTES | EIGHT_BYTES).contains(first))
        {
            cbor = string;
            Item::take(&mut cbor)?.write_as_list(&mut expanded);
            has_typed_array = true;
        } else {
            Item::take(&mut cbor)?.write(&mut expanded);
        }
    }
    has_typed_array.then_some(expanded)
}

/// One item, without the items that are nested in it.
struct Item<'a> {
    first: u8,
    /// The big-endian number after `first`, if there is one.
    number: &'a [u8],
    /// The bytes of a string.
    content: &'a [u8],
}

impl<'a> Item<'a> {
    fn take(cbor: &mut &'a [u8]) -> Option<Self> {
        let first = *cbor.split_off_first()?;
        let info = first & INFO_BITS;
        let number = match info {
            ..ONE_BYTE | INDEFINITE => &[],
            ONE_BYTE..=EIGHT_BYTES => cbor.split_off(..1 << (info - ONE_BYTE))?,
            _ => return None,
        };
        let content_len = match (first & !INFO_BITS, info) {
            (BYTES | TEXT, ..ONE_BYTE) => info.into(),
            (BYTES | TEXT, _) => number.iter().fold(0, |len, &byte| len << 8 | u64::from(byte)),
            _ => 0,
        };
        let content = cbor.split_off(..usize::try_from(content_len).ok()?)?;
        Some(Self { first, number, content })
    }

    fn write(&self, cbor: &mut Vec<u8>) {
        cbor.push(self.first);
        cbor.extend_from_slice(self.number);
        cbor.extend_from_slice(self.content);
    }

    /// Writes this byte string as a list of as many numbers.
    fn write_as_list(&self, cbor: &mut Vec<u8>) {
        cbor.push(ARRAY | self.first & INFO_BITS);
        cbor.extend_from_slice(self.number);
        for &byte in self.content {
            if byte >= ONE_BYTE {
                cbor.push(ONE_BYTE);
            }
            cbor.push(byte);
        }
    }
}
