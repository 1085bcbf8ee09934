//! The server's own header and buffer types. Nothing here depends on replink.

use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes, KnownLayout};

pub(crate) const PREPARE: u8 = 6;
pub(crate) const PREPARE_OK: u8 = 7;
pub(crate) const COMMIT: u8 = 9;

const PAGE_SIZE: usize = 4096;

/// The first 256 bytes of every message. The fields up to `reserved_frame` are those that the protocol
/// prescribes.
#[derive(FromBytes, IntoBytes, KnownLayout, Immutable)]
#[repr(C)]
pub(crate) struct Header {
    checksums: [u8; 32],
    pub(crate) cluster: [u8; 16],
    size: U32,
    view: U32,
    release: U32,
    pub(crate) command: u8,
    replica: u8,
    reserved_frame: [u8; 66],
    pub(crate) op: U64,
    reserved: [u8; 120],
}

#[derive(FromBytes, IntoBytes, Immutable, Clone)]
#[repr(C, align(4096))]
struct Page([u8; PAGE_SIZE]);

/// A header and its body, aligned for a write with `O_DIRECT`.
pub(crate) struct Message {
    pages: Vec<Page>,
    len: usize,
}

impl Message {
    pub(crate) fn zeroed(len: usize) -> Self {
        Self { pages: vec![Page::new_zeroed(); len.div_ceil(PAGE_SIZE)], len }
    }

    pub(crate) fn new(cluster: [u8; 16], command: u8, op: u64, body_len: u32) -> Self {
        let size = body_len + 256;
        let header = Header { cluster, size: size.into(), command, op: op.into(), ..Header::new_zeroed() };
        let mut message = Self::zeroed(size as usize);
        message.as_mut()[..256].copy_from_slice(header.as_bytes());
        message
    }

    pub(crate) fn header(&self) -> &Header {
        Header::ref_from_prefix(self.as_ref()).expect("a message begins with a header").0
    }

    pub(crate) fn shorten(&mut self, len: usize) {
        self.len = self.len.min(len);
    }
}

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.pages.as_bytes()[..self.len]
    }
}

impl AsMut<[u8]> for Message {
    fn as_mut(&mut self) -> &mut [u8] {
        &mut self.pages.as_mut_bytes()[..self.len]
    }
}
