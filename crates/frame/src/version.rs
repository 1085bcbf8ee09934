//! The protocol version and its encoding on the wire.

use core::fmt;

/// The protocol version of a link. The dialer requests one explicitly, and there is no fallback
/// ([H-6](crate::protocol#h-6)).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[expect(clippy::exhaustive_enums, reason = "callers must handle every version, including any added later")]
pub enum Version {
    /// The interoperability profile: no flags, no session key, no control frames
    /// ([H-13](crate::protocol#h-13)).
    V1,
    /// The whole transcript is authenticated ([H-5](crate::protocol#h-5)).
    V2,
}

impl Version {
    /// Returns the wire encoding: the byte at offset 65 of a handshake frame's `reserved_command`.
    pub const fn wire(self) -> u8 {
        match self {
            Self::V1 => 0,
            Self::V2 => 2,
        }
    }

    /// Decodes a version byte. Returns `None` for an unknown version.
    pub const fn from_wire(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Self::V1),
            2 => Some(Self::V2),
            _ => None,
        }
    }

    /// Returns 1 or 2, the number used in configuration and messages.
    pub const fn number(self) -> u8 {
        match self {
            Self::V1 => 1,
            Self::V2 => 2,
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.number())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// H-6: only the bytes 0 and 2 are versions.
    #[test]
    fn only_known_version_bytes_decode() {
        for byte in 0..=u8::MAX {
            let expected = match byte {
                0 => Some(Version::V1),
                2 => Some(Version::V2),
                _ => None,
            };
            assert_eq!(Version::from_wire(byte), expected);
            assert!(expected.is_none_or(|version| version.wire() == byte));
        }
    }
}
