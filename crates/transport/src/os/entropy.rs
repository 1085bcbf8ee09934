//! Randomness from the operating system.

use rand::TryRng;
#[cfg(feature = "node")]
use rand::rngs::SmallRng;
use rand::rngs::SysRng;
#[cfg(feature = "node")]
use rand::{Rng, SeedableRng};
use replink_handshake::{EphemeralSecret, Fresh, KemSeed, Nonce};
use zeroize::Zeroizing;

use crate::proto::exchange::EntropyError;

/// Generates the nonce, the X25519 secret and the ML-KEM seed for one side of one handshake
/// ([H-2](crate::protocol#h-2)).
///
/// The bytes come directly from the operating system's CSPRNG, so the process holds no generator state that a
/// fork could duplicate.
///
/// # Errors
///
/// Returns [`EntropyError`] if the operating system cannot provide randomness.
pub fn fresh() -> Result<Fresh, EntropyError> {
    // Fetch all values with one system call.
    let mut drawn = Zeroizing::new([[0; 64]; 2]);
    loop {
        SysRng.try_fill_bytes(drawn.as_flattened_mut()).map_err(entropy_error)?;
        let [classical, kem] = &*drawn;
        if let [nonce, ephemeral] = classical.as_chunks().0
            && let Some(nonce) = Nonce::new(*nonce)
        {
            return Ok(Fresh::new(nonce, EphemeralSecret::new(*ephemeral)).with_kem(KemSeed::new(kem)));
        }
    }
}

/// Generates an incarnation: the random number by which peers distinguish this process from earlier processes
/// of the same replica (protocol section 2). Call this once at startup.
///
/// # Errors
///
/// Returns [`EntropyError`] if the operating system cannot provide randomness.
pub fn incarnation() -> Result<u64, EntropyError> {
    SysRng.try_next_u64().map(|number| number.max(1)).map_err(entropy_error) // 0 means "no incarnation"
}

/// Generates 256 bits for a new secret. The bytes are wiped on drop.
///
/// # Errors
///
/// Returns [`EntropyError`] if the operating system cannot provide randomness.
pub fn secret_bytes() -> Result<Zeroizing<[u8; 32]>, EntropyError> {
    let mut bytes = Zeroizing::new([0; 32]);
    SysRng.try_fill_bytes(&mut *bytes).map_err(entropy_error)?;
    Ok(bytes)
}

/// A fast, non-cryptographic generator for jitter. Never use it for secrets.
#[cfg(feature = "node")]
pub(crate) struct RandomNumbers(SmallRng);

#[cfg(feature = "node")]
impl RandomNumbers {
    pub(crate) fn new() -> Self {
        // A weak fallback seed is harmless: at worst, two replicas choose the same delays.
        let seed = SysRng.try_next_u64().unwrap_or_else(|_| std::process::id().into());
        Self(SmallRng::seed_from_u64(seed))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }
}

fn entropy_error(error: rand::rngs::SysError) -> EntropyError {
    EntropyError::new(error.raw_os_error())
}
