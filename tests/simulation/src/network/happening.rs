//! The events on the network's timeline.

use super::operations::OperationId;
use super::{DriverId, EndId, RESEND, State};

/// An event scheduled for a point in virtual time.
#[derive(Clone, Copy, Debug)]
pub(super) enum Happening {
    /// A packet reaches its destination, or is retransmitted later if that direction is blocked.
    Comes(News),
    /// The keepalive timer of an end fires.
    Wonders { end: EndId },
    /// A ready operation is executed.
    CarriesOut(OperationId),
    /// An operation's completion becomes visible to its driver.
    IsTold(OperationId),
    /// The name server answers a query.
    IsFound { question: u64 },
    /// A driver wakes spuriously.
    Wakes(DriverId),
}

/// A packet in flight.
#[derive(Clone, Copy, Debug)]
pub(super) enum News {
    /// Data or a FIN sent by `from`.
    Arrives { from: EndId },
    /// Tells the sender at `end` that buffer space is available.
    HasRoom { end: EndId },
    /// A connection request.
    Knocks { connection: u64 },
    /// The answer to a connection request.
    Answered { connection: u64, refused: bool },
    /// A reset sent by `from`.
    Resets { from: EndId },
    /// Tells the sender at `end` how many bytes were received.
    Acknowledges { end: EndId, up_to: u64 },
    /// A probe sent by `from` to check that the peer host is alive.
    Asks { from: EndId },
    /// The answer to a probe sent by `end`.
    Replies { end: EndId },
}

impl From<News> for Happening {
    fn from(news: News) -> Self {
        Self::Comes(news)
    }
}

impl State {
    pub(super) fn schedule(&mut self, at: u64, happening: impl Into<Happening>) {
        self.happenings += 1;
        self.timeline.insert((at, self.happenings), happening.into());
    }

    pub(super) fn happen(&mut self, happening: Happening) {
        match happening {
            Happening::Comes(news) => self.come(news),
            Happening::Wonders { end } => self.wonder(end),
            Happening::CarriesOut(operation) => self.carry_out(operation),
            Happening::IsTold(operation) => self.tell(operation),
            Happening::IsFound { question } => self.find_name(question),
            Happening::Wakes(driver) => self.wake(driver),
        }
    }

    fn come(&mut self, news: News) {
        let (connection, sender) = match news {
            News::Arrives { from } | News::Resets { from } | News::Asks { from } => {
                (from.connection, from.side)
            }
            // These packets name their receiver, so the sender is the other end.
            News::HasRoom { end } | News::Acknowledges { end, .. } | News::Replies { end } => {
                (end.connection, 1 - end.side)
            }
            News::Knocks { connection } => (connection, 0),
            News::Answered { connection, .. } => (connection, 1),
        };
        let Some(known) = self.connections.get(&connection) else { return };
        let (from, to) = (known.ends[sender].host, known.ends[1 - sender].host);
        if !self.weather.passes(from, to) {
            let again = self.now + RESEND;
            return self.schedule(again, news);
        }
        match news {
            News::Arrives { from } => self.arrive(from),
            News::HasRoom { end } => self.report(end, false, true),
            News::Knocks { connection } => self.knock(connection),
            News::Answered { connection, refused } => self.answer(connection, refused),
            News::Resets { from } => self.suffer_reset(from.peer()),
            News::Acknowledges { end, up_to } => self.hear_acknowledgement(end, up_to),
            News::Asks { from } => self.be_asked(from),
            News::Replies { end } => self.hear_answer(end),
        }
    }
}
