//! [`Reader`]: the one read that a link has in flight.

use std::task::{Context, Poll, ready};
use std::time::Instant;

use compio::BufResult;
use replink_transport::codec::Inbound;
use replink_transport::live::LiveLink;
use replink_transport::memory::ReceiveMemory;

use super::in_flight::InFlight;
use crate::duplex::Duplex;
use crate::sys::Room;

/// The size of a read on an idle link, which holds no receive buffer, and of a read whose bytes are discarded. It fits a
/// few control frames.
const SMALL_READ_LEN: usize = 1024;

#[derive(Default)]
pub(super) struct Reader {
    read: Option<InFlight<Room>>,
    is_discarding: bool,
}

impl Reader {
    /// Starts a read into the codec's own buffers, so that nothing is copied.
    pub(super) fn start(&mut self, stream: &Duplex, inbound: &mut Inbound) {
        let memory =
            if inbound.holds_nothing() { ReceiveMemory::with_len(SMALL_READ_LEN) } else { inbound.lend() };
        self.read = Some(InFlight::new(stream, stream.read(Room::new(memory))));
    }

    pub(super) fn start_discarding(&mut self, stream: &Duplex) {
        self.is_discarding = true;
        self.read =
            Some(InFlight::new(stream, stream.read(Room::new(ReceiveMemory::with_len(SMALL_READ_LEN)))));
    }

    /// Waits for the read in flight, if there is one, and gives its result to the codec and the rules.
    pub(super) fn poll(
        &mut self,
        inbound: &mut Inbound,
        rules: &mut LiveLink,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        let Some(read) = &mut self.read else { return Poll::Ready(()) };
        let BufResult(result, room) = ready!(read.poll(context));
        self.read = None;
        if !self.is_discarding {
            inbound.take_back(room.memory, *result.as_ref().unwrap_or(&0));
        }
        rules.handle_read(result, inbound, Instant::now);
        Poll::Ready(())
    }

    pub(super) fn cancel(&self) {
        if let Some(read) = &self.read {
            read.cancel();
        }
    }
}
