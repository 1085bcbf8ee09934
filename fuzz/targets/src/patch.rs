//! Builds frames from the fuzzer's input, either from raw bytes or by changing fields of a known frame.

use arbitrary::Unstructured;

use crate::wire::{FIELDS, Frame};

/// Reads one input byte, or 0 if the input is exhausted.
pub fn byte(input: &mut Unstructured<'_>) -> u8 {
    input.arbitrary().unwrap_or(0)
}

/// Reads `N` input bytes, padded with zeros if the input is exhausted.
pub fn bytes<const N: usize>(input: &mut Unstructured<'_>) -> [u8; N] {
    input.arbitrary().unwrap_or([0; N])
}

/// Takes a frame from `pool` or 256 bytes from the input, then applies [`change`] to it.
///
/// `pool` holds the frames that the attacker has recorded, and may replay, reflect and splice.
pub fn frame(input: &mut Unstructured<'_>, pool: &[Frame]) -> Frame {
    let mut frame = match byte(input) {
        0 => bytes(input),
        base => pool[usize::from(base - 1) % pool.len()],
    };
    change(input, &mut frame, pool);
    frame
}

/// Makes up to seven changes. Each one overwrites a field, corrupts it, or copies it from a frame in `pool`.
pub fn change(input: &mut Unstructured<'_>, frame: &mut Frame, pool: &[Frame]) {
    for _ in 0..byte(input) % 8 {
        let field = FIELDS[usize::from(byte(input)) % FIELDS.len()].clone();
        match byte(input) % 5 {
            0 => {
                let _ = input.fill_buffer(&mut frame[field]);
            }
            1 => {
                let at = field.start + usize::from(byte(input)) % field.len();
                frame[at] ^= byte(input);
            }
            2 => {
                let value = byte(input);
                frame[field].fill(value);
            }
            3 => {
                let other = &pool[usize::from(byte(input)) % pool.len()];
                frame[field.clone()].copy_from_slice(&other[field]);
            }
            // Copy from a different field, for example a nonce over a MAC.
            _ => {
                let from = FIELDS[usize::from(byte(input)) % FIELDS.len()].clone();
                let other = &pool[usize::from(byte(input)) % pool.len()];
                let len = field.len().min(from.len());
                frame[field.start..field.start + len].copy_from_slice(&other[from.start..from.start + len]);
            }
        }
    }
}
