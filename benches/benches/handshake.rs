//! Times each side of a version 2 handshake, with and without forward secrecy. Performs no I/O.
#![allow(clippy::unwrap_used, reason = "a failed benchmark may panic")]

use divan::Bencher;
use replink_tests::fixtures::{acceptor_config, dialer_config, fresh, supports};
use replink_transport::frame::{Flags, ReplicaId};
use replink_transport::handshake::{
    Acceptor, Availability, AwaitChallenge, AwaitFinish, ChannelBinding, DialTarget, Dialer,
};

fn main() {
    divan::main();
}

const FLAGS: [u16; 2] = [Flags::NONE.0, Flags::EPHEMERAL.0];

fn ends(flags: u16) -> (Dialer, Acceptor) {
    let flags = supports(Flags(flags));
    let mut dialer = dialer_config(0);
    dialer.flags = flags;
    let mut acceptor = acceptor_config(1);
    acceptor.flags = flags;
    (Dialer::new(dialer), Acceptor::new(acceptor))
}

fn begin(dialer: &Dialer) -> (AwaitChallenge<()>, [u8; 256]) {
    let target = DialTarget::new(ReplicaId(1));
    let (state, hello) = dialer.begin((), target, ChannelBinding::None, fresh(1)).unwrap();
    (state, *hello.bytes())
}

fn challenge(acceptor: &Acceptor, hello: &[u8; 256]) -> (AwaitFinish<()>, [u8; 256]) {
    let state = acceptor.begin((), ChannelBinding::None);
    let (state, challenge) = state.receive(hello, Availability::Open, fresh(2)).unwrap();
    (state, *challenge.bytes())
}

/// The dialer's work: build the Hello and answer the Challenge.
#[divan::bench(args = FLAGS)]
fn dialer(bencher: Bencher<'_, '_>, flags: u16) {
    let (dialer, acceptor) = ends(flags);
    // The fixtures use fixed randomness, so one Challenge is valid for every Hello.
    let answer = challenge(&acceptor, &begin(&dialer).1).1;
    bencher.bench_local(|| begin(&dialer).0.receive(&answer).unwrap().0.into_parts());
}

/// The acceptor's work: build the Challenge and verify the Finish.
#[divan::bench(args = FLAGS)]
fn acceptor(bencher: Bencher<'_, '_>, flags: u16) {
    let (dialer, acceptor) = ends(flags);
    let (state, hello) = begin(&dialer);
    let finish = *state.receive(&challenge(&acceptor, &hello).1).unwrap().1.bytes();
    bencher.bench_local(|| challenge(&acceptor, &hello).0.receive(&finish).unwrap().admit());
}

/// The acceptor's work to reject a Hello with an unknown key ID.
#[divan::bench]
fn reject_unknown_key(bencher: Bencher<'_, '_>) {
    let (dialer, acceptor) = ends(0);
    let mut hello = begin(&dialer).1;
    hello[200] ^= 1; // the key id
    bencher.bench_local(|| {
        let state = acceptor.begin((), ChannelBinding::None);
        state.receive(&hello, Availability::Open, fresh(2)).unwrap_err()
    });
}
