//! Writes the seed inputs of every target to `fuzz/corpus/`. Some are built from the test vectors.
//!
//! Run `cargo run -p replink-fuzz --example seeds`. When a target's input format changes, update its seeds
//! and rebuild its corpus, as `fuzz/README.md` describes.

use std::fs;
use std::path::Path;

use replink_tests::vectors::unhex;
use serde_json::Value;

mod config;
mod empty_log;
mod exchange;
mod inbound;
mod introduction;
mod live;
mod pair_file;
mod sealed;
mod session;
mod ticket;
mod typed_arrays;

/// Flag 16, alone and with the flags for sealing and forward secrecy.
const INTRODUCING: [u16; 2] = [16, 28];

fn main() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for (target, seeds) in seeds() {
        write(root, target, seeds);
    }
}

/// Returns the name and seeds of every target.
pub fn seeds() -> [(&'static str, Vec<Vec<u8>>); 15] {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let vectors: Vec<Value> = ["handshake_v1.json", "handshake_v2.json"]
        .iter()
        .flat_map(|name| {
            let text = fs::read_to_string(root.join("../../tests/protocol/vectors").join(name))
                .expect("the test vectors");
            serde_json::from_str::<Vec<Value>>(&text).expect("a list of test vectors")
        })
        .collect();
    [
        ("frame_parse", vectors.iter().flat_map(frames).collect()),
        ("acceptor", acceptor(&vectors)),
        ("dialer", dialer(&vectors)),
        ("remac", remac()),
        ("exchange", exchange::seeds()),
        ("inbound", inbound::seeds()),
        ("sealed", sealed::seeds()),
        ("ticket", ticket::seeds()),
        ("config", config::seeds()),
        ("pair_file", pair_file::seeds()),
        ("session", session::seeds()),
        ("introduction", introduction::seeds()),
        ("live", live::seeds()),
        ("typed_arrays", typed_arrays::seeds()),
        ("empty_log", empty_log::seeds()),
    ]
}

/// Returns seeds that replay a recorded Hello and Finish, with and without authentication, and in every
/// `Availability`.
fn acceptor(vectors: &[Value]) -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for vector in vectors {
        let node = Node { replica: number(vector, "acceptor") as u8, ..Node::of(vector) };
        let [hello, finish] = ["hello", "finish"].map(|name| raw(&bytes_of(&vector[name])));
        for switches in [1, 2] {
            let knobs = Node { switches: node.switches | switches, ..node }.knobs();
            let mut seed = [&knobs[..], &[0, 0], &hello].concat();
            if switches == 1 {
                seed.extend([&[1][..], &finish].concat());
            }
            seeds.push(seed);
        }
    }
    for (switches, keys) in switches_and_keys() {
        let node = Node { replica: 3, switches, keys, supported: 12, ..Node::default() };
        let knobs = node.knobs();
        for base in 0..10 {
            let hello = pooled(base, &[]);
            if switches & 2 != 0 {
                seeds.push([&knobs[..], &hello].concat()); // without authentication: Hellos only
                continue;
            }
            seeds.push([&knobs[..], &[0, 2, 250, 0, 0, 0], &hello].concat()); // busy
            seeds.push([&knobs[..], &[0, 3, 250, 0, 0, 0], &hello].concat()); // draining
            let finish = [&[1][..], &pooled(base, &[])].concat();
            for hello in [0, 4] {
                seeds.push([&knobs[..], &[0, 0], &pooled(hello, &[]), &finish].concat());
            }
        }
    }
    // An introduction as recorded, reflected, from a higher id, without sealing, and off the probe lane.
    let changes: [&[&[u8]]; 5] = [&[], &[&[19, 2, 0]], &[&[7, 2, 5]], &[&[15, 1, 0, 8]], &[&[20, 2, 0]]];
    for (supported, keys) in INTRODUCING.into_iter().zip([0, 0x80]) {
        let knobs = Node { replica: 3, keys, supported, ..Node::default() }.knobs();
        for change in changes {
            seeds.push([&knobs[..], &[0, 0], &pooled(4, change), &[1], &pooled(6, &[])].concat());
        }
    }
    seeds
}

/// Returns seeds that reply to a dialer with recorded frames, during the handshake and on an established
/// link.
fn dialer(vectors: &[Value]) -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for vector in vectors {
        let (peer, lane) = (number(vector, "acceptor") as u8, number(vector, "lane") as u16);
        let v1 = u8::from(vector.get("session").is_none());
        let node = Node { replica: number(vector, "dialer") as u8, ..Node::of(vector) };
        let knobs = Node { switches: node.switches | v1, ..node }.knobs();
        let target = [&[peer][..], &lane.to_le_bytes(), &[0]].concat();
        let mut seed = [&knobs[..], &target].concat();
        for frame in frames(vector).iter().take(5) {
            seed.extend([&[0][..], &raw(frame)].concat());
        }
        seeds.push(seed);
    }
    for (switches, keys) in switches_and_keys() {
        let supported = if switches & 1 == 0 { 12 } else { 0 };
        let node = Node { replica: 3, switches, keys, supported, ..Node::default() };
        let target = [4, 0, 0, 0, 0];
        // Without authentication there is a link at once, with frames to deliver.
        let deliver: &[u8] = if switches & 2 == 0 { &[3] } else { &[] };
        for base in 0..10 {
            let dial = [&[0][..], &pooled(base, &[])].concat();
            let up = [2];
            let mut seed = [node.knobs(), target[..4].to_vec()].concat();
            if switches & 2 == 0 {
                seed.extend([&dial[..], &up].concat());
            }
            for base in base..base + 8 {
                seed.extend([deliver, &[1], &pooled(base + 5, &[])].concat());
                seed.extend([deliver, &[0], &[base; 9]].concat());
            }
            seeds.push(seed);
        }
    }
    // An introduction to a lower id: a recorded challenge from another id, and then the genuine acceptor.
    for (supported, keys) in INTRODUCING.into_iter().zip([0, 0x80]) {
        let knobs = Node { replica: 3, keys, supported, ..Node::default() }.knobs();
        seeds.push([&knobs[..], &[1, 255, 255, 0], &[0], &pooled(5, &[&[7, 2, 2]]), &[2]].concat());
    }
    seeds
}

/// Returns successful handshakes followed by control frames, and variants with one change at each step.
fn remac() -> Vec<Vec<u8>> {
    // For each of ping, pong and goodbye: send one, receive a valid one, then receive three invalid ones.
    let alone: Vec<u8> = (0..3)
        .flat_map(|command| {
            let send = [&[0][..], &[7; 8], &[command]].concat();
            let opened = [2, command, 1, 0, 0];
            let replayed = [2, command, 0, 0, 0];
            let spoiled = [2, command, 1, 0, 1, 12, 1, 31, 1]; // the last byte of its MAC
            let stray = [2, command, 1, 1, 8, 1, 0, 1, 0]; // validly signed, but with a reserved byte set
            [&send[..], &opened, &replayed, &spoiled, &stray].concat()
        })
        .chain([1, 11, 0, 0, 0, 0, 0, 0])
        .collect();
    let together: Vec<u8> = (0..6)
        .flat_map(|round: u8| {
            let send = [&[round % 2][..], &[9; 8], &[round % 3]].concat();
            let replayed = [&[round % 2 + 2 + 8][..], &pooled(3, &[])].concat();
            [send, replayed].concat()
        })
        .collect();
    // No change, a corrupt counter or MAC (first or last byte), a reflected nonce, a low-order share, and a
    // copied lane.
    let changes: [&[u8]; 8] = [
        &[],
        &[22, 1, 0, 1],
        &[22, 1, 7, 1],
        &[12, 1, 0, 128],
        &[12, 1, 31, 1],
        &[11, 3, 0],
        &[18, 2, 0],
        &[20, 0, 3, 0],
    ];
    let mut seeds = Vec::new();
    let plain = [(1, 0), (0, 0), (0, 1), (0, 2), (0, 4), (0, 8), (0, 12)].map(|(v1, flags)| (v1, flags, 0));
    let rings = [(1, 0, 0x80), (0, 12, 0x80), (0, 8, 0x88), (0, 0, 8)];
    for (v1, supported, keys) in plain.into_iter().chain(rings) {
        let node = |replica: u8, release| Node {
            replica,
            keys,
            supported,
            release,
            incarnation: 0x1000 + u64::from(replica),
            ..Node::default()
        };
        let (low, high) = (node(1, 6).knobs(), node(2, 7).knobs());
        let changed = |round: usize, at: usize, change: &[u8]| match change {
            change if round == at && !change.is_empty() => [&[1], change].concat(),
            _ => vec![0],
        };
        for (round, change) in (0..4).flat_map(|round| changes.iter().map(move |change| (round, change))) {
            let at = |at| changed(round, at, change);
            // Bytes: switches, both nodes, version, lane, key; Hello, availability, Finish, choice.
            let target = [v1, 0, 0, 0];
            let handshake = [&at(0)[..], &[0], &at(1), &at(2), &[0]].concat();
            seeds.push([&[0, v1], &high[..], &low, &target, &handshake, &alone].concat());
            // Bytes: switches, both nodes, peer, lane, key; choice, challenge.
            let target = [2, 0, 0, 0];
            let handshake = [&[0][..], &at(0), &at(1)].concat();
            seeds.push([&[1, v1], &low[..], &high, &target, &handshake, &alone].concat());
            // Bytes: switches, dialer, peer, lane, key, acceptor; choice, Hello, availability,
            // challenge, Finish.
            let handshake = [&[0][..], &at(0), &[0], &at(1), &at(2)].concat();
            seeds.push([&[2, v1], &low[..], &target, &high, &handshake, &together].concat());
        }
        seeds.push([&[0, v1], &high[..], &low, &[v1, 0, 0, 0], &[0, 0, 0, 0, 1, 9, 1, 1, 1, 1]].concat());
        // Offer every key in the ring, including those for other pairs.
        for key in 0..20 {
            seeds.push([&[0, v1], &high[..], &low, &[v1, 0, 0, key], &[0, 0, 0, 0, 0], &alone].concat());
        }
        seeds.push([&[1, v1], &low[..], &high, &[2, 0, 0, 0], &[1 + (9 << 2), 1, 1, 1, 1, 0, 0]].concat());
        seeds.push([&[2, v1], &low[..], &[2, 0, 0, 0], &high, &[0, 0, 2, 1, 1, 1, 1, 0]].concat());
    }
    // A renewal with and without a name. Its tag is genuine, corrupt, zero, or copied from the challenge.
    let tag_changes: [&[u8]; 4] = [&[0], &[1, 9, 1, 31, 1], &[1, 9, 2, 0], &[1, 9, 3, 1]];
    for switches in [0, 0x80] {
        let node =
            |replica: u8| Node { replica, supported: 64, incarnation: replica.into(), ..Node::default() };
        let (low, high) = (node(1).knobs(), node(2).knobs());
        for change in tag_changes {
            seeds.push([&[0, switches], &high[..], &low, &[0; 4], &[0, 0], change].concat());
            seeds.push([&[1, switches], &low[..], &high, &[2, 0, 0, 0], &[0], change].concat());
            seeds.push([&[2, switches], &low[..], &[2, 0, 0, 0], &high, &[3, 0, 0, 0], change].concat());
        }
    }
    // An introduction from the higher id in each mode. The crafted acceptor signs its challenge as another
    // id.
    for (supported, keys) in INTRODUCING.into_iter().zip([0, 0x80]) {
        let node =
            |replica: u8| Node { replica, keys, supported, incarnation: replica.into(), ..Node::default() };
        let (low, high) = (node(1).knobs(), node(2).knobs());
        seeds.push([&[0, 0], &low[..], &high, &[0, 255, 255, 1], &[0; 5], &alone].concat());
        seeds.push([&[1, 0], &high[..], &low, &[1, 255, 255, 0], &[0, 1, 7, 2, 4, 0], &alone].concat());
        seeds.push([&[2, 0], &high[..], &[1, 255, 255, 0], &low, &[0; 5], &together].concat());
    }
    seeds
}

/// Returns every combination of switches with a single key, and a few combinations with other rings.
fn switches_and_keys() -> impl Iterator<Item = (u8, u8)> {
    let rings =
        [8, 0x80, 0x84, 0x88].into_iter().flat_map(|keys| (0..2).map(move |switches| (switches, keys)));
    (0..128).map(|switches| (switches, 0)).chain(rings)
}

/// A node's configuration. `knobs` encodes it as the input bytes of a `Knobs`.
#[derive(Clone, Copy, Default)]
struct Node {
    replica: u8,
    switches: u8,
    keys: u8,
    supported: u16,
    required: u16,
    release: u32,
    incarnation: u64,
}

impl Node {
    fn of(vector: &Value) -> Self {
        Self {
            switches: (number(vector, "mode") as u8) << 2,
            supported: number(vector, "flags") as u16,
            release: number(vector, "release") as u32,
            ..Self::default()
        }
    }

    fn knobs(&self) -> Vec<u8> {
        let mut knobs = vec![self.replica, self.switches, self.keys];
        knobs.extend([self.supported, self.required].iter().flat_map(|flags| flags.to_le_bytes()));
        knobs.extend(self.release.to_le_bytes());
        knobs.extend(self.incarnation.to_le_bytes());
        knobs
    }
}

/// Returns a numeric field of a test vector, or 0 if the vector (of version 1) lacks it.
fn number(vector: &Value, name: &str) -> u64 {
    vector.get(name).map_or(0, |value| value.as_u64().expect("a number"))
}

/// Encodes an unmodified literal frame for `patch::frame`.
fn raw(frame: &[u8]) -> Vec<u8> {
    [&[0], frame, &[0]].concat()
}

/// Encodes frame `index` of the pool, with `changes`, for `patch::frame`.
fn pooled(index: u8, changes: &[&[u8]]) -> Vec<u8> {
    [&[index + 1, changes.len() as u8], &changes.concat()[..]].concat()
}

/// Returns every header in a test vector.
fn frames(vector: &Value) -> Vec<Vec<u8>> {
    let named = ["hello", "challenge", "finish", "reject_busy", "goodbye"];
    let mut frames: Vec<_> = named.iter().filter_map(|name| vector.get(name)).map(bytes_of).collect();
    // Some plaintexts start with a header. The sealed records serve as arbitrary bytes.
    for record in vector.get("records").and_then(Value::as_array).into_iter().flatten() {
        for part in ["plaintext", "record"].map(|part| bytes_of(&record[part])) {
            frames.extend(part.first_chunk::<256>().map(|frame| frame.to_vec()));
        }
    }
    frames
}

/// Returns the bytes of a field of a test vector.
fn bytes_of(field: &Value) -> Vec<u8> {
    unhex(field.as_str().expect("hexadecimal text"))
}

/// Writes each seed to a file named by its hash, as libFuzzer does. Git ignores these files, and
/// `fuzz/campaign minimize` adds the useful ones to the committed corpus.
fn write(root: &Path, target: &str, seeds: Vec<Vec<u8>>) {
    let folder = root.join("../corpus").join(target);
    fs::create_dir_all(&folder).expect("a folder for the seeds");
    for seed in seeds {
        let name = blake3::hash(&seed).to_hex();
        fs::write(folder.join(&name[..40]), seed).expect("a seed");
    }
}
