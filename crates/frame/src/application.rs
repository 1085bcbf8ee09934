//! Validation of the header of an application frame.

use core::ops::Deref;

use crate::header::{HEADER_SIZE_U32, RESERVED_COMMAND_OFFSET, RESERVED_FRAME_OFFSET};
use crate::{ClusterId, CommandClass, FrameError, GenericHeader, Version};

/// The validated header of an application frame. Its `size` is within the limit, its cluster matches the
/// link, and its command is one that the embedder may use.
///
/// It dereferences to [`GenericHeader`]. Only [`check`](Self::check) creates one, so it is never a handshake
/// or control frame.
///
/// ```
/// use replink_frame::{ClusterId, Command, FrameError, GenericHeader, ReplicatedHeader, Version};
///
/// let (ours, limit) = (ClusterId([7; 16]), 64 << 20);
/// let check = |header: &GenericHeader| ReplicatedHeader::check(header, ours, limit, Version::V2).map(|_| ());
/// assert_eq!(check(&GenericHeader::new(ours, Command::PREPARE, 0)), Ok(()));
/// let ping = GenericHeader::new(ours, Command::LINK_PING, 0);
/// assert_eq!(check(&ping), Err(FrameError::Command { found: Command::LINK_PING }));
/// let stray = GenericHeader::new(ClusterId([8; 16]), Command::PREPARE, 0);
/// assert!(matches!(check(&stray), Err(FrameError::Cluster { .. })));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicatedHeader<'a>(&'a GenericHeader);

impl<'a> ReplicatedHeader<'a> {
    /// Validates the header of an application frame, sent or received, on a link of `version`.
    ///
    /// `frame_limit` is in bytes and includes the header.
    ///
    /// # Errors
    ///
    /// Returns the first failed check, in the order size ([F-1](crate::protocol#f-1)), cluster
    /// ([F-3](crate::protocol#f-3)), command (section 1.1), reserved bytes ([F-4](crate::protocol#f-4)).
    #[expect(
        clippy::inline_always,
        reason = "every frame is checked, and a call costs as much as the checks"
    )]
    #[inline(always)]
    pub fn check(
        header: &'a GenericHeader,
        cluster: ClusterId,
        frame_limit: u32,
        version: Version,
    ) -> Result<Self, FrameError> {
        check_size(header, frame_limit)?;
        check_cluster(header, cluster)?;
        if header.command.class() != CommandClass::Embedder {
            return Err(FrameError::Command { found: header.command });
        }
        if version == Version::V1 {
            return Ok(Self(header)); // F-4: version 1 passes the reserved bytes through unchecked.
        }
        match header.first_nonzero(RESERVED_FRAME_OFFSET, RESERVED_COMMAND_OFFSET) {
            Some(offset) => Err(FrameError::UnusedByte { offset }),
            None => Ok(Self(header)),
        }
    }
}

impl Deref for ReplicatedHeader<'_> {
    type Target = GenericHeader;
    #[inline]
    fn deref(&self) -> &GenericHeader {
        self.0
    }
}

/// F-1: the frame size must be between the header size and `limit`.
#[inline]
pub(crate) fn check_size(header: &GenericHeader, limit: u32) -> Result<(), FrameError> {
    let found = header.size.get();
    (HEADER_SIZE_U32..=limit).contains(&found).ok_or(FrameError::Size { found, limit })
}

/// F-3: the frame must carry the link's cluster id.
#[inline]
pub(crate) fn check_cluster(header: &GenericHeader, expected: ClusterId) -> Result<(), FrameError> {
    if header.cluster == expected {
        Ok(())
    } else {
        Err(FrameError::Cluster { expected, found: header.cluster })
    }
}
