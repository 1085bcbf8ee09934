//! Fuzzes the checks that follow authentication, by recomputing the MAC of each mutated frame with the right
//! key.
//!
//! There are three modes: crafted frames against an acceptor, crafted frames against a dialer, and an
//! attacker without the key between two real ends. A frame changed after signing must be refused. A correctly
//! signed frame must be accepted or refused by its content. Two ends that establish a link must agree on all
//! of its parameters.

use arbitrary::Unstructured;
use replink_frame::{Status, Version};
use replink_handshake::Side;

use crate::dialing::{DialFault, Dialing, Target};
use crate::link::{self, Dialed, End};
use crate::mac::Keys;
use crate::node::{Knobs, Randomness, Refusal, Role, availability, peer};
use crate::patch::{self, byte, change};
use crate::wire::{self, Frame};

const STEPS: usize = 20;

/// Counts the cases that one input reached.
#[derive(Clone, Copy, Default, Debug)]
pub struct Reached {
    pub dialed: usize,
    pub verified: usize,
    pub refused: usize,
    pub both: usize,
    pub introductions: usize,
    pub named_renewals: usize,
    pub shared: usize,
    pub controls: usize,
    pub violations: usize,
    pub authenticated_rejects: usize,
    pub dialer_rejects: usize,
}

pub fn run(data: &[u8]) -> Reached {
    let input = &mut Unstructured::new(data);
    let mut reached = Reached::default();
    let _ = match byte(input) % 3 {
        0 => against_acceptor(input, &mut reached),
        1 => against_dialer(input, &mut reached),
        _ => man_in_the_middle(input, &mut reached),
    };
    reached
}

/// Mutates `frame`, signs it, and mutates it again. Returns whether it changed after signing.
fn signed(
    input: &mut Unstructured<'_>,
    frame: &mut Frame,
    pool: &[Frame],
    sign: impl FnOnce(&mut Frame),
) -> bool {
    change(input, frame, pool);
    sign(frame);
    let genuine = *frame;
    change(input, frame, pool);
    *frame != genuine
}

/// Sends crafted frames to an acceptor. Returns `None` if no link is established.
fn against_acceptor(input: &mut Unstructured<'_>, reached: &mut Reached) -> Option<()> {
    let knobs = Knobs { switches: byte(input) & !2, ..Knobs::read(input) };
    let crafted = Knobs { switches: knobs.switches, ..Knobs::read(input) };
    let Target { lane, key_index, peer: version } = Target::read(input);
    let v2 = version % 4 != 1;
    // Offer any of the acceptor's keys, including one that is not valid for this pair.
    let offered = knobs.keys().nth(key_index.into()).or(knobs.serving(crafted.replica).next())?;
    let randomness = Randomness::new(Role::Dialer, 1);
    let mut hello = crafted.hello(v2, &offered, lane, &randomness);
    let pool = [hello, crafted.fields(wire::FINISH, v2).frame()];
    change(input, &mut hello, &pool);
    let available = availability(input);

    let randomness = Randomness::new(Role::Acceptor, 1);
    let expected = knobs.expected_for_hello(&hello, available);
    let state = knobs.await_hello(&knobs.acceptor());
    let (state, challenge) = match state.receive(&hello, available, randomness.fresh()) {
        Ok((state, challenge)) => (state, *challenge.bytes()),
        Err(rejected) => {
            let refusal = Refusal::of_hello(expected.err().expect("a valid Hello was rejected"), available);
            let fault = knobs.hello_fault(&hello);
            let key = knobs.key(&hello[wire::KEY_ID], hello[wire::REPLICA]);
            let reply = knobs.check_rejected(rejected, &hello, fault, refusal, key, randomness.nonce);
            reached.authenticated_rejects += usize::from(!wire::is_zero(&reply[wire::MAC]));
            return None;
        }
    };
    let key = expected.expect("an invalid Hello was accepted");
    assert_eq!(challenge, knobs.challenge(&hello, &key, &randomness));

    // Continue as the dialer that the mutated Hello describes.
    let dialer = Knobs {
        replica: hello[wire::REPLICA],
        release: wire::u32_at(&hello, wire::RELEASE),
        incarnation: wire::u64_at(&hello, wire::INCARNATION),
        ..knobs
    };
    let mut finish = dialer.finish(&hello, &challenge, &key);
    let v2 = hello[wire::VERSION] == 2;
    let tampered = signed(input, &mut finish, &[hello, challenge], |finish| {
        let mac = if v2 {
            key.dialer(&hello, &challenge, finish, knobs.binding())
        } else {
            key.v1(&hello, &challenge, knobs.replica, knobs.binding(), 1)
        };
        finish[wire::MAC].copy_from_slice(&mac);
    });
    let expected = knobs.expected_for_finish(&hello, &challenge, &finish, &key, &randomness);
    let verified = match state.receive(&finish) {
        Ok(verified) => verified,
        Err(failed) => {
            let fault = expected.expect_err("a valid Finish was rejected");
            match knobs.check_accept_failed(failed, &hello, fault, key, randomness.nonce) {
                Ok(_) => reached.refused += 1,
                Err(reject) => {
                    assert!(!(tampered && reject.authenticated), "D-12: every byte is authenticated");
                    reached.dialer_rejects += usize::from(reject.authenticated);
                }
            }
            return None;
        }
    };
    assert!(!(v2 && tampered), "H-5: every byte is authenticated");
    let shared = expected.expect("an invalid Finish was accepted");
    reached.verified += 1;
    assert_eq!(verified.predecessor().is_none(), wire::is_zero(&finish[wire::TAG]), "R-2");
    reached.named_renewals += usize::from(verified.predecessor().is_some());
    reached.shared += usize::from(shared != [0; 32]);
    let verified_with = knobs.finish_key(&hello, &challenge, &finish, &key);
    let peer = peer(dialer.replica, Side::Acceptor, &verified_with, knobs.binding(), &hello, &challenge);
    assert_eq!(verified.peer(), &peer);

    let choice = byte(input);
    if choice % 4 == 1 {
        let status = byte(input).max(1);
        let retry_after = input.arbitrary().unwrap_or(0);
        let rejected = verified.refuse(Status(status), retry_after);
        let retry_after = if matches!(status, 9 | 10) { retry_after } else { 0 };
        let refusal = Refusal { status, retry_after };
        let reply = knobs.check_rejected(rejected, &hello, None, refusal, Some(key), randomness.nonce);
        let dialed = Dialed { hello, key: Some(key), binding: knobs.binding(), challenge: Some(challenge) };
        let read = dialed.read_reject(&reply).expect("a late reject");
        assert_eq!(read.authenticated, v2, "H-7");
        return None;
    }
    let session = v2.then(|| key.session([&hello, &challenge, &finish], knobs.binding(), &shared));
    let mut end = End::new(verified.admit(), &knobs, peer, session, None);
    let pool = [hello, challenge, finish];
    exchange_controls(input, &mut end, &dialer, &pool, reached, |_, _| {
        knobs.reject(&hello, 11.into(), Some(key), randomness.nonce)
    });
    Some(())
}

/// Sends crafted frames to a dialer. Returns `None` if no link is established.
fn against_dialer(input: &mut Unstructured<'_>, reached: &mut Reached) -> Option<()> {
    let knobs = Knobs { switches: byte(input) & !2, ..Knobs::read(input) };
    let crafted = Knobs::read(input);
    let target = Target::read(input);
    let crafted = Knobs { replica: target.peer, switches: knobs.switches, ..crafted };
    let dialing = Dialing::begin(&knobs, &knobs.dialer(), target, Randomness::new(Role::Dialer, 1))?;
    let (key, hello) = (dialing.key, dialing.dialed.hello);
    let randomness = Randomness::new(Role::Acceptor, 1);

    let choice = byte(input);
    let mut challenge = match choice % 4 {
        1 => {
            let retry_after = input.arbitrary().unwrap_or(0);
            crafted.reject(&hello, Refusal { status: choice >> 2, retry_after }, Some(key), randomness.nonce)
        }
        _ => crafted.challenge(&hello, &key, &randomness),
    };
    let sign = |frame: &mut Frame| sign_challenge(&crafted, &hello, frame, &key);
    let pool = [hello, challenge];
    // The original frame is validly signed too, and the two rounds of mutation may cancel out.
    let tampered = signed(input, &mut challenge, &pool, sign) && challenge != pool[1];
    let (mut end, finish) = match dialing.answer(&challenge) {
        Ok(up) => up,
        Err(DialFault::Rejected(reject)) => {
            assert!(!(tampered && reject.authenticated), "H-7");
            reached.authenticated_rejects += usize::from(reject.authenticated);
            return None;
        }
        Err(_) => {
            reached.refused += 1;
            return None;
        }
    };
    reached.dialed += 1;
    assert!(knobs.v1() || !tampered, "H-5: every byte is authenticated");
    reached.shared += usize::from(end.peer().flags.0 & wire::SHARE != 0);
    exchange_controls(input, &mut end, &crafted, &[hello, challenge, finish], reached, |input, pool| {
        let status = byte(input).max(1);
        let retry_after = input.arbitrary().unwrap_or(0);
        let mut frame = crafted.reject(&hello, Refusal { status, retry_after }, Some(key), randomness.nonce);
        signed(input, &mut frame, pool, sign);
        frame
    });
    Some(())
}

fn sign_challenge(acceptor: &Knobs, hello: &Frame, challenge: &mut Frame, key: &Keys) {
    let mac = if hello[wire::VERSION] == 2 {
        key.acceptor(hello, challenge, acceptor.binding())
    } else if challenge[wire::STATUS] == 0 {
        key.v1(hello, challenge, acceptor.replica, acceptor.binding(), 2)
    } else {
        [0; 32]
    };
    challenge[wire::MAC].copy_from_slice(&mac);
}

/// Exchanges control frames and late rejects with a crafted peer on an established link.
fn exchange_controls(
    input: &mut Unstructured<'_>,
    end: &mut End,
    crafted: &Knobs,
    pool: &[Frame],
    reached: &mut Reached,
    late_reject: impl Fn(&mut Unstructured<'_>, &[Frame]) -> Frame,
) {
    for _ in 0..STEPS {
        if input.is_empty() {
            break;
        }
        match byte(input) % 4 {
            0 => {
                end.send(input);
            }
            1 => {
                let frame = late_reject(input, pool);
                let read = end.late_reject(&frame);
                reached.authenticated_rejects += usize::from(read.is_some_and(|reject| reject.authenticated));
            }
            _ => {
                let command = wire::PING.saturating_add(byte(input) % 4);
                let counter = end.received().wrapping_add((byte(input) % 4).into());
                let mut frame = link::control(crafted, command, counter);
                let mut genuine = frame;
                signed(input, &mut frame, pool, |frame| {
                    end.sign_as_peer(frame);
                    genuine = *frame;
                });
                let opened = end.deliver(&frame);
                assert!(!opened || frame == genuine, "section 4: every byte is authenticated");
                reached.controls += usize::from(opened);
                reached.violations += usize::from(!opened);
            }
        }
    }
}

/// Runs two real ends, with an attacker between them who does not have the key.
fn man_in_the_middle(input: &mut Unstructured<'_>, reached: &mut Reached) -> Option<()> {
    let switches = byte(input) & !2;
    let dialer = Knobs { switches, ..Knobs::read(input) };
    let target = Target::read(input);
    let acceptor = Knobs::read(input);
    // Fully independent configurations rarely get far, so most cases share some settings.
    let acceptor = match byte(input) % 8 {
        1 => acceptor,
        2 => Knobs { replica: target.peer, switches: switches ^ 4, ..acceptor },
        3 => Knobs { replica: target.peer, ..dialer },
        _ => Knobs { replica: target.peer, switches: switches & 7, ..acceptor },
    };

    let dialing = Dialing::begin(&dialer, &dialer.dialer(), target, Randomness::new(Role::Dialer, 1))?;
    let (key, hello) = (dialing.key, dialing.dialed.hello);
    let mut their_hello = hello;
    let mut recorded = vec![hello];
    change(input, &mut their_hello, &recorded);

    let randomness = Randomness::new(Role::Acceptor, 1);
    let available = availability(input);
    let expected = acceptor.expected_for_hello(&their_hello, available);
    let state = acceptor.await_hello(&acceptor.acceptor());
    let (state, challenge, their_key) = match state.receive(&their_hello, available, randomness.fresh()) {
        Ok((state, challenge)) => {
            let their_key = expected.expect("an invalid Hello was accepted");
            assert_eq!(challenge.bytes(), &acceptor.challenge(&their_hello, &their_key, &randomness));
            (state, *challenge.bytes(), their_key)
        }
        Err(rejected) => {
            let refusal = Refusal::of_hello(expected.err().expect("a valid Hello was rejected"), available);
            let fault = acceptor.hello_fault(&their_hello);
            let their_key = acceptor.key(&their_hello[wire::KEY_ID], their_hello[wire::REPLICA]);
            let reply =
                acceptor.check_rejected(rejected, &their_hello, fault, refusal, their_key, randomness.nonce);
            let mut their_reply = reply;
            recorded.push(reply);
            change(input, &mut their_reply, &recorded);
            if let Err(DialFault::Rejected(reject)) = dialing.answer(&their_reply) {
                let untouched = their_hello == hello && their_reply == reply;
                assert!(!reject.authenticated || untouched, "H-7");
                reached.authenticated_rejects += usize::from(reject.authenticated);
            }
            return None;
        }
    };
    recorded.push(challenge);
    let mut their_challenge = challenge;
    change(input, &mut their_challenge, &recorded);

    let answered = dialing.answer(&their_challenge);
    let untouched = their_hello == hello && their_challenge == challenge;
    assert!(answered.is_err() || untouched, "H-4, H-5: the dialer accepted a modified handshake");
    let (mut near, finish) = match answered {
        Ok(up) => up,
        Err(fault) => {
            reached.refused += 1;
            let mut sent_reject = None;
            if let Some(status) = fault.reject_status() {
                assert!(untouched, "only an authenticated acceptor gets a reject");
                let reject = dialer.dialer_reject(&hello, &challenge, &key, status);
                recorded.push(reject);
                sent_reject = Some(reject);
            }
            // The acceptor is still waiting, so the attacker can try to forge a Finish.
            let finish = patch::frame(input, &recorded);
            let expected =
                acceptor.expected_for_finish(&their_hello, &challenge, &finish, &their_key, &randomness);
            let fault = expected.expect_err("the attacker forged a MAC");
            let failed = state.receive(&finish).expect_err("the attacker forged a MAC");
            let outcome =
                acceptor.check_accept_failed(failed, &their_hello, fault, their_key, randomness.nonce);
            let authenticated = outcome.err().is_some_and(|reject| reject.authenticated);
            assert!(!authenticated || Some(finish) == sent_reject, "D-12: every byte is authenticated");

            // Repeat the handshake, and this time deliver the dialer's reject unchanged.
            if let Some(reject) = sent_reject {
                let state = acceptor.await_hello(&acceptor.acceptor());
                let (state, _) =
                    state.receive(&their_hello, available, randomness.fresh()).expect("as before");
                let fault = acceptor
                    .expected_for_finish(&hello, &challenge, &reject, &their_key, &randomness)
                    .expect_err("a reject is not a Finish");
                let failed = state.receive(&reject).expect_err("a reject is not a Finish");
                let outcome =
                    acceptor.check_accept_failed(failed, &hello, fault, their_key, randomness.nonce);
                assert!(
                    outcome.expect_err("a reject").authenticated,
                    "D-12: the dialer's reject must verify"
                );
                reached.dialer_rejects += 1;
            }
            return None;
        }
    };
    reached.dialed += 1;
    recorded.push(finish);
    let mut their_finish = finish;
    change(input, &mut their_finish, &recorded);

    let expected = acceptor.expected_for_finish(&hello, &challenge, &their_finish, &their_key, &randomness);
    let verified = match state.receive(&their_finish) {
        Ok(verified) => verified,
        Err(failed) => {
            let fault = expected.expect_err("a valid Finish was rejected");
            assert_ne!(their_finish, finish, "the genuine Finish was rejected");
            let reply = match acceptor.check_accept_failed(failed, &hello, fault, their_key, randomness.nonce)
            {
                Ok(reply) => reply,
                Err(reject) => {
                    assert!(!reject.authenticated, "D-12: the attacker forged a dialer's reject");
                    reached.refused += 1;
                    return None;
                }
            };
            let read = near.late_reject(&reply).expect("H-9");
            assert_eq!(read.authenticated, hello[wire::VERSION] == 2);
            reached.refused += 1;
            return None;
        }
    };
    let shared = expected.expect("an invalid Finish was accepted");
    assert_eq!(their_finish, finish, "H-4, H-5: the acceptor accepted a modified Finish");
    reached.both += 1;
    reached.introductions += usize::from(acceptor.is_introduction(&hello));
    reached.shared += usize::from(shared != [0; 32]);
    let v2 = hello[wire::VERSION] == 2;
    let verified_with = acceptor.finish_key(&hello, &challenge, &finish, &key);
    let peer = peer(dialer.replica, Side::Acceptor, &verified_with, acceptor.binding(), &hello, &challenge);
    let session = key.session([&hello, &challenge, &finish], acceptor.binding(), &shared);
    // Both ends are checked against the same session key, including the keys that they export.
    let mut far = End::new(verified.admit(), &acceptor, peer, v2.then_some(session), None);
    check_agreement(&near, &far, &dialer, &acceptor);

    let mut sent = [Vec::new(), Vec::new()];
    for _ in 0..STEPS {
        if input.is_empty() {
            break;
        }
        let choice = byte(input);
        let from = usize::from(choice & 1);
        if choice & 2 == 0 {
            let frame = if from == 0 { near.send(input) } else { far.send(input) };
            recorded.extend(frame);
            sent[from].extend(frame);
        }
        if choice & 4 == 0 {
            // Deliver the latest frame, or one that the attacker builds from the recorded frames.
            let mut frame = *recorded.last().expect("at least the Hello");
            if choice & 8 != 0 {
                frame = patch::frame(input, &recorded);
            }
            let to = if from == 0 { &mut far } else { &mut near };
            let opened = to.deliver(&frame);
            assert!(!opened || sent[from].contains(&frame), "section 4: every byte is authenticated");
            reached.controls += usize::from(opened);
            reached.violations += usize::from(!opened);
        }
    }
    Some(())
}

/// Checks that each end's view of its peer matches that peer's configuration.
fn check_agreement(near: &End, far: &End, dialer: &Knobs, acceptor: &Knobs) {
    let (of_acceptor, of_dialer) = (near.peer(), far.peer());
    assert_eq!((of_acceptor.replica.0, of_dialer.replica.0), (acceptor.replica, dialer.replica));
    assert_eq!((of_acceptor.side, of_dialer.side), (Side::Dialer, Side::Acceptor));
    assert_eq!(of_acceptor.version, of_dialer.version);
    assert_eq!(of_acceptor.authentication, of_dialer.authentication);
    assert_eq!(of_acceptor.flags, of_dialer.flags);
    assert_eq!(of_acceptor.lane, of_dialer.lane);
    let v2 = of_acceptor.version == Version::V2;
    let if_v2 = |number: u64| if v2 { number } else { 0 };
    assert_eq!(u64::from(of_acceptor.release), if_v2(acceptor.release.into()));
    assert_eq!(u64::from(of_dialer.release), if_v2(dialer.release.into()));
    assert_eq!(of_acceptor.incarnation, if_v2(acceptor.incarnation));
    assert_eq!(of_dialer.incarnation, if_v2(dialer.incarnation));
    let (flags, offered) = (of_acceptor.flags.0, dialer.offered() & acceptor.offered());
    let introduces = offered & wire::INTRODUCTION != 0 && of_dialer.lane == wire::PROBE_LANE;
    assert_eq!(flags & wire::INTRODUCTION != 0, introduces, "I-1");
    let implied = if introduces { wire::SEALED } else { 0 };
    assert_eq!(flags & !(offered | implied), 0);
    assert_eq!((dialer.required | acceptor.required | implied) & !flags, 0);
    assert!(!v2 || dialer.releases().contains(&acceptor.release));
    assert!(!v2 || acceptor.releases().contains(&dialer.release));
}
