//! [`Waiting`]: checks an acceptor's answers within one handshake, for the `acceptor` target and its sweep.

use replink_handshake::{Acceptor, Availability, AwaitFinish};

use crate::mac::Keys;
use crate::node::{Knobs, Randomness, Refusal};
use crate::wire::{self, Frame};

/// Counts the cases that one input reached.
#[derive(Clone, Copy, Default, Debug)]
pub struct Reached {
    pub challenges: usize,
    pub introductions: usize,
    pub reflections: usize,
    pub rejects: usize,
    pub late_rejects: usize,
    pub hints: usize,
    pub unauthenticated_links: usize,
    /// The frames that the attacker tried, if the input is a [sweep](crate::sweep).
    pub swept: usize,
}

/// A handshake in which the acceptor under test has sent its challenge.
pub(crate) struct Waiting {
    pub state: AwaitFinish<()>,
    pub hello: Frame,
    pub challenge: Frame,
    pub key: Keys,
    pub randomness: Randomness,
}

impl Waiting {
    /// Passes `frame` to the acceptor as a Hello, and checks the reply. Returns the reply, and the handshake
    /// unless the reply is a reject.
    pub fn begin(
        knobs: &Knobs,
        acceptor: &Acceptor,
        frame: &Frame,
        available: Availability,
        randomness: Randomness,
        reached: &mut Reached,
    ) -> (Frame, Option<Self>) {
        let expected = knobs.expected_for_hello(frame, available);
        match knobs.await_hello(acceptor).receive(frame, available, randomness.fresh()) {
            Ok((state, challenge)) => {
                let key = expected.unwrap_or_else(|status| panic!("expected a reject with status {status}"));
                let challenge = *challenge.bytes();
                assert_eq!(challenge, knobs.challenge(frame, &key, &randomness));
                assert_eq!(state.claimed().0, frame[wire::REPLICA]);
                reached.challenges += 1;
                reached.introductions += usize::from(knobs.is_introduction(frame));
                (challenge, Some(Self { state, hello: *frame, challenge, key, randomness }))
            }
            Err(rejected) => {
                let status = expected.err().expect("a valid Hello was rejected");
                let refusal = Refusal::of_hello(status, available);
                let fault = knobs.hello_fault(frame);
                let key = knobs.key(&frame[wire::KEY_ID], frame[wire::REPLICA]);
                reached.rejects += 1;
                reached.reflections += usize::from(status == 11);
                (knobs.check_rejected(rejected, frame, fault, refusal, key, randomness.nonce), None)
            }
        }
    }

    /// Checks that the acceptor refuses the attacker's `frame` as a Finish. Returns the acceptor's late
    /// reject, or `None` if `frame` is itself a reject.
    pub fn refuse(self, knobs: &Knobs, frame: &Frame) -> Option<Frame> {
        let Self { state, hello, challenge, key, randomness } = self;
        let failed = state.receive(frame).expect_err("the attacker authenticated without the key");
        let fault = knobs
            .expected_for_finish(&hello, &challenge, frame, &key, &randomness)
            .expect_err("the attacker forged a MAC");
        match knobs.check_accept_failed(failed, &hello, fault, key, randomness.nonce) {
            Ok(reject) => Some(reject),
            Err(reject) => {
                assert!(!reject.authenticated, "the attacker forged a MAC");
                None
            }
        }
    }
}
