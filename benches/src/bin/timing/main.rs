//! Measures whether the time of a MAC comparison depends on where the MAC is wrong. Run it with `just timing
//! [FILTER]`.
//!
//! Each input is wrong in either its first or its last byte, and Welch's t-test compares the two classes. A
//! |t| above 10 indicates a leak. Below 4.5 the samples show none.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a measuring tool with fixed inputs")]

mod samples;

use std::cell::{Cell, RefCell};
use std::hint::black_box;

use replink_tests::fixtures::{SECRET, Sides, local, ring};
use replink_tests::frames::{Ends, LARGE_LIMITS, LinkKind, plain};
use replink_tests::random::Random;
use replink_transport::frame::{ControlFrame, GenericHeader, ReplicaId, Version};
use replink_transport::handshake::{
    Nonce, RECORD_TAG_LEN, Roster, TICKET_LEN, TicketBinding, TicketIssuer, TicketRedeemer, TicketTerms,
};
use replink_transport::{Inbound, Outbound};
use samples::{Class, Samples};

/// Samples taken of each operation.
const SAMPLES: usize = 100_000;

/// Picks a class at random, and returns it with the index of the byte to corrupt.
fn draw(rng: &mut Random, len: usize) -> (Class, usize) {
    if rng.once_in(2) { (Class::FirstByte, 0) } else { (Class::LastByte, len - 1) }
}

/// A comparison that stops at the first difference. If it shows no leak, the other results mean nothing.
fn leaky_comparison(samples: &mut Samples, rng: &mut Random) {
    let secret: [u8; 32] = rng.array();
    for _ in 0..SAMPLES {
        let (class, wrong) = draw(rng, 32);
        let mut guess = secret;
        guess[wrong] ^= 1;
        samples.measure(class, || {
            black_box(&secret).iter().zip(black_box(&guess)).all(|(ours, theirs)| black_box(ours == theirs))
        });
    }
}

/// H-3: the acceptor verifies the dialer's MAC.
fn mac_of_finish(version: Version, samples: &mut Samples, rng: &mut Random) {
    let sides = Sides::new(version);
    let (waiting, hello) = sides.dial();
    let (_, challenge) = sides.answer(hello.bytes()).unwrap();
    let (_, finish) = waiting.receive(challenge.bytes()).unwrap();
    for _ in 0..SAMPLES {
        let (class, wrong) = draw(rng, 32);
        let mut finish = finish;
        finish.fields_mut().mac[wrong] ^= 1;
        let state = Cell::new(Some(sides.answer(hello.bytes()).unwrap().0));
        samples.measure(class, || state.take().unwrap().receive(finish.bytes()).is_ok());
    }
}

fn mac_of_finish_v1(samples: &mut Samples, rng: &mut Random) {
    mac_of_finish(Version::V1, samples, rng);
}

fn mac_of_finish_v2(samples: &mut Samples, rng: &mut Random) {
    mac_of_finish(Version::V2, samples, rng);
}

/// H-3: the dialer verifies the acceptor's MAC.
fn mac_of_challenge(samples: &mut Samples, rng: &mut Random) {
    let sides = Sides::new(Version::V2);
    let (_, hello) = sides.dial();
    let (_, challenge) = sides.answer(hello.bytes()).unwrap();
    for _ in 0..SAMPLES {
        let (class, wrong) = draw(rng, 32);
        let mut challenge = challenge;
        challenge.fields_mut().mac[wrong] ^= 1;
        let state = Cell::new(Some(sides.dial().0));
        samples.measure(class, || state.take().unwrap().receive(challenge.bytes()).is_ok());
    }
}

/// The MAC of a ping (section 4 of the protocol).
fn mac_of_control_frame(samples: &mut Samples, rng: &mut Random) {
    let Ends { mut dialer, acceptor } = Ends::new(LinkKind::V2);
    let ping: ControlFrame = dialer.1.control_mut().ping().unwrap().1;
    let receiving = RefCell::new(acceptor.0);
    for _ in 0..SAMPLES {
        let (class, wrong) = draw(rng, 32);
        let mut ping = ping;
        ping.fields_mut().mac[wrong] ^= 1;
        let header: &GenericHeader = ping.header();
        samples.measure(class, || receiving.borrow_mut().control_mut().open_control(header).is_ok());
    }
}

/// The tag of a sealed record (section 5). A bad tag ends the link, so each sample needs a new link.
fn tag_of_record(samples: &mut Samples, rng: &mut Random) {
    let mut outbound = Outbound::new(Ends::new(LinkKind::Sealed).dialer.1, LARGE_LIMITS);
    let (header, body) = plain(0, 0);
    outbound.push(&header, body).unwrap();
    let mut slices = [std::io::IoSlice::new(&[]); 1];
    assert_eq!(outbound.slices(&mut slices), 1);
    let sent = slices[0].to_vec();
    for _ in 0..SAMPLES / 5 {
        let (class, wrong) = draw(rng, RECORD_TAG_LEN);
        let mut bytes = sent.clone();
        let tag = bytes.len() - RECORD_TAG_LEN;
        bytes[tag + wrong] ^= 1;
        let mut inbound = Inbound::new(Ends::new(LinkKind::Sealed).acceptor.0, 1024);
        assert_eq!(inbound.push(&bytes), bytes.len());
        let inbound = RefCell::new(inbound);
        samples.measure(class, || inbound.borrow_mut().find().is_err());
    }
}

/// The MAC of a hand-off ticket.
fn mac_of_ticket(samples: &mut Samples, rng: &mut Random) {
    let nonce = [7; 32];
    let binding = TicketBinding { socket: b"socket", payload: &[b"payload"] };
    let mut issuer = TicketIssuer::new(nonce);
    let keys = ring(&[SECRET]);
    let ticket = issuer.issue(Ends::new(LinkKind::V2).dialer, &local(0), &keys, &binding).unwrap();
    let roster: Roster = (0..3).map(ReplicaId).collect();
    let terms = TicketTerms::new(local(0), keys, roster);
    for _ in 0..SAMPLES {
        let (class, wrong) = draw(rng, 32);
        let mut bytes = ticket.bytes().to_vec();
        bytes[TICKET_LEN - 32 + wrong] ^= 1;
        let redemption = Cell::new(Some(TicketRedeemer::new(Nonce::new(nonce).unwrap()).advance()));
        samples.measure(class, || redemption.take().unwrap().redeem(&bytes, &terms, &binding).is_ok());
    }
}

type Operation = fn(&mut Samples, &mut Random);

const OPERATIONS: [(&str, Operation); 7] = [
    ("leaky_comparison", leaky_comparison),
    ("mac_of_finish_v1", mac_of_finish_v1),
    ("mac_of_finish_v2", mac_of_finish_v2),
    ("mac_of_challenge", mac_of_challenge),
    ("mac_of_control_frame", mac_of_control_frame),
    ("tag_of_record", tag_of_record),
    ("mac_of_ticket", mac_of_ticket),
];

fn main() {
    let filter = std::env::args().nth(1).unwrap_or_default();
    let mut rng = Random::new(1);
    for (name, operation) in OPERATIONS.into_iter().filter(|(name, _)| name.contains(&filter)) {
        let mut samples = Samples::default();
        operation(&mut samples, &mut rng);
        println!("{name:<22} largest |t| = {:.1}", samples.largest_t());
    }
}
