//! A backlog keeps no link open for a removed peer, or for the holder of a retired key (C-4, D-14).

use std::time::Duration;

use replink_tests::links::listen;

use super::support::{Admission, Backlog, Cast, Kind, Pair, Relay, Replica};
use crate::support::settings::Settings;

/// The default `heartbeat_timeout`.
const TIMEOUT: Duration = Duration::from_secs(5);

const MINUTE: Duration = Duration::from_mins(1);

/// The allowance for a busy machine, and for compio, which looks at its settings once a second. Tests in
/// virtual time check the exact limits.
const SLACK: Duration = Duration::from_secs(5);

/// Makes `replica` remove its peer, which keeps running.
fn check_removal(pair: &Pair, replica: &Replica, settings: &Settings) {
    let links = replica.links();
    replica.reload(&settings.without_the_peer());
    pair.within(TIMEOUT + SLACK, "the removed peer has no link", || {
        assert_eq!(replica.links(), links, "the removed peer has got a new link");
        replica.state().open.is_empty()
    });
    pair.run_for(Duration::from_secs(1));
    assert_eq!(replica.links(), links, "the removed peer has got a new link");
}

pub(super) fn a_removed_peer_gets_no_replacement_and_no_time_for_its_backlog(cast: Cast) {
    let settings = Settings::defaults();
    let pair = Pair::direct(cast, &settings);
    pair.build_up(Backlog::LARGE_FRAMES);
    check_removal(&pair, &pair.receiver, &settings);
    pair.receiver.reload(&settings);
    assert!(pair.reported_losses() > 0);
}

pub(super) fn a_removed_peer_loses_its_draining_links(cast: Cast) {
    let pair = Pair::direct(cast, &Settings::defaults());
    let rotated = Settings::defaults().with_next_key();
    pair.build_up(Backlog::SMALL_FRAMES);
    pair.renew(&rotated);
    check_removal(&pair, &pair.receiver, &rotated);
    pair.receiver.reload(&rotated);
    assert!(pair.reported_losses() > 0);
}

/// After a renewal, the older link keeps sending its backlog. A removal of the peer must cut that short.
///
/// The sender reports the old link's end as soon as it is renewed, so the test cannot watch the link close.
/// It checks instead that the receiver misses frames which were queued on it.
pub(super) fn a_removed_peer_is_not_sent_the_rest_of_a_draining_link(cast: Cast) {
    let pair = Pair::direct(cast, &Settings::defaults());
    let rotated = Settings::defaults().with_next_key();
    pair.build_up(Backlog { frames: 1000, body_len: 64 << 10 });
    pair.receiver.state().work = Duration::from_millis(200);
    let on_the_older_link = pair.sender.state().sent;
    pair.renew(&rotated);
    pair.sender.reload(&rotated.without_the_peer());
    pair.run_for(TIMEOUT + SLACK);
    pair.sender.reload(&rotated);
    assert!(pair.reported_losses() > 0);
    assert!(pair.receiver.state().gaps[0].start < on_the_older_link);
}

/// A holder of the first key, which has taken the place of its victim's peer, with that peer's incarnation.
///
/// ```text
/// the victim dials:     victim ──► path ──► relay ──► impostor
/// the victim accepts:   victim ◄─────────── relay ◄── impostor
/// ```
///
/// `path` is the relay between the two real replicas. A dialing victim knows only that address, so the test
/// redirects it. The impostor's own `relay` refuses connections until the impostor is set to continue the
/// real peer's frame numbers.
struct Impostor<'a> {
    victim: &'a Replica,
    /// The victim's link with it.
    link: u64,
    _replica: Replica,
    _relay: Relay,
}

impl<'a> Impostor<'a> {
    /// Links with `victim`, and sends it frames that keep it busy for minutes. `path` is the pair's, and must
    /// be cut.
    fn start(pair: &Pair, path: &Relay, victim: &'a Replica) -> Self {
        let listener = listen();
        let address = listener.local_addr().unwrap();
        let relay = Relay::start(if victim.dials() { address } else { victim.address() });
        relay.admit(Admission::Refused);
        let kind = Kind::Impostor(victim.state().peer_incarnation);
        // None of its own timeouts may end the link.
        let settings = Settings::link("heartbeat_timeout = '1h'");
        let replica =
            Replica::start(kind, u8::from(victim.dials()), listener, [address, relay.address()], &settings);
        let first = victim.state().expected;
        replica.state().sent = first;
        replica.state().backlog = Backlog::IN_THE_SOCKETS;
        victim.state().work = Duration::from_millis(50);
        relay.admit(Admission::Open);
        if victim.dials() {
            path.redirect(relay.address());
            path.admit(Admission::Open);
        }
        pair.until("the victim takes the impostor's frames", || victim.state().expected > first + 20);
        let link = *victim.state().links.last().unwrap();
        Self { victim, link, _replica: replica, _relay: relay }
    }

    fn has_link(&self) -> bool {
        self.victim.state().open.contains(&self.link)
    }
}

/// Returns two replicas that have been linked, and can no longer reach each other.
fn separated(cast: Cast) -> (Pair, Relay) {
    let (pair, path) = Pair::relayed(cast, &Settings::defaults());
    path.admit(Admission::Refused);
    path.reset_oldest();
    pair.until("the link is down", || pair.both().iter().all(|replica| replica.state().open.is_empty()));
    (pair, path)
}

/// The minute counts from the first reload, whatever reloads follow.
pub(super) fn an_impostor_loses_its_link_within_a_minute(cast: Cast) {
    let (pair, path) = separated(cast);
    let impostor = Impostor::start(&pair, &path, &pair.receiver);
    let links = pair.receiver.links();
    let rotated = Settings::defaults().with_next_key();
    pair.reload(&rotated);
    pair.run_for(MINUTE / 2);
    pair.reload(&rotated);
    pair.within(MINUTE / 2 + SLACK, "the impostor has no link", || !impostor.has_link());
    assert_eq!(pair.receiver.links(), links);
}

/// An attacker with the first key has a link with each replica, and poses as the other. After the rotation it
/// lets them reach each other, so each gets a real link on the next key. Neither may take that for the
/// renewal of its link with the attacker, because a renewed link may drain for as long as its frames keep
/// coming.
pub(super) fn a_man_in_the_middle_loses_both_links_within_a_minute(cast: Cast) {
    let (pair, path) = separated(cast);
    let halves = pair.both().map(|victim| Impostor::start(&pair, &path, victim));
    for replica in pair.both() {
        // Frames are numbered. This jump makes a gap between the forged frames and the real ones. A gap
        // without a reported loss fails the test, so a replica that takes the real link for a renewal
        // is caught.
        replica.state().sent += 1_000_000;
    }
    let [_, acceptor] = pair.both();
    path.redirect(acceptor.address());
    pair.reload(&Settings::defaults().with_next_key());
    pair.within(MINUTE + SLACK, "the man in the middle has no link", || {
        !halves.iter().any(Impostor::has_link)
    });
    pair.catch_up();
}
