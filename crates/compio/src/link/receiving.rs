//! [`Receiving`]: how far the server has got with the frames of one link.

use std::future::poll_fn;

use replink_transport::frame::Version;
use replink_transport::handshake::Peer;
use replink_transport::internals::Delivery;
use replink_transport::live::LinkEnd;

pub(super) struct Receiving {
    phase: Phase,
    /// Holds back the frames of a link that renews this one. `None` for a probe, and after the last frame.
    delivery: Option<Delivery>,
    is_renewal: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// An older link, which this one has renewed, may still have frames.
    HeldBack,
    Open,
    /// A receive has returned a graceful end.
    EndedWell,
    /// A receive has returned any other end.
    Failed,
}

impl Receiving {
    pub(super) fn new(delivery: Option<Delivery>) -> Self {
        let is_renewal = delivery.as_ref().is_some_and(Delivery::is_renewal);
        Self { phase: if is_renewal { Phase::HeldBack } else { Phase::Open }, delivery, is_renewal }
    }

    pub(super) fn is_renewal(&self) -> bool {
        self.is_renewal
    }

    #[inline]
    pub(super) fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    pub(super) fn has_ended_well(&self) -> bool {
        self.phase == Phase::EndedWell
    }

    /// Waits until the link's frames are next. Fails if its end has been returned.
    #[cold]
    pub(super) async fn wait_until_open(&mut self) -> Result<(), LinkEnd> {
        let (Phase::HeldBack, Some(delivery)) = (self.phase, &self.delivery) else {
            return Err(LinkEnd::Over);
        };
        poll_fn(|context| delivery.poll_turn(context)).await;
        self.phase = Phase::Open;
        Ok(())
    }

    /// Stops waiting for older links, because this link's frames will be discarded.
    pub(super) fn give_up_order(&mut self) {
        if self.phase == Phase::HeldBack {
            self.phase = Phase::Open;
        }
    }

    pub(super) fn handle_end(&mut self, end: &LinkEnd, peer: &Peer) {
        // Version 1 has no goodbye (H-13).
        let is_plain_close = matches!(end, LinkEnd::Closed) && peer.version == Version::V1;
        self.phase = if end.is_graceful() || is_plain_close { Phase::EndedWell } else { Phase::Failed };
        self.delivery = None;
    }
}
