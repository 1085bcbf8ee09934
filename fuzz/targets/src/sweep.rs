//! Sweeps: inputs that make a handshake target try every reflection and replay in one configuration.
//!
//! Coverage cannot guide a fuzzer to these attacks. In correct code, a Finish that echoes the challenge's MAC
//! takes the same path as a Finish with any other wrong MAC, so the fuzzer has no reason to keep it.
//!
//! A sweep is a line of text, such as `sweep v2 pair tls`. `recording` lists the frames that the attacker has
//! seen, and `forgery` builds the attacker's frames from them. `acceptor`, `dialer` and `established` deliver
//! those frames at each point where an end waits for one.

mod acceptor;
mod dialer;
mod established;
mod forgery;
mod recording;

use crate::node::Knobs;
use crate::wire;

/// The bits of [`Knobs::switches`] that select version 1 and TLS.
const V1: u8 = 1;
const TLS: u8 = 4;

/// The values of [`Knobs::keys`] that select pair secrets and a ring of two secrets.
const PAIRWISE: u8 = 0x80;
const TWO_SECRETS: u8 = 3;

const DIALER: u8 = 1;
/// A replica that may both answer `DIALER` and dial `ACCEPTOR`.
const THIRD: u8 = 2;
const ACCEPTOR: u8 = 3;

/// The configuration of a sweep: two genuine nodes, and the lane between them.
#[derive(Clone, Copy, Debug)]
pub struct Sweep {
    dialer: Knobs,
    acceptor: Knobs,
    lane: u16,
}

impl Sweep {
    /// Returns `None` unless `data` is a sweep whose two nodes can complete a handshake.
    #[must_use]
    pub fn parse(data: &[u8]) -> Option<Self> {
        let words = str::from_utf8(data.strip_prefix(b"sweep ")?).ok()?;
        let mut words = words.split_ascii_whitespace();
        let switches = match words.next()? {
            "v1" => V1,
            "v2" => 0,
            _ => return None,
        };
        let mut dialer = Knobs {
            replica: DIALER,
            switches,
            keys: 0,
            supported: 0,
            required: 0,
            release: 1,
            incarnation: 1,
        };
        let mut lane = 0;
        let mut acceptor_switches = 0;
        for word in words {
            match word {
                "pair" => dialer.keys |= PAIRWISE,
                "rotation" => dialer.keys |= TWO_SECRETS,
                "tls" => dialer.switches |= TLS,
                _ if dialer.v1() => return None, // H-13
                "allow-v1" => acceptor_switches = V1,
                "sealed" => dialer.required |= wire::SEALED,
                "shares" => dialer.supported |= wire::SHARE,
                "lane" => lane = 1,
                "probe" => lane = wire::PROBE_LANE,
                "introduction" => {
                    dialer.supported |= wire::INTRODUCTION;
                    lane = wire::PROBE_LANE;
                }
                "same-id" => dialer.replica = ACCEPTOR,
                _ => return None,
            }
        }
        // I-2: only an introduction with a shared key may come from the acceptor's own id.
        let any_id = dialer.introduces(lane) && dialer.keys & PAIRWISE == 0;
        if dialer.replica == ACCEPTOR && !any_id {
            return None;
        }
        let switches = dialer.switches | acceptor_switches;
        let acceptor = Knobs { replica: ACCEPTOR, switches, incarnation: 2, ..dialer };
        Some(Self { dialer, acceptor, lane })
    }

    /// Attacks the acceptor. Returns the number of frames that the attacker tried.
    pub(crate) fn attack_acceptor(&self) -> usize {
        acceptor::attack(&recording::Handshake::new(self))
    }

    /// Attacks the dialer. Returns the number of frames that the attacker tried.
    pub(crate) fn attack_dialer(&self) -> usize {
        dialer::attack(&recording::Handshake::new(self))
    }
}
