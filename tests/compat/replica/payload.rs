//! The payloads that the programs exchange, and how they report them.

use std::process;
use std::sync::atomic::{AtomicU32, Ordering};

use replink_tokio::{Bytes, PeerError};

/// Returns a new payload of `size` bytes: the process ID, a serial number, and noise that depends on both.
pub(crate) fn numbered_payload(size: &str) -> Bytes {
    static SERIAL: AtomicU32 = AtomicU32::new(0);
    let number = [process::id(), SERIAL.fetch_add(1, Ordering::Relaxed)].map(u32::to_be_bytes).concat();
    let mut payload = vec![0; size.parse().unwrap()];
    blake3::Hasher::new().update(&number).finalize_xof().fill(&mut payload);
    payload.iter_mut().zip(number).for_each(|(byte, digit)| *byte = digit);
    payload.into()
}

/// Returns `PROCESS/SERIAL/SIZE/HASH`, by which the test matches what was received with what was sent.
pub(crate) fn label(payload: &[u8]) -> String {
    let word =
        |at| payload.get(at..at + 4).map_or(0, |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().unwrap()));
    format!("{}/{}/{}/{}", word(0), word(4), payload.len(), &blake3::hash(payload).to_hex()[..12])
}

pub(crate) fn outcome(result: Result<(), PeerError>) -> String {
    result.map_or_else(|error| format!("{:?}", error.kind()), |()| "ok".to_owned())
}

/// Returns whether `payload` is numbered, and not text. A process ID is below 2^24, so its first byte is 0.
pub(crate) fn is_numbered(payload: &[u8]) -> bool {
    payload.first().is_none_or(|&byte| byte == 0)
}

/// Reports an item that was given as `KIND:SIZE`. Bulk and urgent items have no order with the others.
pub(crate) fn report_sent(item: &str, label: &str) {
    if item.starts_with("bulk") || item.starts_with("urgent") {
        println!("sent-unordered {label}");
    } else {
        println!("sent-ordered {label}");
    }
}
