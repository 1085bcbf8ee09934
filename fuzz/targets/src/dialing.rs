//! Runs one handshake of the dialer under test, and checks each step against the protocol.

use arbitrary::{Arbitrary, Unstructured};
use replink_frame::ReplicaId;
use replink_handshake::{AwaitChallenge, DialError, DialTarget, Dialer, PeerReject, Side};

use crate::frame_parse::handshake_fault;
use crate::link::{Dialed, End};
use crate::mac::{Keys, same};
use crate::node::{CLUSTER, KEYS, Knobs, Randomness, peer};
use crate::wire::{self, Frame, HandshakeFault};

/// The peer, lane and key to dial with, decoded directly from the input.
#[derive(Arbitrary, Clone, Copy, Debug)]
pub struct Target {
    pub peer: u8,
    pub lane: u16,
    pub key_index: u8,
}

impl Target {
    pub fn read(input: &mut Unstructured<'_>) -> Self {
        input.arbitrary().expect("integers decode from any input")
    }
}

/// Why a dialer fails after receiving the challenge.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DialFault {
    Frame(HandshakeFault),
    Version,
    Rejected(PeerReject),
    Cluster,
    WrongPeer,
    ZeroNonce,
    Mac,
    NotRepeated(&'static str),
    NotOffered,
    Policy,
    Release,
    UnconfirmedLink,
    LowOrderShare,
}

impl DialFault {
    /// Returns the status of the reject that the dialer sends, which it does only to an authenticated
    /// acceptor (D-12).
    pub fn reject_status(&self) -> Option<u8> {
        match self {
            Self::Policy => Some(13),
            Self::Release => Some(12),
            Self::UnconfirmedLink => Some(11),
            Self::NotRepeated(_) | Self::NotOffered | Self::LowOrderShare => Some(14),
            _ => None,
        }
    }
}

impl From<DialError> for DialFault {
    fn from(error: DialError) -> Self {
        assert!(!error.to_string().is_empty());
        assert!(error.status().is_some_and(|status| !status.is_ok()));
        match error {
            DialError::Rejected(reject) => Self::Rejected(reject),
            DialError::Frame(error) => Self::Frame(handshake_fault(error)),
            DialError::Version { .. } => Self::Version,
            DialError::Cluster { .. } => Self::Cluster,
            DialError::WrongPeer { .. } => Self::WrongPeer,
            DialError::ZeroNonce => Self::ZeroNonce,
            DialError::Mac => Self::Mac,
            DialError::NotRepeated { field } => Self::NotRepeated(field),
            DialError::NotOffered { .. } => Self::NotOffered,
            DialError::Policy { .. } => Self::Policy,
            DialError::Release { .. } => Self::Release,
            DialError::UnconfirmedLink => Self::UnconfirmedLink,
            DialError::LowOrderShare => Self::LowOrderShare,
            other => panic!("unexpected error after the challenge: {other}"),
        }
    }
}

/// A handshake in which the dialer under test has sent its Hello.
pub struct Dialing {
    knobs: Knobs,
    pub state: AwaitChallenge<()>,
    pub target: Target,
    pub key: Keys,
    pub randomness: Randomness,
    pub dialed: Dialed,
}

/// The result of an accepted challenge: the dialer's end of the link, and the Finish to send.
pub type Up = (End, Frame);

impl Dialing {
    /// Starts a handshake and checks the Hello. Returns `None` if the protocol forbids the node `knobs` to
    /// dial `target`.
    pub fn begin(knobs: &Knobs, dialer: &Dialer, target: Target, randomness: Randomness) -> Option<Self> {
        let key_index = usize::from(target.key_index);
        let key = knobs.serving(target.peer).nth(key_index);
        let to = DialTarget::new(ReplicaId(target.peer)).lane(target.lane).key_index(key_index);
        let to = knobs.newest().map_or(to, |newest| to.renewing(newest));
        match dialer.begin((), to, knobs.channel_binding(), randomness.fresh()) {
            Ok((state, hello)) => {
                assert!(knobs.replica < target.peer || knobs.introduces(target.lane), "H-1, I-2");
                assert!(!knobs.v1() || (knobs.offered() == 0 && target.lane == 0), "H-13");
                let key = key.expect("a key with this index");
                let hello = *hello.bytes();
                assert_eq!(hello, knobs.hello(!knobs.v1(), &key, target.lane, &randomness));
                assert_eq!(wire::handshake_fault(&hello, wire::HELLO), None);
                let binding = knobs.binding();
                let dialed = Dialed { hello, key: Some(key), binding, challenge: None };
                Some(Self { knobs: *knobs, state, target, key, randomness, dialed })
            }
            Err(failed) => {
                assert_eq!(failed.reply, None);
                match failed.error {
                    DialError::Direction { .. } => {
                        assert!(knobs.replica >= target.peer && !knobs.introduces(target.lane))
                    }
                    DialError::NotInVersion1 => {
                        assert!(knobs.v1() && (knobs.offered() != 0 || target.lane != 0));
                    }
                    DialError::NoSuchKey { keys } => {
                        let count = knobs.serving(target.peer).count();
                        assert_eq!((keys, key.is_none()), (count, true));
                    }
                    other => panic!("unexpected error before the Hello: {other}"),
                }
                None
            }
        }
    }

    /// Computes the expected outcome of a challenge: the X25519 shared secret (K-4), or the reason why the
    /// dialer fails.
    fn expected_for_challenge(&self, frame: &Frame) -> Result<[u8; 32], DialFault> {
        let Self { knobs, target, randomness, dialed, .. } = self;
        let hello = &dialed.hello;
        let key = self.challenge_key(frame);
        if let Some(fault) = wire::handshake_fault(frame, wire::CHALLENGE) {
            return Err(DialFault::Frame(fault));
        }
        if frame[wire::VERSION] != hello[wire::VERSION] {
            return Err(DialFault::Version);
        }
        if let Some(reject) = dialed.read_reject(frame) {
            return Err(DialFault::Rejected(reject));
        }
        let v2 = !knobs.v1();
        let mac = if v2 {
            key.acceptor(hello, frame, knobs.binding())
        } else {
            key.v1(hello, frame, target.peer, knobs.binding(), 2)
        };
        let selected = wire::u16_at(frame, wire::FLAGS);
        // I-2: with a shared key, any id may answer an introduction.
        let any_id = knobs.is_introduction(hello) && KEYS.iter().any(|shared| shared.id == key.id);
        let unauthenticated_checks = [
            (frame[wire::CLUSTER] != *CLUSTER, DialFault::Cluster),
            (frame[wire::REPLICA] != target.peer && !any_id, DialFault::WrongPeer),
            (wire::is_zero(&frame[wire::NONCE]), DialFault::ZeroNonce),
            (!same(&frame[wire::MAC], mac), DialFault::Mac),
        ];
        let release = wire::u32_at(frame, wire::RELEASE);
        let names_differ = wire::has_renewal(frame) && knobs.finish_tag(frame, &key).is_none();
        let is_unconfirmed = knobs.unconfirmed_incarnation() == Some(wire::u64_at(frame, wire::INCARNATION));
        let proved = [
            (frame[wire::KEY_ID] != key.id, DialFault::NotRepeated("key_id")),
            (wire::u16_at(frame, wire::LANE) != target.lane, DialFault::NotRepeated("lane")),
            (selected & !knobs.asked_for(target.lane) != 0, DialFault::NotOffered),
            (knobs.required_for(hello) & !selected != 0, DialFault::Policy),
            (!knobs.releases().contains(&release), DialFault::Release),
            (names_differ && is_unconfirmed, DialFault::UnconfirmedLink),
        ];
        let proved = proved.into_iter().filter(|_| v2);
        if let Some((_, fault)) = unauthenticated_checks.into_iter().chain(proved).find(|(wrong, _)| *wrong) {
            return Err(fault);
        }
        if selected & wire::SHARE == 0 {
            return Ok([0; 32]);
        }
        randomness.agree(frame).ok_or(DialFault::LowOrderShare)
    }

    /// Returns the key that authenticates a challenge. In version 1 that is whichever key in the ring matches
    /// its MAC, if any (K-2).
    fn challenge_key(&self, frame: &Frame) -> Keys {
        let Self { knobs, target, key, dialed, .. } = self;
        let mac = |key: &Keys| key.v1(&dialed.hello, frame, target.peer, knobs.binding(), 2);
        let fits = |key: &Keys| knobs.v1() && same(&frame[wire::MAC], mac(key));
        knobs.serving(target.peer).find(fits).unwrap_or(*key)
    }

    /// Passes `frame` to the dialer under test as the reply to its Hello, and checks the outcome.
    pub fn answer(self, frame: &Frame) -> Result<Up, DialFault> {
        let expected = self.expected_for_challenge(frame);
        let key = self.challenge_key(frame);
        let Self { knobs, state, dialed, .. } = self;
        match state.receive(frame) {
            Ok((link, finish)) => {
                let shared =
                    expected.unwrap_or_else(|fault| panic!("expected the dial to fail with {fault:?}"));
                let hello = &dialed.hello;
                let finish = *finish.bytes();
                assert_eq!(finish, knobs.finish(hello, frame, &key));
                assert_eq!(wire::handshake_fault(&finish, wire::FINISH), None);
                assert_eq!(link.predecessor().is_none(), wire::is_zero(&finish[wire::TAG]), "R-2");
                let peer = peer(frame[wire::REPLICA], Side::Dialer, &key, knobs.binding(), frame, frame);
                let session = key.session([hello, frame, &finish], knobs.binding(), &shared);
                let session = (!knobs.v1()).then_some(session);
                let dialed = Dialed { challenge: Some(*frame), ..dialed };
                Ok((End::new(link, &knobs, peer, session, Some(dialed)), finish))
            }
            Err(failed) => {
                let proved = failed.error.is_proved();
                let fault = DialFault::from(failed.error);
                assert_eq!(expected, Err(fault.clone()));
                assert_eq!(proved, fault.reject_status().is_some());
                let reply = fault
                    .reject_status()
                    .map(|status| knobs.dialer_reject(&dialed.hello, frame, &key, status));
                assert_eq!(failed.reply, reply);
                assert!(reply.is_none_or(|reject| wire::dialer_reject_fault(&reject).is_none()));
                Err(fault)
            }
        }
    }
}
