//! The checks that each end applies to a frame, other than verifying its MAC (H-11, D-4, D-10, D-12).

use super::{Acceptor, Dialer, Dialing, FIRST_ACCEPTOR, Outcome, Scenario, origin};
use crate::formulas::Weakness;
use crate::frame::{Command, EPHEMERAL, Frame};

/// Failure statuses. The model only needs them to be nonzero and distinct.
pub(super) const BAD_FINISH: u8 = 5;
pub(super) const DUPLICATE: u8 = 11;
pub(super) const POLICY: u8 = 13;

impl Scenario {
    /// Returns the acceptor's challenge for a Hello, and the reject to send instead if a required flag is
    /// missing. Returns `None` where the reject would have no MAC, since the attacker could forge that
    /// anyway.
    pub(super) fn answer(&self, index: usize, hello: Frame) -> Option<(Frame, Option<Frame>)> {
        let acceptor = &self.acceptors[index];
        let good = hello.command == Command::Hello
            && hello.version >= acceptor.lowest_version
            && hello.cluster == acceptor.cluster
            && hello.replica < acceptor.replica
            && hello.nonce.is_some()
            && hello.share.is_some() == (hello.flags & EPHEMERAL != 0);
        acceptor.key_of(hello).filter(|_| good)?;
        let challenge = challenge(acceptor, index, hello);
        let lacks = acceptor.requires & !hello.flags != 0;
        Some((challenge, lacks.then(|| reject_of_acceptor(challenge, POLICY))))
    }

    /// Whether a dialer gets as far as verifying the MAC of this challenge or reject.
    pub(super) fn reaches_mac_check(&self, index: usize, dialing: &Dialing, answer: Frame) -> bool {
        let dialer = &self.dialers[index];
        let any_version = self.formulas.weakness == Some(Weakness::AnyVersion);
        let version = answer.version == dialing.hello.version || any_version;
        let sender = answer.replica == dialer.to && answer.cluster == dialer.cluster;
        // A reject may be about a wrong replica or cluster, so these need not match.
        answer.command == Command::Challenge && version && (sender || answer.status != 0)
    }

    /// Whether a dialer accepts a challenge whose MAC verified. Otherwise it sends a reject.
    pub(super) fn accepts_challenge(&self, index: usize, dialing: &Dialing, challenge: Frame) -> bool {
        let dialer: &Dialer = &self.dialers[index];
        let hello = dialing.hello;
        let repeated = challenge.version == 1 || (challenge.key, challenge.lane) == (hello.key, hello.lane);
        let share = challenge.share.is_some() == (challenge.flags & EPHEMERAL != 0);
        repeated && share && challenge.flags & !hello.flags == 0 && dialer.requires & !challenge.flags == 0
    }
}

impl Dialing {
    /// Whether a dialer that has sent its Finish treats this frame as a late reject (H-9, D-7), before
    /// verifying the MAC.
    pub(super) fn is_late_reject(&self, reject: Frame) -> bool {
        let Outcome::Up(challenge) = self.outcome else { return false };
        reject.status != 0 && reject.version == challenge.version && reject.nonce == challenge.nonce
    }
}

fn challenge(acceptor: &Acceptor, index: usize, hello: Frame) -> Frame {
    let origin = origin(FIRST_ACCEPTOR, index);
    let flags = hello.flags & acceptor.supports;
    let frame = Frame {
        command: Command::Challenge,
        cluster: acceptor.cluster,
        release: 1,
        replica: acceptor.replica,
        nonce: Some(origin),
        flags,
        share: (flags & EPHEMERAL != 0).then_some(origin),
        incarnation: 1,
        ..hello
    };
    if hello.version == 1 { frame.in_version_1() } else { frame }
}

/// H-7, H-9: an acceptor's reject is its challenge with a status, and without flags or share.
pub(super) fn reject_of_acceptor(challenge: Frame, status: u8) -> Frame {
    Frame { status, flags: 0, share: None, ..challenge }
}

/// D-12: the reject that a dialer sends instead of its Finish.
pub(super) fn reject_of_dialer(hello: Frame) -> Frame {
    Frame { command: Command::Challenge, nonce: None, share: None, flags: 0, status: POLICY, ..hello }
}
