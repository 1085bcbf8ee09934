//! The oracle: a child process that derives the keys to search for. Its own memory is never scanned, so it
//! may hold them in plaintext.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs};

use ml_kem::kem::KeyExport;
use ml_kem::{DecapsulationKey, MlKem768};
use replink_tests::forge::{Forge, subkey};
use x25519_dalek::x25519;

use super::scan::{Pattern, mask};

const FOLDER: &str = "REPLINK_TEST_ORACLE";
const WHAT: &str = "REPLINK_TEST_ORACLE_WHAT";

/// Runs the oracle and returns the masked patterns of every key derived from the secret and handshake frames
/// in `folder`. If `what` is `"ephemeral"`, the X25519 secrets are included. `"hybrid"` adds those of ML-KEM.
pub(crate) fn ask(folder: &Path, what: &str) -> Vec<Pattern> {
    let mut child = Command::new(env::current_exe().unwrap());
    child.args(["oracle_process", "--exact", "--test-threads=1", "--nocapture"]);
    child.env(FOLDER, folder).env(WHAT, what).stdin(Stdio::null());
    let output = child.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    fs::read_to_string(folder.join("patterns")).unwrap().lines().map(read).collect()
}

fn read(line: &str) -> Pattern {
    let (masked, name) = line.split_once(' ').unwrap();
    let byte = |at: usize| u8::from_str_radix(&masked[2 * at..2 * at + 2], 16).unwrap();
    Pattern { name: name.to_owned(), masked: std::array::from_fn(byte) }
}

/// Does the oracle's work if this process was started by [`ask`]. Returns whether it was.
pub(crate) fn run_if_asked() -> bool {
    let (Some(folder), Ok(what)) = (env::var_os(FOLDER), env::var(WHAT)) else { return false };
    let folder = Path::new(&folder);
    let file = |name: &str| fs::read(folder.join(name)).ok();
    let secret = file("cluster.key").unwrap();
    let secret = secret.trim_ascii_end();
    let forge = Forge::new(secret);
    let mut known = vec![
        ("secret", secret[..32].try_into().unwrap()),
        ("version 1 MAC key", forge.mac_key(1)),
        ("version 2 MAC key", forge.mac_key(2)),
        ("hand-off key", blake3::derive_key("replink replica-auth v2 psk->hand-off-key", secret)),
    ];
    let mut shared = [0; 32];
    if what == "ephemeral" || what == "hybrid" {
        let key = |name| <[u8; 32]>::try_from(file(name).unwrap()).unwrap();
        let (ours, theirs) = (key("ephemeral-dialer"), key("ephemeral-acceptor"));
        shared = x25519(ours, x25519(theirs, x25519_dalek::X25519_BASEPOINT_BYTES));
        known.extend([("dialer's ephemeral", ours), ("acceptor's ephemeral", theirs), ("shared", shared)]);
    }
    if let Some(frames) = file("frames") {
        let parts = [&forge.mac_key(2)[..], &frames, &[0; 33], &shared].concat();
        let mut session = blake3::derive_key("replink replica-auth v2 session", &parts);
        if what == "hybrid" {
            session = hybrid_session(folder, session, &mut known);
        }
        known.push(("session key", session));
        for label in ["control dialer->acceptor", "control acceptor->dialer", "export test"] {
            known.push((label, subkey(&session, label)));
        }
        // The first record secret and its key, and the secret that replaces it at the first key update.
        for (label, key, next) in [
            ("record dialer->acceptor", "record key dialer->acceptor", "next secret dialer->acceptor"),
            ("record acceptor->dialer", "record key acceptor->dialer", "next secret acceptor->dialer"),
        ] {
            let secret = subkey(&session, label);
            known.push((label, secret));
            known.push((key, subkey(&secret, "record key")));
            known.push((next, subkey(&secret, "record next")));
        }
    }
    let mut out = fs::File::create(folder.join("patterns")).unwrap();
    for (name, bytes) in known {
        let masked = bytes.iter().enumerate().map(|(at, byte)| format!("{:02x}", byte ^ mask(at)));
        writeln!(out, "{} {name}", masked.collect::<String>()).unwrap();
    }
    true
}

/// Derives the session key of K-6 from `first`, and adds the secrets on the way to `known`.
fn hybrid_session(folder: &Path, first: [u8; 32], known: &mut Vec<(&str, [u8; 32])>) -> [u8; 32] {
    let read_seed = |name| <[u8; 64]>::try_from(fs::read(folder.join(name)).unwrap()).unwrap();
    let seed = read_seed("kem-acceptor");
    let message: [u8; 32] = *read_seed("kem-dialer").first_chunk().unwrap();
    let private = DecapsulationKey::<MlKem768>::from_seed(seed.into());
    let public = private.encapsulation_key();
    let (ciphertext, shared) = public.encapsulate_deterministic(&message.into());

    #[expect(deprecated, reason = "only this encoding shows the secret vector")]
    let encoded = ml_kem::ExpandedKeyEncoding::to_expanded_bytes(&private);
    // A coefficient has 12 bits there, and 16 in memory.
    let coefficients = encoded[..24].chunks(3).flat_map(|two| {
        [u16::from_le_bytes([two[0], two[1]]) & 0xfff, u16::from_le_bytes([two[1], two[2]]) >> 4]
    });
    let in_memory: Vec<u8> = coefficients.flat_map(u16::to_ne_bytes).collect();
    known.extend([
        ("acceptor's seed", *seed.first_chunk().unwrap()),
        ("acceptor's seed", *seed.last_chunk().unwrap()),
        ("dialer's seed", message),
        ("private key", in_memory.try_into().unwrap()),
        ("ss", shared.into()),
        ("first", first),
        ("KEM record secret", subkey(&first, "kem acceptor->dialer")),
        ("KEM record secret", subkey(&first, "kem dialer->acceptor")),
    ]);
    let inputs = [&first[..], &shared, &public.to_bytes(), &ciphertext].concat();
    blake3::derive_key("replink replica-auth v2 hybrid session", &inputs)
}
