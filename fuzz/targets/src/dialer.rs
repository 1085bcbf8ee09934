//! Fuzzes a dialer with frames from an attacker who has no key but has recorded earlier handshakes.
//!
//! The attacker must never pass for the acceptor, and its rejects must never count as authenticated. On an
//! established link it must not be able to forge or replay a control frame or a late reject.

use arbitrary::Unstructured;
use replink_frame::{ReplicaId, Version};
use replink_handshake::{Authentication, DialError, Peer, Side, disabled};
use std::assert_matches;

use crate::dialing::{DialFault, Dialing, Target};
use crate::link::{self, Dialed, End};
use crate::node::{Knobs, Randomness, Refusal, Role};
use crate::patch::{self, byte};
use crate::sweep::Sweep;
use crate::wire::{self, Frame};

const STEPS: u8 = 16;

/// Counts the cases that one input reached.
#[derive(Clone, Copy, Default, Debug)]
pub struct Reached {
    pub failures: usize,
    pub rejects: usize,
    pub links: usize,
    pub introductions: usize,
    pub controls: usize,
    pub late_rejects: usize,
    pub unauthenticated_links: usize,
    /// The frames that the attacker tried, if the input is a [`Sweep`].
    pub swept: usize,
}

/// A link with the genuine acceptor, and the frames that this acceptor sent on it.
struct Link {
    end: End,
    controls: Vec<Frame>,
    late_reject: Option<Frame>,
}

pub fn run(data: &[u8]) -> Reached {
    if let Some(sweep) = Sweep::parse(data) {
        return Reached { swept: sweep.attack_dialer(), ..Reached::default() };
    }
    let input = &mut Unstructured::new(data);
    let knobs = Knobs::read(input);
    let target = Target::read(input);
    let mut reached = Reached::default();
    let mut pool = recorded_frames(&knobs, target);
    if knobs.disabled() {
        without_authentication(&knobs, target, input, &mut pool, &mut reached);
        return reached;
    }

    let dialer = knobs.dialer();
    let mut link = None;
    for step in 0..STEPS {
        if input.is_empty() {
            break;
        }
        match (byte(input) % 4, &mut link) {
            (2, _) => {
                let Some(up) = establish(&knobs, target, step, &mut pool) else { break };
                reached.introductions += usize::from(up.end.peer().flags.0 & wire::INTRODUCTION != 0);
                link = Some(up);
                reached.links += 1;
            }
            (3, Some(link)) => deliver(link, input, &mut pool, &mut reached),
            _ => {
                let Some(dialing) =
                    Dialing::begin(&knobs, &dialer, target, Randomness::new(Role::Dialer, step))
                else {
                    break;
                };
                pool.push(dialing.dialed.hello);
                let frame = patch::frame(input, &pool);
                match dialing.answer(&frame) {
                    Ok(_) => panic!("the attacker authenticated without the key"),
                    Err(DialFault::Rejected(reject)) => {
                        assert!(!reject.authenticated, "the attacker forged a MAC");
                        reached.rejects += 1;
                    }
                    Err(
                        DialFault::NotRepeated(_)
                        | DialFault::NotOffered
                        | DialFault::Policy
                        | DialFault::Release
                        | DialFault::UnconfirmedLink
                        | DialFault::LowOrderShare,
                    ) => panic!("this error is only possible after the MAC has verified"),
                    Err(_) => reached.failures += 1,
                }
            }
        }
    }
    reached
}

/// Returns the configuration of the genuine acceptor, which holds the key.
fn honest(knobs: &Knobs, target: Target) -> Knobs {
    let release = *knobs.releases().start();
    Knobs { replica: target.peer, release, incarnation: !knobs.incarnation, ..*knobs }
}

/// Returns the frames that the attacker has recorded: a handshake between the same two nodes in each version,
/// and rejects with and without a MAC.
fn recorded_frames(knobs: &Knobs, target: Target) -> Vec<Frame> {
    let dialer = Knobs { supported: knobs.supported & !wire::SHARE, required: 0, ..*knobs };
    let acceptor = honest(knobs, target);
    let key = knobs.serving(target.peer).chain(knobs.keys()).next().expect("a ring has a key");
    let mut pool = Vec::new();
    for v2 in [false, true] {
        let randomness = Randomness::new(Role::Acceptor, u8::MAX - u8::from(v2));
        let hello =
            dialer.hello(v2, &key, target.lane, &Randomness::new(Role::Dialer, u8::MAX - u8::from(v2)));
        let challenge = acceptor.challenge(&hello, &key, &randomness);
        let finish = dialer.finish(&hello, &challenge, &key);
        let busy = Refusal { status: 9, retry_after: 250 };
        let authenticated = acceptor.reject(&hello, busy, Some(key), randomness.nonce);
        let unauthenticated = acceptor.reject(&hello, 7.into(), None, randomness.nonce);
        pool.extend([challenge, hello, finish, authenticated, unauthenticated]);
    }
    pool
}

/// Establishes a link with the genuine acceptor. Returns `None` if the two configurations are incompatible.
fn establish(knobs: &Knobs, target: Target, step: u8, pool: &mut Vec<Frame>) -> Option<Link> {
    // Skip X25519, which is slow. The `remac` target covers it.
    let knobs = Knobs { supported: knobs.supported & !wire::SHARE, ..*knobs };
    let dialing = Dialing::begin(&knobs, &knobs.dialer(), target, Randomness::new(Role::Dialer, step))?;
    let (key, hello) = (dialing.key, dialing.dialed.hello);
    let acceptor = honest(&knobs, target);
    let randomness = Randomness::new(Role::Acceptor, step);
    let challenge = acceptor.challenge(&hello, &key, &randomness);
    let (end, finish) = dialing.answer(&challenge).ok()?;
    let reject = acceptor.reject(&hello, 11.into(), Some(key), randomness.nonce);
    pool.extend([hello, challenge, finish, reject]);
    let mut controls = Vec::new();
    if !knobs.v1() {
        for (counter, command) in (1..).zip([wire::PING, wire::PONG, wire::GOODBYE]) {
            let mut frame = link::control(&acceptor, command, counter);
            end.sign_as_peer(&mut frame);
            controls.push(frame);
        }
    }
    pool.extend(&controls);
    Some(Link { end, controls, late_reject: Some(reject) })
}

/// Delivers an attacker's frame on an established link, or sends a control frame that the attacker may
/// reflect later.
fn deliver(
    link: &mut Link,
    input: &mut arbitrary::Unstructured<'_>,
    pool: &mut Vec<Frame>,
    reached: &mut Reached,
) {
    if byte(input).is_multiple_of(4) {
        pool.extend(link.end.send(input));
        return;
    }
    let frame = patch::frame(input, pool);
    if link.end.deliver(&frame) {
        assert!(link.controls.contains(&frame), "the attacker forged a MAC");
        reached.controls += 1;
    }
    if let Some(reject) = link.end.late_reject(&frame) {
        let genuine = link.end.peer().version == Version::V2 && link.late_reject == Some(frame);
        assert_eq!(reject.authenticated, genuine);
        reached.late_rejects += 1;
    }
}

/// Checks a dialer with authentication disabled, and the link that it brings up (H-12).
fn without_authentication(
    knobs: &Knobs,
    target: Target,
    input: &mut Unstructured<'_>,
    pool: &mut Vec<Frame>,
    reached: &mut Reached,
) {
    let (link, hello) = match disabled::initiate((), &knobs.local(), ReplicaId(target.peer)) {
        Ok(up) => up,
        Err(failed) => {
            assert_matches!(failed.error, DialError::Direction { .. });
            assert!(knobs.replica >= target.peer, "H-1");
            return;
        }
    };
    assert!(knobs.replica < target.peer, "H-1");
    let hello = *hello.bytes();
    assert_eq!(
        hello,
        knobs.fields(wire::HELLO, false).frame(),
        "the nonce and all optional fields must be zero"
    );
    let replica = ReplicaId(target.peer);
    let peer = Peer::new(replica, Side::Dialer, Version::V1, Authentication::Disabled);
    let dialed = Dialed { hello, key: None, binding: knobs.binding(), challenge: None };
    let end = End::new(link, knobs, peer, None, Some(dialed));
    let mut link = Link { end, controls: Vec::new(), late_reject: None };
    reached.unauthenticated_links += 1;
    for _ in 0..STEPS {
        if input.is_empty() {
            break;
        }
        deliver(&mut link, input, pool, reached);
    }
}
