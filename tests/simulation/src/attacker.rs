//! An attacker that can reach every port and replay captured handshakes, but lacks the current key. It may
//! hold a retired key or another pair's key.

use std::io::IoSlice;

use replink_sim::Random;
use replink_sim::internals::network::{EndId, HostId, Network, SECOND, State};
use replink_tests::raw_peer::{Frame, RawPeer, at, command, put};

use super::hosts::REPLICAS;
use super::keys::Stolen;

/// The attacker's machines.
const HOSTS: [u8; 3] = [100, 101, 150];

/// The most connections that the attacker dials and keeps open.
const OPEN_MAX: usize = 60;

/// The attacker's open connections.
#[derive(Debug, Default)]
pub(super) struct Attacker {
    open: Vec<Attempt>,
}

#[derive(Debug)]
struct Attempt {
    end: EndId,
    payload: Vec<u8>,
    sent: usize,
    /// The Hello that was sent, kept to answer the Challenge with a Finish under the wrong key.
    hello: Option<(RawPeer<'static>, Box<Frame>)>,
    /// When impersonating a replica: the peer and key with which to answer an incoming Hello.
    answers: Option<(RawPeer<'static>, Stolen)>,
    heard: Vec<u8>,
    echoes: bool,
    /// Whether to send a FIN after the payload and keep reading.
    ends_early: bool,
    until: u64,
}

impl Attempt {
    /// Creates an attempt that sends `payload` and closes at `until`.
    fn new(end: EndId, payload: Vec<u8>, until: u64, state: &mut State, random: &mut Random) -> Self {
        let (echoes, ends_early) = (random.once_in(8), random.once_in(8));
        if echoes {
            state.trace.count("attack: echoes");
        }
        Self {
            end,
            payload,
            sent: 0,
            hello: None,
            answers: None,
            heard: Vec::new(),
            echoes,
            ends_early,
            until,
        }
    }
}

/// What the attacker has in addition to captured traffic.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capabilities {
    pub(super) stolen: Option<Stolen>,
    /// Whether some replica may accept protocol version 1.
    pub(super) version_1: bool,
}

const GUESS: &[u8] = b"what an attacker takes for the secret";

impl Attacker {
    /// Advances the open attacks and may start new ones. `vacant` lists the hosts whose replica is down.
    pub(super) fn act(
        &mut self,
        network: &Network,
        random: &mut Random,
        vacant: &[HostId],
        capabilities: Capabilities,
    ) {
        for host in vacant {
            self.pose_as(network, random, *host, capabilities.stolen);
        }
        let fresh = match random.below(12) {
            0 => 20,
            1..=4 => 1,
            _ => 0,
        };
        if fresh > 1 {
            network.lock().trace.count("attack: a flood");
        }
        for _ in 0..fresh {
            if self.open.len() < OPEN_MAX {
                self.begin(network, random, capabilities);
            }
        }
        let mut state = network.lock();
        let now = state.now();
        for attempt in &mut self.open {
            if state.connected(attempt.end).is_err() {
                continue;
            }
            while let Ok(len @ 1..) = state.readable(attempt.end, 4096) {
                let heard = &mut attempt.heard;
                state.read(attempt.end, len, |bytes| {
                    heard.extend_from_slice(bytes);
                    len
                });
                if attempt.echoes {
                    attempt.payload.append(&mut attempt.heard);
                }
            }
            if let (Some((peer, hello)), Some(challenge)) = (&attempt.hello, attempt.heard.first_chunk()) {
                let mut finish = peer.finish(hello, challenge);
                put(&mut finish, at::KEY_ID, &hello[at::KEY_ID..at::EPHEMERAL]);
                attempt.payload.extend_from_slice(&finish);
                attempt.payload.extend_from_slice(&peer.frame(command::PREPARE));
                attempt.hello = None;
            }
            if let (Some((peer, stolen)), Some(hello)) = (&attempt.answers, attempt.heard.first_chunk()) {
                if stolen.is_invalid_between(HostId(peer.replica), HostId(hello[at::REPLICA])) {
                    state.trace.count("attack: answers with a stolen key");
                    attempt.payload.extend_from_slice(&answer(peer, hello));
                }
                attempt.answers = None;
            }
            let rest = &attempt.payload[attempt.sent..];
            if !rest.is_empty() {
                let part = random.between(1, rest.len());
                if let Ok(sent) = state.write(attempt.end, &[IoSlice::new(&rest[..part])]) {
                    attempt.sent += sent;
                }
            } else if attempt.ends_early {
                attempt.ends_early = false;
                state.trace.count("attack: half-close");
                state.finish(attempt.end);
            }
        }
        self.open.retain(|attempt| {
            let continues = attempt.until > now;
            if !continues {
                state.close(attempt.end);
            }
            continues
        });
    }

    fn begin(&mut self, network: &Network, random: &mut Random, capabilities: Capabilities) {
        let target = HostId(u8::try_from(random.below(REPLICAS.into())).unwrap());
        let mut state = network.lock();
        let address = state.names.address_now(target);
        let Ok(end) = state.connect(None, HostId(random.pick(&HOSTS)), address) else { return };
        let claimed = u8::try_from(random.below(REPLICAS.into())).unwrap();
        let is_invalid_between = |stolen: &Stolen| stolen.is_invalid_between(HostId(claimed), target);
        let stolen = capabilities.stolen.filter(|stolen| random.once_in(3) && is_invalid_between(stolen));
        let mut peer = RawPeer::new(claimed, stolen.map_or(GUESS, |stolen| stolen.secret));
        peer.nonce = random.array();
        if capabilities.version_1 && random.once_in(2) {
            peer.version = 1;
        }
        let mut hello = None;
        let (kind, payload) = match random.below(9) {
            _ if stolen.is_some() => {
                hello = Some((peer, Box::new(peer.hello())));
                (stolen.map_or("", |stolen| stolen.name), peer.hello().to_vec())
            }
            0 => ("attack: silence", Vec::new()),
            1 => {
                let len = random.between(1, 2000);
                ("attack: garbage", random.bytes(len))
            }
            2 => ("attack: half a Hello", peer.hello()[..random.between(1, 255)].to_vec()),
            3 | 4 => {
                let mut frame = peer.hello();
                // Key IDs are public. Using a captured one gets the attempt as far as the Finish check.
                let heard = state.captured.get(random.below(state.captured.len().max(1)));
                let key_id = heard.and_then(|[hello, _]| hello.get(at::KEY_ID..at::EPHEMERAL));
                if let Some(key_id) = key_id.filter(|_| peer.version != 1) {
                    put(&mut frame, at::KEY_ID, key_id);
                }
                hello = Some((peer, Box::new(frame)));
                ("attack: a Hello with another key", frame.to_vec())
            }
            5 => ("attack: a frame without a handshake", peer.frame(command::PREPARE).to_vec()),
            6 => {
                let mut frames = peer.hello().to_vec();
                frames.extend_from_slice(&random.bytes(256));
                ("attack: a Hello and garbage", frames)
            }
            7 if !state.captured.is_empty() => {
                let which = random.below(state.captured.len());
                ("attack: replays a dialer", state.captured[which][0].clone())
            }
            _ if !state.captured.is_empty() => {
                let which = random.below(state.captured.len());
                ("attack: replays an acceptor", state.captured[which][1].clone())
            }
            _ => ("attack: silence", Vec::new()),
        };
        state.trace.count(kind);
        state.note(format_args!("{kind}, to {target:?}"));
        let until = state.now() + random.below(4) as u64 * SECOND + 1;
        self.open.push(Attempt { hello, ..Attempt::new(end, payload, until, &mut state, random) });
    }

    /// Listens and answers at the address of a replica that is down.
    fn pose_as(&mut self, network: &Network, random: &mut Random, host: HostId, stolen: Option<Stolen>) {
        let mut state = network.lock();
        if !state.is_listening(host) {
            state.listen(host, None);
        }
        while let Ok((end, _)) = state.accept(host, None) {
            let peer = RawPeer::new(host.0, GUESS);
            let stolen = stolen.filter(|_| random.once_in(3));
            let answers = stolen.map(|stolen| (RawPeer::new(host.0, stolen.secret), stolen));
            let payload = match random.below(4) {
                _ if stolen.is_some() => Vec::new(),
                0 => Vec::new(),
                1 => random.bytes(700),
                2 => peer.reject(u8::try_from(random.below(12)).unwrap()).to_vec(),
                _ => match random.below(state.captured.len() + 1) {
                    0 => peer.challenge(&peer.hello()).to_vec(),
                    which => state.captured[which - 1][1].clone(),
                },
            };
            state.trace.count("attack: poses as a replica");
            let until = state.now() + random.below(3) as u64 * SECOND + 1;
            self.open.push(Attempt { answers, ..Attempt::new(end, payload, until, &mut state, random) });
        }
    }
}

/// Builds the Challenge of a replica with `peer`'s key, echoing whichever key ID the Hello names.
fn answer(peer: &RawPeer<'_>, hello: &Frame) -> Frame {
    let mut challenge = peer.challenge(hello);
    for field in [at::KEY_ID..at::EPHEMERAL, at::LANE..at::LANE + 2] {
        challenge[field.clone()].copy_from_slice(&hello[field]);
    }
    peer.sign_challenge(hello, challenge)
}
