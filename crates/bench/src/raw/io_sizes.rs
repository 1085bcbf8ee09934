//! The write and read sizes of raw TCP.

use std::fmt;

/// The buffer sizes that raw TCP passes to each `write` and `read`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IoSizes {
    /// The number of bytes per write.
    pub write_bytes: usize,
    /// The size of the read buffer.
    pub read_bytes: usize,
}

impl IoSizes {
    /// The sizes used without calibration.
    pub const DEFAULT: Self = Self { write_bytes: 64 << 10, read_bytes: 64 << 10 };

    /// Rounds the write size down to a whole number of frames, unless a single frame exceeds it.
    pub(super) fn in_whole_frames(self, size: usize) -> Self {
        let frames = self.write_bytes.checked_div(size).unwrap_or(0);
        let write_bytes = if frames == 0 { self.write_bytes } else { frames * size };
        Self { write_bytes, ..self }
    }
}

impl fmt::Display for IoSizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "writes of {} KiB, reads of {} KiB", self.write_bytes >> 10, self.read_bytes >> 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_size_is_rounded_down_to_whole_frames() {
        let write =
            |write_bytes, size| IoSizes { write_bytes, ..IoSizes::DEFAULT }.in_whole_frames(size).write_bytes;
        assert_eq!([write(1000, 256), write(1024, 256), write(1000, 1001)], [768, 1024, 1000]);
    }
}
