//! An attacker between two processes who modifies the serialized state of a link.

use arbitrary::Unstructured;

use super::state::{HEAD_LEN, State};
use crate::link;
use crate::patch::{self, byte};

/// Boundary lengths: one byte, a header, a large body, a record without and with its overhead, a block, the
/// largest body, and the limit on unsent records.
const EDGES: [usize; 8] = [1, 256, 16 * 1024, 65_536, 65_556, 128 * 1024, link::BODY_MAX, 524_448];

/// Applies `changes` mutations to `state` and serializes it. Most mutations keep the length fields
/// consistent.
pub fn forge(input: &mut Unstructured<'_>, mut state: State, changes: u8) -> Vec<u8> {
    let mut spoiled = Vec::new();
    for _ in 0..changes {
        let (kind, position, value) = (byte(input), byte(input), byte(input));
        let len = match value {
            0x80.. => EDGES[usize::from(value % 8)] + usize::from(value / 8 % 3) - 1,
            _ => usize::from(value),
        };
        match kind % 8 {
            0 => {
                let State { body, unread, unopened, unsent, waiting, .. } = &mut state;
                [body, unread, unopened, unsent, waiting][usize::from(position % 5)].resize(len, kind);
            }
            1 => state.header = (position != 0).then(|| link::prepare(position, len.min(link::BODY_MAX)).0),
            2 => state.header.iter_mut().for_each(|header| patch::change(input, header, &[[0; 256]])),
            3 => state.control = (position % 5, u64::from(value) << (position / 5 % 2)),
            4 => (state.begun, state.is_sealed) = (position & 1 != 0, position & 2 != 0),
            5 => {
                let count = if len <= 256 { usize::from(position) } else { 1 };
                state.sizes.extend(vec![len as u32; count]);
                state.waiting.resize(state.waiting.len() + count * len, kind);
            }
            _ => spoiled.push((kind, usize::from(position), value)),
        }
    }
    let mut bytes = state.bytes();
    for (kind, position, value) in spoiled {
        let at = if kind % 8 == 6 { position % 40 } else { (HEAD_LEN + position * 257) % bytes.len().max(1) };
        match bytes.get_mut(at) {
            Some(byte) if kind < 0x80 => *byte ^= value,
            _ if kind < 0xc0 => bytes.truncate(at),
            _ => bytes.push(value),
        }
    }
    bytes
}
