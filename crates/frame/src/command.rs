//! The command byte of a header, which identifies the type of a frame.

use core::fmt;

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// The type of a frame: one header byte, which may have any value.
///
/// The transport interprets only the handshake and control commands, and delivers application commands
/// unchanged. The Viewstamped Replication names are a convenience for embedders. Other protocols declare
/// their own commands with [`commands!`](crate::commands) or [`Command::application`], and may reuse those
/// numbers.
#[derive(
    FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned, Clone, Copy, PartialEq, Eq, Hash, Default,
)]
#[repr(transparent)]
#[expect(clippy::exhaustive_structs, reason = "the wire format fixes this value")]
pub struct Command(pub u8);

/// The layer that owns a [`Command`]. Each of the 256 values is in exactly one class.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_enums, reason = "callers must handle every class, including any added later")]
pub enum CommandClass {
    /// `0`: never valid on a link.
    Reserved,
    /// The three handshake frames. They are valid only during the handshake, except for a late reject
    /// ([H-9](crate::protocol#h-9)).
    Handshake,
    /// `LinkPing`, `LinkPong`, `LinkGoodbye`: version 2 control frames.
    Control,
    /// The unassigned values in `248..=255`, reserved for the transport.
    TransportReserved,
    /// Application commands, which the transport delivers unchanged.
    Embedder,
}

macro_rules! named_commands {
    ($($(#[$doc:meta])* $name:ident = $value:literal, $label:literal;)*) => {
        impl Command {
            $($(#[$doc])* pub const $name: Self = Self($value);)*

            /// Returns the conventional name of the command, if it has one.
            pub const fn name(self) -> Option<&'static str> {
                match self.0 {
                    $($value => Some($label),)*
                    _ => None,
                }
            }
        }
    };
}

named_commands! {
    /// An application-level liveness check between replicas.
    PING = 1, "Ping";
    /// Answer to [`Command::PING`].
    PONG = 2, "Pong";
    /// A liveness check from a client.
    PING_CLIENT = 3, "PingClient";
    /// Answer to [`Command::PING_CLIENT`].
    PONG_CLIENT = 4, "PongClient";
    /// A client's request.
    REQUEST = 5, "Request";
    /// The primary's proposal of an operation.
    PREPARE = 6, "Prepare";
    /// A backup's acknowledgement of a [`Command::PREPARE`].
    PREPARE_OK = 7, "PrepareOk";
    /// The answer to a client.
    REPLY = 8, "Reply";
    /// The primary's commit point.
    COMMIT = 9, "Commit";
    /// First message of a view change.
    START_VIEW_CHANGE = 10, "StartViewChange";
    /// Vote for the new view's primary.
    DO_VIEW_CHANGE = 11, "DoViewChange";
    /// The new primary's log.
    START_VIEW = 12, "StartView";
    /// The end of a client's session.
    EVICTION = 13, "Eviction";
    /// First handshake frame: the dialer's nonce.
    REPLICA_HELLO = 14, "ReplicaHello";
    /// Second handshake frame: the acceptor's nonce and MAC, or a reject.
    REPLICA_CHALLENGE = 15, "ReplicaChallenge";
    /// Third handshake frame: the dialer's MAC.
    REPLICA_FINISH = 16, "ReplicaFinish";
    /// The transport's own keepalive.
    LINK_PING = 250, "LinkPing";
    /// Answer to [`Command::LINK_PING`].
    LINK_PONG = 251, "LinkPong";
    /// The sender is closing the link gracefully.
    LINK_GOODBYE = 252, "LinkGoodbye";
}

impl Command {
    /// Creates an application command, and checks that `number` is not reserved.
    ///
    /// [`commands!`](crate::commands) declares a whole set of commands, and also rules out duplicates.
    ///
    /// # Panics
    ///
    /// Panics if `number` is 0, 14 to 16 or 248 to 255. In a constant, that is a compile error. For a byte
    /// from a peer, check [`class`](Self::class) instead.
    ///
    /// # Examples
    ///
    /// ```
    /// use replink_frame::Command;
    ///
    /// const GOSSIP: Command = Command::application(32);
    /// assert_eq!(GOSSIP, Command(32));
    /// ```
    ///
    /// ```compile_fail,E0080
    /// use replink_frame::Command;
    ///
    /// const GOSSIP: Command = Command::application(250);
    /// ```
    #[track_caller]
    pub const fn application(number: u8) -> Self {
        let command = Self(number);
        assert!(
            matches!(command.class(), CommandClass::Embedder),
            "the command number is reserved; use 1 to 13 or 17 to 247"
        );
        command
    }

    /// Returns the class of this command.
    #[inline]
    pub const fn class(self) -> CommandClass {
        match self.0 {
            0 => CommandClass::Reserved,
            14..=16 => CommandClass::Handshake,
            250..=252 => CommandClass::Control,
            248..=255 => CommandClass::TransportReserved,
            _ => CommandClass::Embedder,
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => write!(f, "{name} ({})", self.0),
            None => write!(f, "command {}", self.0),
        }
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_has_one_class() {
        let count = |class| (0..=255).filter(|&value| Command(value).class() == class).count();
        assert_eq!(count(CommandClass::Reserved), 1);
        assert_eq!(count(CommandClass::Handshake), 3);
        assert_eq!(count(CommandClass::Control), 3);
        assert_eq!(count(CommandClass::TransportReserved), 5);
        assert_eq!(count(CommandClass::Embedder), 256 - 12);
    }

    #[test]
    fn application_commands_are_exactly_the_documented_numbers() {
        extern crate std;
        for number in 0..=255 {
            let created = std::panic::catch_unwind(|| Command::application(number)).ok();
            assert_eq!(created, matches!(number, 1..=13 | 17..=247).then_some(Command(number)));
        }
    }
}
