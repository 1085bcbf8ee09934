//! A seeded random number generator. A failing test prints the seed that reproduces it.

/// The environment variable that overrides a test's seeds: one seed to reproduce a failure, or a range
/// `from..to`.
pub const SEED_VARIABLE: &str = "REPLINK_TEST_SEED";

/// A `SplitMix64` generator, which gives the same sequence on every platform.
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    /// Creates a generator from `seed`.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a uniformly distributed `u64`.
    pub fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number in `0..limit`.
    pub fn below(&mut self, limit: usize) -> usize {
        let scaled = (u128::from(self.number()) * limit as u128) >> 64;
        usize::try_from(scaled).unwrap()
    }

    /// Returns a number in `low..=high`.
    pub fn between(&mut self, low: usize, high: usize) -> usize {
        low + self.below(high - low + 1)
    }

    /// Returns true with probability `1 / times`.
    pub fn once_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    /// Returns a random element of `choices`.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// Returns `len` random bytes.
    pub fn bytes(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(len + 8);
        while bytes.len() < len {
            bytes.extend_from_slice(&self.number().to_le_bytes());
        }
        bytes.truncate(len);
        bytes
    }

    /// Returns an array of random bytes.
    pub fn array<const N: usize>(&mut self) -> [u8; N] {
        self.bytes(N).try_into().unwrap()
    }
}

/// Runs `test` with the seeds `0..count`, or with those in [`SEED_VARIABLE`]. Prints the seed if `test`
/// panics.
pub fn for_each_seed(count: u64, mut test: impl FnMut(&mut Random)) {
    let range = match std::env::var(SEED_VARIABLE) {
        Ok(given) => parse(&given),
        Err(_) => 0..count,
    };
    for seed in range {
        let _guard = PrintSeedOnPanic(seed);
        test(&mut Random::new(seed));
    }
}

fn parse(text: &str) -> std::ops::Range<u64> {
    let number = |text: &str| text.parse::<u64>().unwrap();
    text.split_once("..")
        .map_or_else(|| number(text)..number(text) + 1, |(from, to)| number(from)..number(to))
}

struct PrintSeedOnPanic(u64);

impl Drop for PrintSeedOnPanic {
    #[expect(clippy::print_stderr, reason = "the seed is needed to reproduce a failure")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the seed was {0}; repeat with {SEED_VARIABLE}={0}", self.0);
        }
    }
}
