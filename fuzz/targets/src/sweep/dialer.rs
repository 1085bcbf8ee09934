//! The sweep of a dialer: forged frames in place of the challenge, in place of a late reject, and on the
//! link.

use replink_handshake::Dialer;

use super::established;
use super::forgery::try_each;
use super::recording::Handshake;
use crate::dialing::{DialFault, Dialing, Target};
use crate::link::End;

/// Returns the number of frames that the attacker tried.
pub(super) fn attack(handshake: &Handshake) -> usize {
    let dialer = handshake.dialer.dialer();
    let recording = handshake.recording();
    let reject = handshake.acceptor_reject();

    // This comes first, so that a dialer that wrongly remembers a handshake has one to remember.
    let earlier_link = establish(&dialer, &handshake.earlier());

    let challenges = try_each(&[handshake.challenge(), reject], &recording, |frame| {
        let authenticated = match begin(&dialer, handshake).answer(frame) {
            Ok(_) => true,
            Err(DialFault::Rejected(reject)) => reject.authenticated,
            Err(fault) => fault.reject_status().is_some(),
        };
        // Some recorded frames are genuine replies to this very Hello. `answer` has checked that only those
        // pass.
        if authenticated {
            assert!(recording.iter().any(|recorded| recorded.frame == *frame), "the attacker forged a MAC");
        }
    });

    let link = establish(&dialer, handshake);
    assert!(link.late_reject(&reject).is_some(), "the genuine late reject was refused");
    let late_rejects = try_each(&[reject], &recording, |frame| {
        if link.late_reject(frame).is_some_and(|reject| reject.authenticated) {
            assert!(recording.iter().any(|recorded| recorded.frame == *frame), "the attacker forged a MAC");
        }
    });

    challenges
        + late_rejects
        + established::attack(link, earlier_link, &handshake.acceptor, handshake.frames("this handshake"))
}

/// Makes the dialer send the Hello of `handshake` on a new connection.
fn begin(dialer: &Dialer, handshake: &Handshake) -> Dialing {
    let target = Target { peer: handshake.acceptor.replica, lane: handshake.lane, key_index: 0 };
    Dialing::begin(&handshake.dialer, dialer, target, handshake.dialer_randomness).expect("a target to dial")
}

/// Completes `handshake` without interference.
fn establish(dialer: &Dialer, handshake: &Handshake) -> End {
    let (link, _) = begin(dialer, handshake).answer(&handshake.challenge()).expect("a genuine challenge");
    link
}
