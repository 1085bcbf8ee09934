//! Payloads that say what they are, so that their receiver can detect any change or mix-up.

use std::sync::LazyLock;

use bytes::{Buf, BufMut, Bytes};
use replink_sim::Random;

/// The length of the shortest payload: the item, the part and the length.
pub(crate) const LEN_MIN: usize = 12;

/// The length of the longest payload.
const LEN_MAX: usize = 200_000;

/// The number of offsets at which a payload's filler can start.
const OFFSETS: usize = 251;

/// Identifies a message or a request. It is an index into the ledger.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ItemId(pub(crate) u32);

/// What a payload is to its item.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Content {
    /// The message or request itself.
    Item,
    /// A single reply.
    Reply,
    /// The part of a stream with this index.
    Part(u32),
}

/// Returns a payload of `len` bytes, which is at least [`LEN_MIN`].
pub(crate) fn write(item: ItemId, content: Content, len: usize) -> Bytes {
    let code = match content {
        Content::Item => 0,
        Content::Reply => 1,
        Content::Part(index) => index + 2,
    };
    let mut payload = Vec::with_capacity(len);
    for field in [item.0, code, u32::try_from(len).unwrap()] {
        payload.put_u32(field);
    }
    payload.extend_from_slice(filler(item, code, len));
    payload.into()
}

/// Returns what a payload is, or `None` if [`write`] did not make it.
pub(crate) fn read(mut payload: &[u8]) -> Option<(ItemId, Content)> {
    let len = Some(payload.len()).filter(|len| (LEN_MIN..=LEN_MAX).contains(len))?;
    let (item, code, written_len) = (ItemId(payload.get_u32()), payload.get_u32(), payload.get_u32());
    let content = match code {
        0 => Content::Item,
        1 => Content::Reply,
        _ => Content::Part(code - 2),
    };
    (written_len as usize == len && payload == filler(item, code, len)).then_some((item, content))
}

fn filler(item: ItemId, code: u32, len: usize) -> &'static [u8] {
    static BYTES: LazyLock<Vec<u8>> = LazyLock::new(|| Random::new(0).bytes(OFFSETS + LEN_MAX));
    &BYTES[item.0.wrapping_add(code) as usize % OFFSETS..][..len - LEN_MIN]
}
