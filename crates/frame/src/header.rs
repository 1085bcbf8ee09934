//! The 256-byte header that starts every frame.

use core::fmt;
use core::mem::{align_of, offset_of, size_of};

use zerocopy::little_endian::U32;
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::{ClusterId, Command, ReplicaId};

/// The size of a frame header, in bytes.
pub const HEADER_SIZE: usize = 256;
/// [`HEADER_SIZE`] in the type of the `size` field.
pub(crate) const HEADER_SIZE_U32: u32 = 256;
const _: () = assert!(HEADER_SIZE_U32 as usize == HEADER_SIZE);
/// The offset of `reserved_frame`: 66 bytes reserved for the transport.
pub const RESERVED_FRAME_OFFSET: usize = 62;
/// The offset of `reserved_command`: 128 bytes whose meaning depends on the command.
pub const RESERVED_COMMAND_OFFSET: usize = 128;

/// The header of every frame (section 1). Any 256 bytes can be viewed as a header in place.
///
/// Integers are little-endian and the alignment is 1. This type validates nothing; the typed views in this
/// crate do.
///
/// ```
/// use replink_frame::{ClusterId, Command, GenericHeader};
///
/// let mut header = GenericHeader::new(ClusterId([7; 16]), Command::PREPARE, 4096);
/// header.view = 3.into(); // an application field
/// let received = GenericHeader::view(header.bytes()); // no copy
/// assert_eq!((received.view.get(), received.body_len()), (3, 4096));
/// ```
#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned, Clone, Copy, PartialEq, Eq)]
#[repr(C)]
#[expect(clippy::exhaustive_structs, reason = "the wire format fixes this layout")]
pub struct GenericHeader {
    /// For the embedder's use. The transport never writes it.
    pub checksum: [u8; 16],
    /// For the embedder's use. The transport never writes it.
    pub checksum_body: [u8; 16],
    /// The cluster that the frame belongs to ([F-3](crate::protocol#f-3)).
    pub cluster: ClusterId,
    /// The size of header plus body, in bytes; at least 256 ([F-1](crate::protocol#f-1)).
    pub size: U32,
    /// The embedder's view number.
    pub view: U32,
    /// The embedder's software release.
    pub release: U32,
    /// The type of the frame.
    pub command: Command,
    /// The sender, in handshake and control frames. Otherwise for the embedder's use.
    pub replica: ReplicaId,
    /// Reserved for the transport; must be zero ([F-4](crate::protocol#f-4)).
    pub reserved_frame: [u8; 66],
    /// The fields of a handshake or control frame. Otherwise for the embedder's use, through
    /// [`fields`](Self::fields).
    pub reserved_command: [u8; 128],
}

// Checks the layout against the table in section 1.
const _: () = {
    assert!(size_of::<GenericHeader>() == HEADER_SIZE);
    assert!(align_of::<GenericHeader>() == 1);
    assert!(offset_of!(GenericHeader, checksum) == 0);
    assert!(offset_of!(GenericHeader, checksum_body) == 16);
    assert!(offset_of!(GenericHeader, cluster) == 32);
    assert!(offset_of!(GenericHeader, size) == 48);
    assert!(offset_of!(GenericHeader, view) == 52);
    assert!(offset_of!(GenericHeader, release) == 56);
    assert!(offset_of!(GenericHeader, command) == 60);
    assert!(offset_of!(GenericHeader, replica) == 61);
    assert!(offset_of!(GenericHeader, reserved_frame) == RESERVED_FRAME_OFFSET);
    assert!(offset_of!(GenericHeader, reserved_command) == RESERVED_COMMAND_OFFSET);
};

impl GenericHeader {
    /// Creates a header for a body of `body_len` bytes. Every field but `cluster`, `command` and `size` is
    /// zero.
    ///
    /// # Panics
    ///
    /// Panics if the frame size does not fit in 32 bits. No link can carry such a frame.
    #[inline]
    pub fn new(cluster: ClusterId, command: Command, body_len: usize) -> Self {
        let size =
            u32::try_from(body_len.saturating_add(HEADER_SIZE)).expect("a frame must be smaller than 4 GiB");
        let mut header = Self::new_zeroed();
        header.cluster = cluster;
        header.command = command;
        header.size = size.into();
        header
    }

    /// Views `bytes` as a header, without copying.
    #[inline]
    pub fn view(bytes: &[u8; HEADER_SIZE]) -> &Self {
        zerocopy::transmute_ref!(bytes)
    }

    /// Views `bytes` as a mutable header, without copying.
    #[inline]
    pub fn view_mut(bytes: &mut [u8; HEADER_SIZE]) -> &mut Self {
        zerocopy::transmute_mut!(bytes)
    }

    /// Returns the header's bytes, without copying.
    #[inline]
    pub fn bytes(&self) -> &[u8; HEADER_SIZE] {
        zerocopy::transmute_ref!(self)
    }

    /// Returns the body length that `size` announces, or 0 if `size` is below 256.
    #[inline]
    pub fn body_len(&self) -> usize {
        (self.size.get() as usize).saturating_sub(HEADER_SIZE)
    }

    /// Views the start of `reserved_command` as the caller's own struct, without copying.
    ///
    /// Derive the five traits of the example, which needs this dependency:
    ///
    /// ```toml
    /// zerocopy = { version = "0.8", features = ["derive"] }
    /// ```
    ///
    /// Any bytes are a valid `T`, so this cannot fail. Check `command` to learn which struct the sender
    /// wrote, and validate the values as you would any input from a peer.
    ///
    /// # Examples
    ///
    /// ```
    /// use replink_frame::{ClusterId, Command, GenericHeader};
    /// use zerocopy::little_endian::U64;
    /// use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};
    ///
    /// const APPEND: Command = Command::application(32);
    ///
    /// #[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
    /// #[repr(C)]
    /// struct Append {
    ///     term: U64,
    ///     commit: U64,
    /// }
    ///
    /// let append = Append { term: 3.into(), commit: 41.into() };
    /// let mut header = GenericHeader::new(ClusterId([7; 16]), APPEND, 0).with_fields(&append);
    /// header.fields_mut::<Append>().commit += 1;
    ///
    /// let received: &Append = header.fields();
    /// assert_eq!((received.term.get(), received.commit.get()), (3, 42));
    /// ```
    ///
    /// # Size and alignment
    ///
    /// `T` may have at most 128 bytes. A larger type fails in `cargo build`, though not in `cargo check`:
    ///
    /// ```compile_fail,E0080
    /// # let header = replink_frame::GenericHeader::view(&[0; 256]);
    /// header.fields::<[u8; 129]>();
    /// ```
    ///
    /// A header may lie at any address, so `T` must have alignment 1. Use the integers of
    /// [`zerocopy::little_endian`], which also fix the byte order. A native integer does not compile:
    ///
    /// ```compile_fail,E0277
    /// # let header = replink_frame::GenericHeader::view(&[0; 256]);
    /// header.fields::<u64>();
    /// ```
    ///
    /// # Requests and replies
    ///
    /// `replink-requests` overwrites the last 24 bytes of `reserved_command` in its requests and replies. A
    /// struct of at most 104 bytes stays clear of them, because these methods touch only the bytes of `T`. To
    /// enforce that, write this next to the struct:
    ///
    /// ```text
    /// const _: () = assert!(size_of::<Append>() <= replink_requests::tables::MARK_OFFSET);
    /// ```
    #[inline]
    pub fn fields<T: FromBytes + KnownLayout + Immutable + Unaligned>(&self) -> &T {
        match T::ref_from_bytes(&self.reserved_command[..fields_len::<T>()]) {
            Ok(fields) => fields,
            Err(_) => unreachable!("the slice has the size of `T`, which needs no alignment"),
        }
    }

    /// Like [`fields`](Self::fields), but returns a mutable view.
    ///
    /// ```compile_fail,E0080
    /// # let mut header = *replink_frame::GenericHeader::view(&[0; 256]);
    /// header.fields_mut::<[u8; 129]>(); // too large
    /// ```
    #[inline]
    pub fn fields_mut<T: FromBytes + IntoBytes + KnownLayout + Unaligned>(&mut self) -> &mut T {
        match T::mut_from_bytes(&mut self.reserved_command[..fields_len::<T>()]) {
            Ok(fields) => fields,
            Err(_) => unreachable!("the slice has the size of `T`, which needs no alignment"),
        }
    }

    /// Returns the header with `fields` copied to the start of `reserved_command`. Later bytes are unchanged.
    ///
    /// [`fields`](Self::fields) has an example, and the limits on `T`.
    ///
    /// ```compile_fail,E0080
    /// # let header = *replink_frame::GenericHeader::view(&[0; 256]);
    /// let header = header.with_fields(&[0_u8; 129]); // too large
    /// ```
    #[inline]
    #[must_use = "this returns a new header; use `fields_mut` to change one in place"]
    pub fn with_fields<T: IntoBytes + Immutable + Unaligned>(mut self, fields: &T) -> Self {
        self.reserved_command[..fields_len::<T>()].copy_from_slice(fields.as_bytes());
        self
    }

    /// Returns the offset of the first nonzero header byte in `from..to`.
    #[expect(clippy::inline_always, reason = "with constant bounds, this is a few vector instructions")]
    #[inline(always)]
    pub(crate) fn first_nonzero(&self, from: usize, to: usize) -> Option<usize> {
        let bytes = &self.bytes()[from..to];
        if bytes.iter().fold(0, |all, byte| all | byte) == 0 {
            return None;
        }
        locate_nonzero(bytes, from)
    }
}

/// Returns the size of `T`. Does not compile if `T` is larger than `reserved_command`.
const fn fields_len<T>() -> usize {
    const {
        assert!(
            size_of::<T>() <= HEADER_SIZE - RESERVED_COMMAND_OFFSET,
            "the type is larger than the 128 bytes of `reserved_command`"
        );
    }
    size_of::<T>()
}

/// Locates the nonzero byte. Runs only on the error path.
#[cold]
fn locate_nonzero(bytes: &[u8], from: usize) -> Option<usize> {
    bytes.iter().position(|&byte| byte != 0).map(|index| from + index)
}

impl fmt::Debug for GenericHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GenericHeader")
            .field("command", &self.command)
            .field("cluster", &self.cluster)
            .field("size", &self.size.get())
            .field("view", &self.view.get())
            .field("release", &self.release.get())
            .field("replica", &self.replica)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use zerocopy::little_endian::U64;

    use super::*;

    #[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned, PartialEq, Debug)]
    #[repr(C)]
    struct Vote {
        granted: u8,
        term: U64,
    }

    #[test]
    fn a_mutable_view_changes_the_bytes_in_place() {
        let mut bytes = [0; HEADER_SIZE];
        GenericHeader::view_mut(&mut bytes).reserved_command[1] = 7;
        let mut expected = [0; HEADER_SIZE];
        expected[129] = 7;
        assert_eq!(bytes, expected);
    }

    #[test]
    fn writing_fields_changes_only_their_bytes() {
        let vote = Vote { granted: 1, term: 0x0302.into() };
        let mut header = GenericHeader::view(&[0xff; HEADER_SIZE]).with_fields(&vote);
        let mut expected = [0xff; HEADER_SIZE];
        expected[128..137].copy_from_slice(&[1, 2, 3, 0, 0, 0, 0, 0, 0]);
        assert_eq!((header.bytes(), header.fields()), (&expected, &vote));

        header.fields_mut::<Vote>().term += 1;
        expected[129] = 3;
        assert_eq!(header.bytes(), &expected);
    }

    #[test]
    fn fields_are_read_in_place_at_any_address() {
        let buffer = [1; HEADER_SIZE + 8];
        for offset in 0..8 {
            let header = GenericHeader::view(buffer[offset..].first_chunk().unwrap());
            let vote: &Vote = header.fields();
            assert_eq!(vote.term.get(), 0x0101_0101_0101_0101);
            assert_eq!(vote.as_bytes().as_ptr(), header.reserved_command.as_ptr());
        }
    }

    #[test]
    fn fields_may_be_empty_or_fill_reserved_command() {
        let mut header = GenericHeader::new_zeroed().with_fields(&[9_u8; 128]).with_fields(&());
        assert_eq!(header.fields::<[u8; 128]>(), &[9; 128]);
        assert_eq!(header.fields::<[u8; 0]>(), &[0_u8; 0]);
        assert_eq!(header.fields_mut::<[u8; 0]>(), &[0_u8; 0]);
    }

    /// The sum must not wrap around to a small, valid size.
    #[test]
    #[should_panic(expected = "smaller than 4 GiB")]
    fn body_length_near_usize_max_is_refused() {
        GenericHeader::new(ClusterId([7; 16]), Command::PREPARE, usize::MAX);
    }
}
