//! Fuzzes an acceptor with frames from an attacker who has no key but has recorded earlier handshakes.
//!
//! The attacker may replay, reflect and splice frames. It must never authenticate, and every reply must match
//! the protocol byte for byte.

use arbitrary::Unstructured;
use replink_frame::{GenericHeader, Version};
use replink_handshake::{Authentication, Availability, Peer, Side, disabled};

use crate::node::{Knobs, Randomness, Refusal, Role, availability};
use crate::patch::{self, byte};
use crate::sweep::Sweep;
pub use crate::waiting::Reached;
use crate::waiting::Waiting;
use crate::wire::{self, Frame, HandshakeFields};

const STEPS: u8 = 16;

pub fn run(data: &[u8]) -> Reached {
    if let Some(sweep) = Sweep::parse(data) {
        return Reached { swept: sweep.attack_acceptor(), ..Reached::default() };
    }
    let input = &mut Unstructured::new(data);
    let knobs = Knobs::read(input);
    let mut pool = recorded_frames(&knobs);
    let mut reached = Reached::default();
    if knobs.disabled() {
        for _ in 0..STEPS {
            if input.is_empty() {
                break;
            }
            let frame = patch::frame(input, &pool);
            without_authentication(&knobs, &frame, &mut pool, &mut reached);
        }
        return reached;
    }

    let acceptor = knobs.acceptor();
    let mut waiting: Vec<Waiting> = Vec::new();
    for step in 0..STEPS {
        if input.is_empty() {
            break;
        }
        let choice = byte(input);
        if choice.is_multiple_of(2) || waiting.is_empty() {
            let available = availability(input);
            let frame = patch::frame(input, &pool);
            let randomness = Randomness::new(Role::Acceptor, step);
            let (reply, challenged) =
                Waiting::begin(&knobs, &acceptor, &frame, available, randomness, &mut reached);
            pool.push(reply);
            waiting.extend(challenged);
        } else {
            let challenged = waiting.swap_remove(usize::from(choice / 2) % waiting.len());
            let frame = patch::frame(input, &pool);
            if let Some(reject) = challenged.refuse(&knobs, &frame) {
                pool.push(reject);
                reached.late_rejects += 1;
            } else {
                reached.hints += 1;
            }
        }
    }
    reached
}

/// Returns the frames that the attacker has recorded: this acceptor's handshakes with a genuine peer in both
/// versions, that peer's reject of a challenge, and a Hello from a peer with authentication disabled. If the
/// acceptor answers introductions, the handshake in version 2 is one.
fn recorded_frames(knobs: &Knobs) -> Vec<Frame> {
    let sender = (0..knobs.replica).rev().find(|&id| knobs.on_roster(id)).unwrap_or(0);
    let release = *knobs.releases().start();
    let (supported, incarnation) = (knobs.supported & !wire::SHARE, !knobs.incarnation);
    let dialer = Knobs { replica: sender, release, supported, incarnation, ..*knobs };
    let lane = if knobs.offered() & wire::INTRODUCTION == 0 { 0 } else { wire::PROBE_LANE };
    let key = knobs.serving(sender).chain(knobs.keys()).next().expect("a ring has a key");
    let (mut pool, mut refused) = (Vec::new(), None);
    for v2 in [false, true] {
        let count = u8::from(v2);
        let hello = dialer.hello(v2, &key, lane, &Randomness::new(Role::Dialer, count));
        let randomness = Randomness::new(Role::Acceptor, u8::MAX - count);
        let challenge = knobs.challenge(&hello, &key, &randomness);
        let finish = dialer.finish(&hello, &challenge, &key);
        let reject =
            knobs.reject(&hello, Refusal { status: 9, retry_after: 250 }, Some(key), randomness.nonce);
        pool.extend([hello, challenge, finish, reject]);
        if v2 {
            refused = Some(dialer.dialer_reject(&hello, &challenge, &key, 13));
        }
    }
    pool.push(dialer.fields(wire::HELLO, false).frame());
    pool.extend(refused);
    pool
}

/// Checks how an acceptor with authentication disabled handles `frame` (H-12).
fn without_authentication(knobs: &Knobs, frame: &Frame, pool: &mut Vec<Frame>, reached: &mut Reached) {
    let fault = wire::handshake_fault(frame, wire::HELLO);
    let sender = frame[wire::REPLICA];
    let refused = [
        (frame[wire::CLUSTER] != *crate::node::CLUSTER, 2),
        (sender >= knobs.replica, 3),
        (!knobs.on_roster(sender), 8),
        (frame[wire::VERSION] == 2 || !wire::is_zero(&frame[wire::NONCE]), 13),
    ];
    let expected = match fault {
        Some(fault) => Some(fault.status()),
        None => refused.iter().find(|(refused, _)| *refused).map(|(_, status)| *status),
    };
    match disabled::accept((), &knobs.local(), knobs.roster()).receive(frame, Availability::Open) {
        Ok(link) => {
            assert_eq!(expected, None);
            let hello = HandshakeFields { sender, ..knobs.fields(wire::HELLO, false) };
            assert_eq!(frame, &hello.frame(), "only the canonical unauthenticated Hello is accepted");
            let sender = replink_frame::ReplicaId(sender);
            let peer = Peer::new(sender, Side::Acceptor, Version::V1, Authentication::Disabled);
            assert_eq!(link.peer(), &peer);
            let ((), session) = link.into_parts();
            assert!(session.export("anything").is_err());
            let (mut receiving, mut sending) = session.split();
            assert!(sending.control_mut().ping().is_none());
            for frame in pool {
                assert!(receiving.control_mut().open_control(GenericHeader::view(frame)).is_err());
                assert_eq!(receiving.control().late_reject(frame), None);
            }
            reached.unauthenticated_links += 1;
        }
        Err(rejected) => {
            let refusal = Refusal::from(expected.expect("a valid Hello was rejected"));
            pool.push(knobs.check_rejected(rejected, frame, fault, refusal, None, [0; 32]));
            reached.rejects += 1;
        }
    }
}
