//! The [`commands!`](crate::commands) macro, which declares the commands of an application protocol.

/// Declares the commands of an application protocol as an enum, and checks their numbers at compile time.
///
/// The enum is `repr(u8)` and derives `Clone`, `Copy`, `PartialEq`, `Eq`, `Hash` and `Debug`. It converts to
/// a [`Command`](crate::Command) with `From`, or with its `const fn command`. It converts back with
/// `TryFrom`, which returns [`UnknownCommand`](crate::UnknownCommand) for any other number.
///
/// # Examples
///
/// ```
/// use replink_frame::{ClusterId, Command, GenericHeader};
///
/// replink_frame::commands! {
///     /// The messages of Raft.
///     pub enum Raft {
///         RequestVote = 32,
///         AppendEntries = 33,
///     }
/// }
///
/// let header = GenericHeader::new(ClusterId([7; 16]), Raft::AppendEntries.into(), 0);
/// assert_eq!(Raft::try_from(header.command), Ok(Raft::AppendEntries));
/// // A peer with a newer release may send a command that this one does not know.
/// assert!(Raft::try_from(Command(34)).is_err());
/// ```
///
/// The numbers 0, 14 to 16 and 248 to 255 are reserved, and do not compile:
///
/// ```compile_fail,E0080
/// replink_frame::commands! {
///     pub enum Raft {
///         RequestVote = 13,
///         AppendEntries = 14,
///     }
/// }
/// ```
///
/// Neither does a number that appears twice:
///
/// ```compile_fail,E0081
/// replink_frame::commands! {
///     pub enum Raft {
///         RequestVote = 32,
///         AppendEntries = 32,
///     }
/// }
/// ```
#[macro_export]
macro_rules! commands {
    (
        $(#[$attribute:meta])*
        $visibility:vis enum $name:ident {
            $($(#[$variant_attribute:meta])* $variant:ident = $number:expr),+ $(,)?
        }
    ) => {
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        $(#[$attribute])*
        #[repr(u8)]
        $visibility enum $name {
            $($(#[$variant_attribute])* $variant = $number),+
        }

        $(const _: () = ::core::assert!(
            ::core::matches!($name::$variant.command().class(), $crate::CommandClass::Embedder),
            ::core::concat!(
                "`", ::core::stringify!($name), "::", ::core::stringify!($variant),
                "` has a reserved command number; use 1 to 13 or 17 to 247",
            ),
        );)+

        impl $name {
            /// Returns the command byte of this variant.
            #[inline]
            $visibility const fn command(self) -> $crate::Command {
                $crate::Command(self as u8)
            }
        }

        impl ::core::convert::From<$name> for $crate::Command {
            #[inline]
            fn from(command: $name) -> Self {
                command.command()
            }
        }

        impl ::core::convert::TryFrom<$crate::Command> for $name {
            type Error = $crate::UnknownCommand;

            #[inline]
            fn try_from(command: $crate::Command) -> ::core::result::Result<Self, $crate::UnknownCommand> {
                $(if command == Self::$variant.command() {
                    return ::core::result::Result::Ok(Self::$variant);
                })+
                ::core::result::Result::Err($crate::UnknownCommand(command))
            }
        }
    };
}

#[cfg(test)]
mod tests {
    extern crate std;

    use std::string::ToString;

    use crate::{Command, UnknownCommand};

    commands! {
        /// Uses the numbers next to the reserved ones.
        #[derive(PartialOrd, Ord)]
        enum Edge {
            /// A variant may have a doc comment.
            First = 1,
            BeforeHandshake = Command::EVICTION.0,
            AfterHandshake = 17,
            // This name must not clash with `TryFrom::Error`.
            Error = 247
        }
    }

    #[test]
    fn only_declared_numbers_convert_to_the_enum() {
        let declared =
            [(1, Edge::First), (13, Edge::BeforeHandshake), (17, Edge::AfterHandshake), (247, Edge::Error)];
        for number in 0..=255 {
            let command = Command(number);
            match declared.iter().find(|(declared, _)| *declared == number) {
                Some(&(_, variant)) => {
                    assert_eq!((Edge::try_from(command), Command::from(variant)), (Ok(variant), command));
                }
                None => assert_eq!(Edge::try_from(command), Err(UnknownCommand(command))),
            }
        }
    }

    #[test]
    fn unknown_command_is_reported_by_its_number() {
        // The number is `Prepare` in Viewstamped Replication, which would mislead in another protocol.
        assert_eq!(Edge::try_from(Command(6)).unwrap_err().to_string(), "unknown command 6");
    }
}
