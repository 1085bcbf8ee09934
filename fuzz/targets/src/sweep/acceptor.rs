//! The sweep of an acceptor: forged frames in place of the Finish, in place of the Hello, and on the link.

use replink_handshake::{Acceptor, Availability, Side};

use super::established;
use super::forgery::{try_each, with_fields};
use super::recording::Handshake;
use crate::link::End;
use crate::node::{Knobs, peer};
use crate::waiting::{Reached, Waiting};
use crate::wire::{self, Frame};

/// Returns the number of frames that the attacker tried.
pub(super) fn attack(handshake: &Handshake) -> usize {
    let knobs = &handshake.acceptor;
    let acceptor = knobs.acceptor();
    let recording = handshake.recording();
    let hello = handshake.hello();

    // These come first, so that an acceptor that wrongly remembers a handshake has one to remember.
    let earlier_link = establish(&acceptor, &handshake.earlier());
    establish(&acceptor, &handshake.with_same_hello());

    let finishes = try_each(&[handshake.finish(), handshake.dialer_reject()], &recording, |frame| {
        let waiting = begin(&acceptor, handshake, &hello).expect("a genuine Hello");
        waiting.refuse(knobs, frame);
    });

    // A Hello has no MAC, so a forged one may get a challenge. The attacker then echoes the challenge's MAC.
    let hellos = try_each(&[hello], &recording, |hello| {
        let Some(waiting) = begin(&acceptor, handshake, hello) else { return };
        let incarnation = wire::u64_at(hello, wire::INCARNATION);
        let claimed = Knobs { replica: hello[wire::REPLICA], incarnation, ..handshake.dialer };
        let finish = claimed.finish(hello, &waiting.challenge, &waiting.key);
        let echo = with_fields(&finish, &[wire::MAC], &waiting.challenge);
        waiting.refuse(knobs, &echo);
    });

    let link = establish(&acceptor, handshake);
    finishes
        + hellos
        + established::attack(link, earlier_link, &handshake.dialer, handshake.frames("this handshake"))
}

/// Passes `hello` to the acceptor on a new connection. Returns `None` if the acceptor rejects it.
fn begin(acceptor: &Acceptor, handshake: &Handshake, hello: &Frame) -> Option<Waiting> {
    let randomness = handshake.acceptor_randomness;
    let reached = &mut Reached::default();
    let (_, waiting) =
        Waiting::begin(&handshake.acceptor, acceptor, hello, Availability::Open, randomness, reached);
    waiting
}

/// Completes `handshake` without interference.
fn establish(acceptor: &Acceptor, handshake: &Handshake) -> End {
    let knobs = &handshake.acceptor;
    let Waiting { state, hello, challenge, key, randomness } =
        begin(acceptor, handshake, &handshake.hello()).expect("a genuine Hello");
    let finish = handshake.finish();
    let link = state.receive(&finish).expect("a genuine Finish").admit();
    let shared =
        knobs.expected_for_finish(&hello, &challenge, &finish, &key, &randomness).expect("a genuine Finish");
    let session = key.session([&hello, &challenge, &finish], knobs.binding(), &shared);
    let peer = peer(handshake.dialer.replica, Side::Acceptor, &key, knobs.binding(), &hello, &challenge);
    End::new(link, knobs, peer, handshake.v2.then_some(session), None)
}
