//! Frames that carry a number, and whose bodies show any change.

use std::sync::LazyLock;

use replink_tests::nodes::prepare;
use replink_transport::{Bytes, OwnedFrame};

/// The body length of a frame of bulk traffic. A few of them fill the buffers of
/// [`TIGHT`](super::settings::TIGHT).
pub(crate) const BULK: usize = 64 << 10;

/// Body lengths around the codecs' thresholds.
const LENGTHS: [usize; 8] = [0, 1, 1024, 1025, 16 * 1024, 65_536, 300_000, 100];

/// The bodies are slices of a pattern with this period, which divides no buffer's size.
const PERIOD: u8 = 251;

/// Returns a frame whose body depends on `number` and on the position. `len` is at most 4 MiB.
pub(crate) fn frame(number: u32, len: usize) -> OwnedFrame {
    static PATTERN: LazyLock<Bytes> = LazyLock::new(|| (0..PERIOD).collect::<Vec<_>>().repeat(17_000).into());
    let start = (number % u32::from(PERIOD)) as usize;
    OwnedFrame::new(prepare(number, len), PATTERN.slice(start..start + len))
}

/// Returns the frames with the numbers below `count`, all with bodies of `len` bytes.
pub(crate) fn frames(count: u32, len: usize) -> Vec<OwnedFrame> {
    (0..count).map(|number| frame(number, len)).collect()
}

/// Like [`frames`], with each of [`LENGTHS`] in turn.
pub(crate) fn assorted(count: u32) -> Vec<OwnedFrame> {
    (0..count).zip(LENGTHS.into_iter().cycle()).map(|(number, len)| frame(number, len)).collect()
}

pub(crate) fn number(frame: &OwnedFrame) -> u32 {
    frame.header.view.get()
}

/// Returns whether all of `expected` has arrived. Fails as soon as `found` is not its beginning.
#[track_caller]
pub(crate) fn is_complete(found: &[OwnedFrame], expected: &[OwnedFrame]) -> bool {
    assert_same(found, &expected[..found.len().min(expected.len())]);
    found.len() == expected.len()
}

/// Compares frames, without printing their bodies.
#[track_caller]
pub(crate) fn assert_same(found: &[OwnedFrame], expected: &[OwnedFrame]) {
    let numbers = |frames: &[OwnedFrame]| frames.iter().map(number).collect::<Vec<_>>();
    assert_eq!(numbers(found), numbers(expected), "frames are missing, repeated or out of order");
    for (found, expected) in found.iter().zip(expected) {
        assert!(found == expected, "frame {} has changed", number(found));
    }
}
