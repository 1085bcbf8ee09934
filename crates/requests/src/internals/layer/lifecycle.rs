//! The transitions between the [`Phase`]s of a layer, and what each means for the peers.

use std::mem::discriminant;
use std::time::Instant;

use super::export::Export;
use super::peers::Peers;
use crate::internals::base::Phase;
use crate::internals::context::Context;
use crate::internals::peer::Peer;
use crate::internals::session::Session;

/// Returns the phase that follows the current one by itself, if it is time for that.
#[inline]
pub(super) fn next_phase(peers: &mut Peers, cx: &Context, now: Instant) -> Option<Phase> {
    match cx.phase() {
        Phase::Pausing(_) | Phase::Paused | Phase::HandingOff { .. } if cx.host().is_stopping() => {
            Some(Phase::Exporting)
        }
        Phase::Pausing(until) if until <= now || poll_drained(peers, cx) => Some(Phase::Paused),
        Phase::Exporting if !cx.host().has_links() => Some(Phase::Closing),
        Phase::Draining(until) | Phase::Confirming(until) if until <= now => Some(Phase::Closing),
        Phase::Draining(until) if peers.iter().all(Peer::is_idle) => Some(Phase::Confirming(until)),
        Phase::Confirming(_) if poll_drained(peers, cx) => Some(Phase::Closing),
        _ => None,
    }
}

fn poll_drained(peers: &mut Peers, cx: &Context) -> bool {
    peers.iter_mut().all(|peer| peer.poll_drained(cx))
}

/// Makes `phase` the current one.
pub(super) fn enter(phase: Phase, peers: &mut Peers, cx: &mut Context, now: Instant) {
    let previous = cx.phase();
    cx.set_phase(phase);
    cx.wake_at(now); // Even a layer without peers must see whether the phase is over.
    if discriminant(&previous) == discriminant(&phase) {
        return; // At most the deadline has changed.
    }
    peers.mark_all_dirty();
    if previous == Phase::Running || phase == Phase::Running {
        peers.iter_mut().for_each(Peer::forget_losses);
    }
    match phase {
        Phase::Pausing(_) | Phase::Draining(_) | Phase::Confirming(_) => {
            peers.iter_mut().for_each(Peer::begin_drain);
        }
        Phase::Exporting => {
            let mut links = Vec::new();
            let mut undelivered = 0;
            for peer in peers.iter_mut() {
                links.extend(Export::new(peer, cx, now).prepare());
                // An item that an exported link has taken is not lost, even if the peer has not confirmed it.
                let exported = peer.lanes().sessions().filter(|session| links.contains(&session.link()));
                undelivered += peer.undelivered(cx) - exported.map(Session::unconfirmed).sum::<u64>();
            }
            cx.host().restrict_hand_off(links, undelivered);
        }
        Phase::Closing if previous != Phase::Exporting => {
            // The links still deliver the frames in their queues, and the peer may still confirm them.
            for peer in peers.iter_mut() {
                peer.begin_drain();
                peer.flush(cx, now);
            }
            cx.host().shutdown();
        }
        Phase::Stopped => {
            for peer in peers.iter_mut() {
                peer.stop(cx, now);
            }
        }
        _ => {}
    }
}
