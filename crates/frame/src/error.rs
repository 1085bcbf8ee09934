//! Errors from validating a header.

use thiserror::Error;

use crate::{ClusterId, Command, Status};

/// The reason why 256 bytes from the peer are not the expected handshake frame.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum HandshakeFrameError {
    /// The frame has the wrong command for this step ([H-8](crate::protocol#h-8),
    /// [H-11](crate::protocol#h-11)).
    #[error("peer sent {found} where the handshake expects {expected}")]
    UnexpectedCommand {
        /// The command that this step expects.
        expected: Command,
        /// The command in the header.
        found: Command,
    },
    /// [H-10](crate::protocol#h-10), [F-2](crate::protocol#f-2): handshake frames are header-only.
    #[error("peer announced a handshake frame of {found} bytes; it is always 256")]
    Size {
        /// The `size` field, in bytes.
        found: u32,
    },
    /// The version byte is neither 0 (version 1) nor 2 ([H-6](crate::protocol#h-6)).
    #[error("peer speaks handshake version byte {found}; this end knows 0 (version 1) and 2")]
    UnsupportedVersion {
        /// The byte at offset 65 of the reserved bytes.
        found: u8,
    },
    /// [H-10](crate::protocol#h-10): a byte that this frame does not use is set.
    #[error("peer set byte {offset} of the handshake frame, which must be zero")]
    UnusedByte {
        /// Offset from the frame's first byte, `0..256`.
        offset: usize,
    },
}

impl HandshakeFrameError {
    /// Returns the status to send in the reject ([H-11](crate::protocol#h-11)).
    pub const fn status(self) -> Status {
        match self {
            Self::UnexpectedCommand { .. } => Status::UNKNOWN_COMMAND,
            Self::UnsupportedVersion { .. } => Status::UNSUPPORTED_VERSION,
            Self::Size { .. } | Self::UnusedByte { .. } => Status::MALFORMED_FRAME,
        }
    }
}

/// The reason why a header is invalid on an established link.
///
/// On receive, the peer caused the error. On send, the caller that built the header did.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum FrameError {
    /// [F-1](crate::protocol#f-1): `size` below 256 or above the frame limit; checked before a body byte is
    /// read.
    #[error("frame announces {found} bytes; it must have at least 256 and at most {limit}")]
    Size {
        /// The `size` field, in bytes.
        found: u32,
        /// The link's frame limit, in bytes.
        limit: u32,
    },
    /// [F-3](crate::protocol#f-3): the frame belongs to another cluster.
    #[error("frame names cluster {found}; this link belongs to {expected}")]
    Cluster {
        /// This link's cluster.
        expected: ClusterId,
        /// The cluster id in the header.
        found: ClusterId,
    },
    /// The command is 0, a handshake command, or otherwise reserved for the transport (section 1.1).
    #[error("{found} is not valid here")]
    Command {
        /// The header's command.
        found: Command,
    },
    /// A byte that is reserved for the transport, or unused in a control frame, is nonzero (section 1).
    #[error("byte {offset} of the header must be zero")]
    UnusedByte {
        /// Offset from the frame's first byte, `0..256`.
        offset: usize,
    },
}

/// A command that is not in an enum declared with [`commands!`](crate::commands).
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[error("unknown command {}", .0.0)]
#[expect(clippy::exhaustive_structs, reason = "`commands!` constructs it in other crates")]
pub struct UnknownCommand(pub Command);
