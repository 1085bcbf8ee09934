//! A reference implementation of AEGIS-128X2 (RFC 10032), with a 128-bit tag and no associated data.
//!
//! It shares no code with the library that replink uses. Only the AES round comes from a crate, because the
//! fuzzer spends most of its time there. Keys are not wiped.

use aes::Block as AesBlock;
use aes::hazmat::cipher_round_par;

const DEGREE: usize = 2;

/// The number of bytes that one state update absorbs.
const RATE: usize = 32 * DEGREE;

const C0: u128 = u128::from_le_bytes(0x000101020305080d1522375990e97962_u128.to_be_bytes());
const C1: u128 = u128::from_le_bytes(0xdb3d18556dc22ff12011314273b528dd_u128.to_be_bytes());

/// The eight blocks of each parallel state.
#[derive(Clone)]
struct State([[u128; 8]; DEGREE]);

/// Returns the ciphertext and the tag.
pub fn encrypt(key: &[u8; 16], nonce: &[u8; 16], plaintext: &[u8]) -> (Vec<u8>, [u8; 16]) {
    let mut state = State::new(key, nonce);
    let mut ciphertext = Vec::with_capacity(plaintext.len());
    for part in plaintext.chunks(RATE) {
        let plain = blocks(part);
        ciphertext.extend_from_slice(&bytes(xor(plain, state.stream()))[..part.len()]);
        state.absorb(plain);
    }
    (ciphertext, state.tag(plaintext.len()))
}

/// Returns the plaintext and the expected tag, which the caller must verify.
pub fn decrypt(key: &[u8; 16], nonce: &[u8; 16], ciphertext: &[u8]) -> (Vec<u8>, [u8; 16]) {
    let mut state = State::new(key, nonce);
    let mut plaintext = Vec::with_capacity(ciphertext.len());
    for part in ciphertext.chunks(RATE) {
        let opened = &bytes(xor(blocks(part), state.stream()))[..part.len()];
        plaintext.extend_from_slice(opened);
        state.absorb(blocks(opened));
    }
    (plaintext, state.tag(ciphertext.len()))
}

impl State {
    fn new(key: &[u8; 16], nonce: &[u8; 16]) -> Self {
        let [key, nonce] = [key, nonce].map(|bytes| u128::from_le_bytes(*bytes));
        let both = key ^ nonce;
        let mut state = Self([[both, C1, C0, C1, both, key ^ C0, key ^ C1, key ^ C0]; DEGREE]);
        for _ in 0..10 {
            for (lane, blocks) in (0..).zip(&mut state.0) {
                let context = lane | (DEGREE as u128 - 1) << 8;
                blocks[3] ^= context;
                blocks[7] ^= context;
            }
            state.update([nonce; DEGREE], [key; DEGREE]);
        }
        state
    }

    fn update(&mut self, first: [u128; DEGREE], second: [u128; DEGREE]) {
        for (blocks, (first, second)) in self.0.iter_mut().zip(first.into_iter().zip(second)) {
            let mut keys = *blocks;
            keys[0] ^= first;
            keys[4] ^= second;
            blocks.rotate_right(1);
            rounds(blocks, keys);
        }
    }

    /// Returns the keystream for the next `RATE` bytes.
    fn stream(&self) -> [u128; 2 * DEGREE] {
        let [one, other] = &self.0;
        let first = |s: &[u128; 8]| s[6] ^ s[1] ^ (s[2] & s[3]);
        let second = |s: &[u128; 8]| s[2] ^ s[5] ^ (s[6] & s[7]);
        [first(one), first(other), second(one), second(other)]
    }

    fn absorb(&mut self, [one, other, third, fourth]: [u128; 2 * DEGREE]) {
        self.update([one, other], [third, fourth]);
    }

    fn tag(mut self, len: usize) -> [u8; 16] {
        let bits = (len as u128 * 8) << 64; // there is no associated data
        let lens = self.0.map(|blocks| blocks[2] ^ bits);
        for _ in 0..7 {
            self.update(lens, lens);
        }
        self.0.iter().flat_map(|blocks| &blocks[..7]).fold(0, |tag, block| tag ^ block).to_le_bytes()
    }
}

/// Applies `AESRound` to each block with the corresponding key.
fn rounds(blocks: &mut [u128; 8], keys: [u128; 8]) {
    let to_aes = |block: u128| AesBlock::from(block.to_le_bytes());
    let mut changed = blocks.map(to_aes).into();
    cipher_round_par(&mut changed, &keys.map(to_aes).into());
    for (block, changed) in blocks.iter_mut().zip(changed) {
        *block = u128::from_le_bytes(changed.into());
    }
}

/// Splits `part` into blocks, padding it with zeros to `RATE` bytes.
fn blocks(part: &[u8]) -> [u128; 2 * DEGREE] {
    let mut padded = [0; RATE];
    padded[..part.len()].copy_from_slice(part);
    let (blocks, _) = padded.as_chunks::<16>();
    std::array::from_fn(|index| u128::from_le_bytes(blocks[index]))
}

fn bytes(blocks: [u128; 2 * DEGREE]) -> [u8; RATE] {
    let mut bytes = [0; RATE];
    for (place, block) in bytes.as_chunks_mut().0.iter_mut().zip(blocks) {
        *place = block.to_le_bytes();
    }
    bytes
}

fn xor([a, b, c, d]: [u128; 2 * DEGREE], other: [u128; 2 * DEGREE]) -> [u128; 2 * DEGREE] {
    [a ^ other[0], b ^ other[1], c ^ other[2], d ^ other[3]]
}
