//! The transitions between the [`Phase`]s of a layer, and what each means for the peers.
//!
//! - A *round* waits for the work with one peer that had begun when the phase began, and for none that begins
//!   later. So it ends even under steady load. `peer/round.rs` has its steps.
//! - An item is *doubtful* if it may be lost although its link goes to a successor. Either the link has not
//!   taken it yet, or the peer is late in confirming it.

use std::mem::discriminant;
use std::time::Instant;

use super::export::Export;
use super::peers::Peers;
use crate::internals::base::{Phase, Stage};
use crate::internals::context::Context;
use crate::internals::peer::Peer;

/// Returns the phase that follows the current one by itself, if it is time for that.
#[inline]
pub(super) fn next_phase(peers: &mut Peers, cx: &Context, now: Instant) -> Option<Phase> {
    match cx.phase() {
        Phase::Pausing(_) | Phase::Paused | Phase::HandingOff { .. } if cx.host().is_stopping() => {
            Some(Phase::Exporting)
        }
        Phase::Pausing(stage) => phase_after_stage(stage, peers, cx, now),
        Phase::Exporting if !cx.host().has_links() => Some(Phase::Closing),
        Phase::Draining(until) | Phase::Confirming(until) if until <= now => Some(Phase::Closing),
        Phase::Draining(until) if peers.iter().all(Peer::is_round_done) => Some(Phase::Confirming(until)),
        Phase::Confirming(_) if peers.iter_mut().all(Peer::poll_drained) => Some(Phase::Closing),
        _ => None,
    }
}

#[cold]
fn phase_after_stage(stage: Stage, peers: &Peers, cx: &Context, now: Instant) -> Option<Phase> {
    let is_out_of_time = cx.pause().deadline(stage) <= now;
    if !is_out_of_time && !peers.iter().all(|peer| peer.has_finished(stage, cx, now)) {
        return None;
    }
    let next = match stage {
        Stage::Backlog => Stage::Quiet,
        Stage::Quiet => Stage::Announce,
        Stage::Announce => return Some(Phase::Pausing(Stage::Answer)),
        Stage::Answer => return Some(Phase::Paused),
    };
    // A shard that went ahead would keep its peers waiting until the slowest shard had drained.
    let are_shards_ready = cx.host().reach_stage(next as u8);
    (are_shards_ready || is_out_of_time).then_some(Phase::Pausing(next))
}

/// Makes `phase` the current one.
pub(super) fn enter(phase: Phase, peers: &mut Peers, cx: &mut Context, now: Instant) {
    let previous = cx.phase();
    cx.set_phase(phase, now);
    cx.wake_at(now); // Even a layer without peers must see whether the phase is over.
    if discriminant(&previous) == discriminant(&phase) && !matches!(phase, Phase::Pausing(_)) {
        return; // At most the deadline has changed.
    }
    peers.mark_all_dirty();
    if previous == Phase::Running || phase == Phase::Running {
        peers.iter_mut().for_each(Peer::forget_losses);
    }
    peers.iter_mut().for_each(|peer| peer.begin_round(cx, now));
    match phase {
        Phase::Pausing(Stage::Backlog | Stage::Quiet | Stage::Announce)
        | Phase::Draining(_)
        | Phase::Confirming(_) => {
            peers.iter_mut().for_each(Peer::begin_drain);
        }
        Phase::Exporting => {
            let mut links = Vec::new();
            let mut undelivered = 0;
            for peer in peers.iter_mut() {
                links.extend(Export::new(peer, cx, now).prepare());
                undelivered += peer.undelivered(cx);
                // An item that an exported link has taken is not lost, unless the node fails to transfer that
                // link.
                for session in peer.lanes().sessions().filter(|session| links.contains(&session.link())) {
                    let in_flight = session.unconfirmed() - session.doubtful_in_hand_off();
                    undelivered -= in_flight;
                    cx.host().count_in_flight(session.link(), in_flight);
                }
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
