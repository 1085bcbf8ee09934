//! The sweep of an established link, at either end: forged frames in place of the peer's control frames.

use arbitrary::Unstructured;
use replink_frame::Version;

use super::forgery::try_each;
use super::recording::Recorded;
use crate::link::{self, End};
use crate::node::Knobs;
use crate::wire::{self, Frame};

/// Attacks `link`, which replaced `earlier_link` to the same `peer`. `recording` holds the link's handshake.
/// Returns the number of frames that the attacker tried.
pub(super) fn attack(
    mut link: End,
    mut earlier_link: End,
    peer: &Knobs,
    mut recording: Vec<Recorded>,
) -> usize {
    if link.peer().version == Version::V1 {
        return 0; // H-13: version 1 has no control frames.
    }
    for frame in peer_controls(&earlier_link, peer) {
        assert!(earlier_link.deliver(&frame), "a genuine control frame was refused");
        recording.push(Recorded { frame, kind: "peer's control frame", origin: "an earlier link" });
    }
    let genuine = peer_controls(&link, peer);
    recording.extend(genuine.map(|frame| Recorded {
        frame,
        kind: "peer's control frame",
        origin: "this link",
    }));
    for (origin, end) in [("an earlier link", &mut earlier_link), ("this link", &mut link)] {
        for choice in 0..3 {
            // `send` reads an eight-byte number, and then chooses between ping, pong and goodbye.
            let frame = end.send(&mut Unstructured::new(&[choice; 9])).expect("a version 2 link");
            recording.push(Recorded { frame, kind: "receiver's own control frame", origin });
        }
    }

    // The genuine frames come last, because they raise the counter, which alone would stop the forgeries.
    let tried =
        try_each(&genuine, &recording, |frame| assert!(!link.deliver(frame), "the attacker forged a MAC"));
    for (index, frame) in genuine.iter().enumerate() {
        assert!(link.deliver(frame), "a genuine control frame was refused");
        for replay in &genuine[..=index] {
            assert!(!link.deliver(replay), "a control frame was accepted twice");
        }
    }
    tried
}

/// Returns a ping, a pong and a goodbye, as the first frames that `peer` sends to `end`.
fn peer_controls(end: &End, peer: &Knobs) -> [Frame; 3] {
    [(wire::PING, 1), (wire::PONG, 2), (wire::GOODBYE, 3)].map(|(command, counter)| {
        let mut frame = link::control(peer, command, counter);
        end.sign_as_peer(&mut frame);
        frame
    })
}
