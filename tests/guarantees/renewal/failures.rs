//! If either connection of a renewal fails, both applications learn of the loss.

use std::time::Duration;

use super::support::{Admission, Backlog, Cast, Pair, Relay};
use crate::support::settings::Settings;

/// Waits until both ends have put frames on their newest links, and the goodbyes have had time to arrive.
fn use_the_replacement(pair: &Pair) {
    let before = pair.both().map(|replica| replica.state().sent);
    for (replica, before) in pair.both().into_iter().zip(before) {
        pair.until("more frames are sent", || replica.state().sent > before);
    }
    pair.run_for(Duration::from_millis(500));
}

fn check_reset(cast: Cast, backlog: Backlog, reset: fn(&Relay)) {
    let (pair, relay) = Pair::relayed(cast, &Settings::defaults());
    pair.build_up(backlog);
    pair.renew(&Settings::defaults().with_next_key());
    pair.sender.state().backlog = backlog;
    use_the_replacement(&pair);
    reset(&relay);
    pair.run_for(Duration::from_millis(500));
    assert!(pair.reported_losses() > 0, "the reset has destroyed no frame");
}

pub(super) fn both_ends_learn_that_a_draining_link_has_failed(cast: Cast) {
    check_reset(cast, Backlog::LARGE_FRAMES, Relay::reset_oldest);
}

pub(super) fn a_sender_that_has_written_everything_learns_that_its_link_has_failed(cast: Cast) {
    check_reset(cast, Backlog { frames: 600, ..Backlog::LARGE_FRAMES }, Relay::reset_oldest);
}

pub(super) fn both_ends_learn_that_a_replacement_has_failed_during_a_drain(cast: Cast) {
    check_reset(cast, Backlog::LARGE_FRAMES, Relay::reset_newest);
}

pub(super) fn a_failed_replacement_is_redialed_during_a_drain(cast: Cast) {
    let (pair, relay) = Pair::relayed(cast, &Settings::defaults());
    pair.build_up(Backlog::LARGE_FRAMES);
    pair.renew(&Settings::defaults().with_next_key());
    use_the_replacement(&pair);
    relay.reset_newest();
    // At this pace the old link would outlast the test.
    pair.receiver.state().work = Duration::from_millis(200);
    for replica in pair.both() {
        pair.until("the third link is up", || replica.links() >= 3);
    }
    pair.reported_losses();
}

/// The acceptor has never had the second link, and must not take the third for the replacement of the first.
pub(super) fn both_ends_learn_that_a_replacement_has_failed_between_its_kem_records(cast: Cast) {
    let (pair, relay) = Pair::relayed(cast, &Settings::defaults());
    let [dialer, _] = pair.both();
    relay.admit(Admission::HoldsOneKemRecord);
    dialer.reload(&Settings::defaults().with_next_key());
    pair.until("the dialer has its second link", || dialer.links() >= 2);
    use_the_replacement(&pair);
    relay.reset_newest();
    assert!(pair.reported_losses() > 0, "the reset has destroyed no frame");
}

/// Nothing is reset, so only the timeouts end the replacement, on which the dialer has sent frames.
pub(super) fn both_ends_learn_that_a_replacement_has_stalled_between_its_kem_records(cast: Cast) {
    let (pair, relay) = Pair::relayed(cast, &Settings::defaults());
    let [dialer, _] = pair.both();
    relay.admit(Admission::HoldsOneKemRecord);
    dialer.reload(&Settings::defaults().with_next_key());
    pair.until("the dialer has given up its second link", || dialer.links() >= 3);
    assert!(pair.reported_losses() > 0, "the stall has held back no frame");
}
