//! Measures the speed of the record cipher on this CPU (protocol section 5).

use std::fmt;
use std::hint::black_box;
use std::time::{Duration, Instant};

use aegis::aegis128x2::Aegis128X2;
use replink_handshake::{RECORD_CIPHERTEXT_MAX, RECORD_TAG_LEN};

/// The speed in MB/s below which the cipher counts as slow. A CPU with AES and AVX instructions is several
/// times faster than this, and the software fallback reaches about a tenth of it.
pub const CIPHER_SLOW_MEGABYTES: u64 = 2000;

/// The maximum number of records in a measurement. With hardware AES they take less than a millisecond.
const RECORDS_MAX: u32 = 128;

/// The number of records that are measured even if `MEASURING_MAX` has passed. Preemption lasts milliseconds,
/// about a hundred times as long as one record. It may distort a few samples, but not this many in a row.
const RECORDS_MIN: u32 = 8;

/// The time after which the measurement starts no further record.
const MEASURING_MAX: Duration = Duration::from_millis(2);

/// The measured speed of the cipher that sealed links use.
///
/// The speed cannot be derived from the configuration. The cipher is about a hundred times slower if the CPU
/// lacks AES or AVX instructions, or if any crate in the program enables the `pure-rust` feature of `aegis`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CipherSpeed {
    megabytes_per_second: u64,
}

impl CipherSpeed {
    /// The cipher's name.
    pub const CIPHER: &'static str = "AEGIS-128X2";

    /// Measures the speed by sealing full-size records for a few milliseconds at most. `now` reads the clock.
    pub fn measure(mut now: impl FnMut() -> Instant) -> Self {
        let mut record = vec![0; RECORD_CIPHERTEXT_MAX];
        let began = now();
        let mut before = began;
        let mut fastest = Duration::MAX;
        for nonce in 0..RECORDS_MAX {
            if nonce >= RECORDS_MIN && before.saturating_duration_since(began) >= MEASURING_MAX {
                break;
            }
            seal(&mut record, nonce);
            let after = now();
            // Keep the fastest sample. The slower ones include time lost to other work on the machine.
            fastest = fastest.min(after.saturating_duration_since(before));
            before = after;
        }
        Self::of(RECORD_CIPHERTEXT_MAX as u64, fastest)
    }

    /// Returns the speed of a cipher that processed `bytes` in `took`.
    pub fn of(bytes: u64, took: Duration) -> Self {
        // One byte per nanosecond is 1000 MB/s.
        let megabytes = u128::from(bytes) * 1000 / took.as_nanos().max(1);
        Self { megabytes_per_second: u64::try_from(megabytes).unwrap_or(u64::MAX) }
    }

    /// Returns the single-threaded speed in megabytes (10^6 bytes) per second.
    pub fn megabytes_per_second(self) -> u64 {
        self.megabytes_per_second
    }

    /// Returns the single-threaded speed in gigabytes (10^9 bytes) per second.
    #[expect(clippy::cast_precision_loss, reason = "real speeds are far below 2^53")]
    pub fn gigabytes_per_second(self) -> f64 {
        self.megabytes_per_second as f64 / 1000.0
    }

    /// Returns a warning for the operator if the speed is below [`CIPHER_SLOW_MEGABYTES`].
    pub fn warning(self) -> Option<SlowCipher> {
        (self.megabytes_per_second < CIPHER_SLOW_MEGABYTES).then_some(SlowCipher(self))
    }
}

/// Formats the speed like `20.1 GB/s`.
impl fmt::Display for CipherSpeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hundreds = self.megabytes_per_second.saturating_add(50) / 100;
        write!(f, "{}.{} GB/s", hundreds / 10, hundreds % 10)
    }
}

/// A warning that the cipher is slow. Its `Display` output lists the possible causes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlowCipher(CipherSpeed);

impl fmt::Display for SlowCipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "sealed links are slow here: their cipher, {}, was measured at {}, while CPUs with AES and AVX reach 10 GB/s \
             or more; either this CPU or virtual machine has no AES instructions or no AVX instructions (the fast code \
             needs both on x86), or another crate enables the pure-rust feature of the aegis crate (`cargo tree -e \
             features -i aegis` shows which)",
            CipherSpeed::CIPHER,
            self.0
        )
    }
}

/// Does the work of sealing one record, except for key derivation. The key is a dummy, not a secret.
fn seal(record: &mut [u8], nonce: u32) {
    let mut key = [0; 16];
    key[..4].copy_from_slice(&nonce.to_le_bytes());
    let tag = Aegis128X2::<RECORD_TAG_LEN>::new(&key, &[0; 16]).encrypt_in_place(record, &[]);
    black_box((record, tag));
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Returns a clock that advances by the next of `steps` on each reading, and stops when they run out.
    fn clock(steps: impl IntoIterator<Item = Duration>) -> impl FnMut() -> Instant {
        let (mut now, mut steps) = (Instant::now(), steps.into_iter());
        move || {
            now += steps.next().unwrap_or_default();
            now
        }
    }

    /// Simulates preemption during every record except the last.
    #[test]
    fn preempted_samples_are_ignored() {
        let mut steps = [Duration::from_millis(3); 9];
        steps[8] = Duration::from_micros(4);
        let speed = CipherSpeed::measure(clock(steps));
        assert_eq!(speed.megabytes_per_second(), 16_384, "64 KiB in 4 us");
        assert_eq!((speed.to_string(), speed.warning()), ("16.4 GB/s".to_owned(), None));
    }

    #[test]
    fn measurement_stops_at_the_time_limit() {
        for (step, records) in [(1000, 8), (200, 10), (4, 128)] {
            let readings = Cell::new(0);
            let mut steps = clock([Duration::from_micros(step); 200]);
            CipherSpeed::measure(|| {
                readings.set(readings.get() + 1);
                steps()
            });
            assert_eq!(readings.get(), 1 + records, "{step} us for each record");
        }
        let speed = CipherSpeed::measure(clock([Duration::from_micros(200); 200]));
        assert_eq!(speed.to_string(), "0.3 GB/s");
        assert!(speed.warning().unwrap().to_string().contains("measured at 0.3 GB/s"));
        // The measurement also ends if the clock never advances.
        assert_eq!(CipherSpeed::measure(clock([])).warning(), None);
    }

    #[test]
    fn speed_below_two_gigabytes_per_second_is_slow() {
        let speed = |megabytes| CipherSpeed::of(megabytes, Duration::from_millis(1) / 1000);
        for (megabytes, shown, slow) in
            [(1999, "2.0 GB/s", true), (2000, "2.0 GB/s", false), (34_960, "35.0 GB/s", false)]
        {
            let speed = speed(megabytes);
            assert_eq!(speed.megabytes_per_second(), megabytes);
            assert_eq!((speed.to_string().as_str(), speed.warning().is_some()), (shown, slow));
        }
        assert_eq!(CipherSpeed::of(u64::MAX, Duration::ZERO).megabytes_per_second(), u64::MAX);
    }

    #[test]
    fn warning_names_every_known_cause() {
        let warning = CipherSpeed::of(300, Duration::from_micros(1)).warning().unwrap().to_string();
        for cause in ["no AES instructions", "no AVX instructions", "pure-rust"] {
            assert!(warning.contains(cause), "{cause} is missing from: {warning}");
        }
    }
}
