//! The pair of commands that identifies requests and replies.

use replink_frame::{Command, CommandClass, GenericHeader};

/// The two commands that identify requests and replies. All replicas must use the same pair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Commands {
    request: Command,
    reply: Command,
}

impl Commands {
    /// Creates a pair from two application commands.
    ///
    /// # Panics
    ///
    /// Panics if they are equal, or if either is reserved for the transport (section 1.1 of the protocol). In
    /// a constant, that is a compile error.
    pub const fn new(request: Command, reply: Command) -> Self {
        assert!(
            matches!(request.class(), CommandClass::Embedder),
            "the command is reserved for the transport"
        );
        assert!(matches!(reply.class(), CommandClass::Embedder), "the command is reserved for the transport");
        assert!(request.0 != reply.0, "request and reply must be different commands");
        Self { request, reply }
    }

    /// Returns the request command, whose frames go to [`Answers`](crate::tables::Answers).
    pub const fn request(self) -> Command {
        self.request
    }

    /// Returns the reply command, whose frames go to [`Requests`](crate::tables::Requests).
    pub const fn reply(self) -> Command {
        self.reply
    }

    /// Returns whether a frame should go to [`Answers`](crate::tables::Answers).
    pub fn is_request(self, header: &GenericHeader) -> bool {
        header.command == self.request
    }

    /// Returns whether a frame should go to [`Requests`](crate::tables::Requests).
    pub fn is_reply(self, header: &GenericHeader) -> bool {
        header.command == self.reply
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMANDS: Commands = Commands::new(Command(100), Command(101));

    #[test]
    fn frames_are_classified_by_command() {
        let header = |command| GenericHeader::new(replink_frame::ClusterId([7; 16]), Command(command), 0);
        let kinds = [99, 100, 101].map(|command| {
            let header = header(command);
            (COMMANDS.is_request(&header), COMMANDS.is_reply(&header))
        });
        assert_eq!(kinds, [(false, false), (true, false), (false, true)]);
    }

    #[test]
    #[should_panic(expected = "reserved for the transport")]
    fn transport_commands_are_refused() {
        let _ = Commands::new(Command::LINK_PING, Command(101));
    }

    #[test]
    #[should_panic(expected = "different commands")]
    fn equal_commands_are_refused() {
        let _ = Commands::new(Command(100), Command(100));
    }
}
