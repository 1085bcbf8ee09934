//! A fast, portable hash for traces and frame digests. It is not cryptographic.

/// A running hash.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Hash(u64);

/// Bytes per step, split over four independent states that the CPU can compute in parallel.
const STEP: usize = 32;

impl Hash {
    pub fn value(self) -> u64 {
        self.0
    }

    pub fn mix(&mut self, value: u64) {
        self.0 = (self.0.rotate_left(5) ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    /// Mixes in `bytes` and their length.
    pub fn mix_bytes(&mut self, bytes: &[u8]) {
        let mut parts = [Self(1), Self(2), Self(3), Self(4)];
        let (steps, rest) = bytes.as_chunks::<STEP>();
        for step in steps {
            let (words, _) = step.as_chunks();
            for (part, word) in parts.iter_mut().zip(words) {
                part.mix(u64::from_le_bytes(*word));
            }
        }
        for &byte in rest {
            parts[0].mix(byte.into());
        }
        for part in parts {
            self.mix(part.0);
        }
        self.mix(bytes.len() as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(bytes: &[u8]) -> u64 {
        let mut hash = Hash::default();
        hash.mix_bytes(bytes);
        hash.value()
    }

    #[test]
    fn every_byte_and_its_position_affect_the_hash() {
        let bytes: Vec<u8> = (0..100).collect();
        let plain = hash(&bytes);
        for index in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[index] ^= 1;
            assert_ne!(hash(&changed), plain, "byte {index}");
            let mut swapped = bytes.clone();
            swapped.swap(index, (index + 8) % 100);
            assert_ne!(hash(&swapped), plain, "bytes {index} and 8 further");
            assert_ne!(hash(&bytes[..index]), plain, "the first {index}");
        }
        assert_ne!(hash(&[0; 8]), hash(&[0; 9]));
    }
}
