//! The three handshake frames (section 2): [`Hello`], [`Challenge`] and [`Finish`].

use core::fmt;
use core::mem::{offset_of, size_of};

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::header::{HEADER_SIZE, HEADER_SIZE_U32, RESERVED_COMMAND_OFFSET, RESERVED_FRAME_OFFSET};
use crate::{ClusterId, Command, Flags, GenericHeader, HandshakeFrameError, ReplicaId, Status, Version};

/// The public id of a key: 8 bytes derived from the secret that reveal nothing about it
/// ([H-5](crate::protocol#h-5)).
#[derive(
    FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned, Clone, Copy, PartialEq, Eq, Hash, Default,
)]
#[repr(transparent)]
#[expect(clippy::exhaustive_structs, reason = "the wire format fixes this value")]
pub struct KeyId(pub [u8; 8]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyId({self})")
    }
}

/// The layout of `reserved_command` in a handshake frame (section 2). Version 1 uses only the first three
/// fields.
#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned, Clone, Copy, PartialEq, Eq, Debug)]
#[repr(C)]
#[expect(clippy::exhaustive_structs, reason = "the wire format fixes this layout")]
pub struct HandshakeFields {
    /// The sender's nonce; zero on a Finish and on an unauthenticated reject.
    pub nonce: [u8; 32],
    /// The sender's MAC; zero on a Hello and on an unauthenticated reject.
    pub mac: [u8; 32],
    /// 0, except in a reject, which is a Challenge with a nonzero status.
    pub status: Status,
    /// 0 for version 1, or 2.
    pub version: u8,
    /// The offered flags in a Hello, and the selected flags in the other frames.
    pub flags: U16,
    /// In a `busy` or `draining` reject, how long to wait before retrying, in milliseconds.
    pub retry_after_ms: U32,
    /// The key that the dialer uses.
    pub key_id: KeyId,
    /// The X25519 share when [`Flags::EPHEMERAL`] is offered or selected.
    pub ephemeral: [u8; 32],
    /// A random number that identifies the sender's process.
    pub incarnation: U64,
    /// The link's index among the parallel links between the two replicas.
    pub lane: U16,
    /// Must be zero.
    pub unused: [u8; 6],
}

const _: () = {
    assert!(size_of::<HandshakeFields>() == 128);
    assert!(offset_of!(HandshakeFields, nonce) == 0);
    assert!(offset_of!(HandshakeFields, mac) == 32);
    assert!(offset_of!(HandshakeFields, status) == 64);
    assert!(offset_of!(HandshakeFields, version) == 65);
    assert!(offset_of!(HandshakeFields, flags) == 66);
    assert!(offset_of!(HandshakeFields, retry_after_ms) == 68);
    assert!(offset_of!(HandshakeFields, key_id) == 72);
    assert!(offset_of!(HandshakeFields, ephemeral) == 80);
    assert!(offset_of!(HandshakeFields, incarnation) == 112);
    assert!(offset_of!(HandshakeFields, lane) == 120);
    assert!(offset_of!(HandshakeFields, unused) == 122);
};

impl HandshakeFields {
    /// Views the `reserved_command` of any header as handshake fields, without copying or validating.
    pub fn view(header: &GenericHeader) -> &Self {
        zerocopy::transmute_ref!(&header.reserved_command)
    }

    /// Returns the offered or selected flags.
    pub fn flags(&self) -> Flags {
        Flags(self.flags.get())
    }
}

/// The length of the predecessor's tag, at the start of `reserved_frame`.
const TAG_LEN: usize = 32;

/// The fields that may be nonzero in a given frame.
#[expect(clippy::struct_excessive_bools, reason = "one row of the table in section 2")]
struct UsedFields {
    nonce: bool,
    mac: bool,
    status: bool,
    flags: bool,
    retry_after: bool,
    ephemeral: bool,
    tag: bool,
}

/// Runs the checks of H-11 that need only the frame, in order: command, size, version, unused bytes.
fn check(
    header: &GenericHeader,
    expected: Command,
    used: impl FnOnce(&HandshakeFields) -> UsedFields,
) -> Result<(), HandshakeFrameError> {
    if header.command != expected {
        // H-8: the command identifies a frame, not its position in the stream.
        return Err(HandshakeFrameError::UnexpectedCommand { expected, found: header.command });
    }
    if header.size.get() != HEADER_SIZE_U32 {
        // H-10: a handshake frame has no body.
        return Err(HandshakeFrameError::Size { found: header.size.get() });
    }
    let fields = HandshakeFields::view(header);
    // H-6: nothing falls back to another version.
    let version = Version::from_wire(fields.version)
        .ok_or(HandshakeFrameError::UnsupportedVersion { found: fields.version })?;
    let used = used(fields);

    // H-10: find the first nonzero unused byte, in offset order.
    let field = |offset: usize, len: usize, in_use: bool| {
        let from = RESERVED_COMMAND_OFFSET + offset;
        if in_use { None } else { header.first_nonzero(from, from + len) }
    };
    let release = offset_of!(GenericHeader, release);
    let v2 = version == Version::V2;
    let tag_len = if v2 && used.tag { TAG_LEN } else { 0 };
    let unused = header
        .first_nonzero(0, 32)
        .or_else(|| header.first_nonzero(offset_of!(GenericHeader, view), release))
        .or_else(|| if v2 { None } else { header.first_nonzero(release, release + 4) })
        .or_else(|| header.first_nonzero(RESERVED_FRAME_OFFSET + tag_len, RESERVED_COMMAND_OFFSET))
        .or_else(|| field(0, 32, used.nonce))
        .or_else(|| field(32, 32, used.mac))
        .or_else(|| field(64, 1, used.status))
        .or_else(|| field(66, 2, v2 && used.flags))
        .or_else(|| field(68, 4, v2 && used.retry_after))
        .or_else(|| field(72, 8, v2)) // key_id
        .or_else(|| field(80, 32, v2 && used.ephemeral))
        .or_else(|| field(112, 10, v2)) // incarnation, lane
        .or_else(|| field(122, 6, false));
    match unused {
        Some(offset) => Err(HandshakeFrameError::UnusedByte { offset }),
        None => Ok(()),
    }
}

macro_rules! handshake_frame {
    ($(#[$doc:meta])* $name:ident, $command:expr, $used:expr) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq)]
        #[repr(transparent)]
        pub struct $name(GenericHeader);

        impl $name {
            /// This frame's command.
            pub const COMMAND: Command = $command;

            /// Parses and validates the frame.
            ///
            /// # Errors
            ///
            /// Returns the first failed check, in the order command, size, version, unused bytes
            /// ([H-10](crate::protocol#h-10), [H-11](crate::protocol#h-11)).
            pub fn parse(bytes: &[u8; HEADER_SIZE]) -> Result<Self, HandshakeFrameError> {
                let header = GenericHeader::view(bytes);
                check(header, $command, $used)?;
                Ok(Self(*header))
            }

            /// Creates a frame from `sender` with all other fields zero.
            pub fn new(cluster: ClusterId, sender: ReplicaId, version: Version) -> Self {
                let mut header = GenericHeader::new(cluster, $command, 0);
                header.replica = sender;
                let mut frame = Self(header);
                frame.fields_mut().version = version.wire();
                frame
            }

            /// Returns the handshake version of the frame.
            pub fn version(&self) -> Version {
                // `parse` and `new` allow only known versions. An unknown one written through `fields_mut`
                // reads as the newest.
                Version::from_wire(self.fields().version).unwrap_or(Version::V2)
            }

            /// Returns the whole header.
            pub fn header(&self) -> &GenericHeader {
                &self.0
            }

            /// Returns the sender's software release, which is zero in version 1.
            pub fn release(&self) -> u32 {
                self.0.release.get()
            }

            /// Sets the sender's software release.
            pub fn set_release(&mut self, release: u32) {
                self.0.release = release.into();
            }

            /// Returns the replica id that the sender claims.
            pub fn sender(&self) -> ReplicaId {
                self.0.replica
            }

            /// Returns the cluster id.
            pub fn cluster(&self) -> ClusterId {
                self.0.cluster
            }

            /// Returns the handshake fields.
            pub fn fields(&self) -> &HandshakeFields {
                HandshakeFields::view(&self.0)
            }

            /// Returns the handshake fields for modification.
            pub fn fields_mut(&mut self) -> &mut HandshakeFields {
                zerocopy::transmute_mut!(&mut self.0.reserved_command)
            }

            /// Returns the frame's 256 bytes.
            pub fn bytes(&self) -> &[u8; HEADER_SIZE] {
                self.0.bytes()
            }

            /// Returns a copy with the `mac` field zeroed: `zero(f)` in [H-5](crate::protocol#h-5).
            pub fn without_mac(&self) -> Self {
                let mut copy = *self;
                copy.fields_mut().mac = [0; 32];
                copy
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let fields = self.fields();
                f.debug_struct(stringify!($name))
                    .field("sender", &self.sender())
                    .field("cluster", &self.cluster())
                    .field("version", &self.version())
                    .field("status", &fields.status)
                    .field("flags", &fields.flags())
                    .field("key_id", &fields.key_id)
                    .field("incarnation", &fields.incarnation.get())
                    .field("lane", &fields.lane.get())
                    .finish_non_exhaustive()
            }
        }
    };
}

handshake_frame! {
    /// The dialer's first frame, with its nonce and the features that it offers.
    Hello, Command::REPLICA_HELLO, |fields| UsedFields {
        nonce: true,
        mac: false,
        status: false,
        flags: true,
        retry_after: false,
        ephemeral: fields.flags().contains(Flags::EPHEMERAL),
        tag: false,
    }
}

handshake_frame! {
    /// The acceptor's reply, with its nonce, its MAC and the features that it selects. With a nonzero status,
    /// this frame is a reject ([H-7](crate::protocol#h-7)).
    Challenge, Command::REPLICA_CHALLENGE, |fields| {
        let ok = fields.status.is_ok();
        let authenticated = ok || fields.version == Version::V2.wire();
        UsedFields {
            nonce: authenticated,
            mac: authenticated,
            status: true,
            flags: ok,
            // D-8: a status from a newer protocol version may also carry a retry delay.
            retry_after: fields.status.carries_retry() || fields.status.name().is_none(),
            ephemeral: ok && fields.flags().contains(Flags::EPHEMERAL),
            tag: ok && fields.flags().contains(Flags::RENEWAL),
        }
    }
}

handshake_frame! {
    /// The dialer's last frame, with the MAC that authenticates it.
    Finish, Command::REPLICA_FINISH, |fields| UsedFields {
        nonce: false,
        mac: true,
        status: false,
        flags: true,
        retry_after: false,
        ephemeral: false,
        tag: fields.flags().contains(Flags::RENEWAL),
    }
}

macro_rules! predecessor_tag {
    ($($name:ident)*) => {$(
        impl $name {
            /// Returns the tag of the link that the sender would continue ([R-1](crate::protocol#r-1)). It is zero without
            /// [`Flags::RENEWAL`].
            pub fn predecessor_tag(&self) -> [u8; TAG_LEN] {
                core::array::from_fn(|index| self.0.reserved_frame[index])
            }

            /// Sets that tag.
            pub fn set_predecessor_tag(&mut self, tag: [u8; TAG_LEN]) {
                self.0.reserved_frame[..TAG_LEN].copy_from_slice(&tag);
            }
        }
    )*};
}

predecessor_tag!(Challenge Finish);

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId([7; 16]);

    fn assert_zero_bytes_are_checked(
        valid: &[u8; 256],
        parse: impl Fn(&[u8; 256]) -> Result<(), HandshakeFrameError>,
    ) {
        // Setting any zero byte must fail, except in the cluster, size, command, replica and version fields.
        // Callers fill the other valid fields with nonzero bytes to exempt them.
        let exempt = |i: usize| {
            (32..52).contains(&i) || i == 60 || i == 61 || i == 128 + offset_of!(HandshakeFields, version)
        };
        for i in 0..256 {
            let mut bytes = *valid;
            if exempt(i) || bytes[i] != 0 {
                continue;
            }
            bytes[i] = 1;
            assert_eq!(parse(&bytes), Err(HandshakeFrameError::UnusedByte { offset: i }));
        }
    }

    #[test]
    fn v1_hello_has_a_nonce_and_nothing_else() {
        let mut hello = Hello::new(CLUSTER, ReplicaId(1), Version::V1);
        hello.fields_mut().nonce = [9; 32];
        assert_eq!(Hello::parse(hello.bytes()), Ok(hello));
        assert_zero_bytes_are_checked(hello.bytes(), |b| Hello::parse(b).map(drop));
    }

    #[test]
    fn v2_finish_has_no_nonce_status_retry_or_share() {
        let mut finish = Finish::new(CLUSTER, ReplicaId(1), Version::V2);
        finish.set_release(0x0101_0101);
        *finish.fields_mut() = HandshakeFields {
            mac: [9; 32],
            flags: 0x0101.into(),
            key_id: KeyId([1; 8]),
            incarnation: 0x0101_0101_0101_0101.into(),
            lane: 0x0101.into(),
            ..*finish.fields()
        };
        assert_eq!(Finish::parse(finish.bytes()), Ok(finish));
        assert_zero_bytes_are_checked(finish.bytes(), |b| Finish::parse(b).map(drop));
    }

    #[test]
    fn v1_reject_has_a_status_and_nothing_else() {
        let mut reject = Challenge::new(CLUSTER, ReplicaId(2), Version::V1);
        reject.fields_mut().status = Status::CLUSTER_MISMATCH;
        assert_eq!(Challenge::parse(reject.bytes()), Ok(reject));
        assert_zero_bytes_are_checked(reject.bytes(), |b| Challenge::parse(b).map(drop));
    }

    #[test]
    fn retry_after_is_allowed_only_for_busy_draining_and_unknown_statuses() {
        let parse_with = |code| {
            let mut reject = Challenge::new(CLUSTER, ReplicaId(2), Version::V2);
            reject.fields_mut().status = Status(code);
            reject.fields_mut().retry_after_ms = 250.into();
            Challenge::parse(reject.bytes()).is_ok()
        };
        let allowed: [bool; 16] = core::array::from_fn(|code| parse_with(u8::try_from(code).unwrap_or(0)));
        let expected: [bool; 16] = core::array::from_fn(|code| matches!(code, 9 | 10 | 15));
        assert_eq!(allowed, expected);
    }

    #[test]
    fn ephemeral_share_requires_the_ephemeral_flag() {
        let mut hello = Hello::new(CLUSTER, ReplicaId(0), Version::V2);
        hello.fields_mut().ephemeral = [5; 32];
        assert_eq!(Hello::parse(hello.bytes()), Err(HandshakeFrameError::UnusedByte { offset: 208 }));
        hello.fields_mut().flags = Flags::EPHEMERAL.0.into();
        assert!(Hello::parse(hello.bytes()).is_ok());
    }

    #[test]
    fn errors_come_in_the_order_of_h_11() {
        let mut bytes = [0xff; 256];
        let parse = |bytes: &[u8; 256]| Hello::parse(bytes).map_err(HandshakeFrameError::status).map(drop);
        assert_eq!(parse(&bytes), Err(Status::UNKNOWN_COMMAND));
        bytes[60] = 14;
        assert_eq!(parse(&bytes), Err(Status::MALFORMED_FRAME)); // size
        bytes[48..52].copy_from_slice(&256u32.to_le_bytes());
        assert_eq!(parse(&bytes), Err(Status::UNSUPPORTED_VERSION));
        bytes[193] = 2;
        assert_eq!(parse(&bytes), Err(Status::MALFORMED_FRAME)); // unused bytes
    }
}
