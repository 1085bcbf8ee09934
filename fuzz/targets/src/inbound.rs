//! Fuzzes both codecs of an unsealed link, in both roles and both protocol versions.
//!
//! The input scripts a sequence of valid and invalid frames. `Inbound` must deliver exactly the frames before
//! the first violation, however the bytes are chunked. `Outbound` must write the frames that it accepts
//! unchanged, however it is drained.

pub(crate) mod delivery;
pub(crate) mod pair;
mod queue;
mod script;
pub(crate) mod sockets;

use arbitrary::Unstructured;

use self::delivery::{Delivery, Style};
use self::pair::Pair;
use self::script::Script;

/// Counts the cases that one input reached.
#[derive(Clone, Copy, Default, Debug)]
pub struct Reached {
    pub frames: usize,
    /// Frames whose body is large enough to get its own allocation.
    pub large: usize,
    pub controls: usize,
    pub violations: usize,
    pub late_rejects: usize,
    /// Streams that end in the middle of a frame.
    pub cut: usize,
    /// Streams longer than the read-ahead buffer.
    pub long: usize,
    pub v1: usize,
    pub over_sockets: usize,
    /// Frames that `Outbound` queued, refused as invalid, and refused because its queue was full.
    pub queued: usize,
    pub refused: usize,
    pub backpressure: usize,
    /// Chunks received into lent memory, and into caller-supplied memory. Then feeds that were partial or
    /// empty.
    pub lent: usize,
    pub foreign: usize,
    pub partly: usize,
    pub nothing: usize,
    /// Frames that `find` reported before they were taken.
    pub found: usize,
    /// Frames queued while a batch was lent.
    pub queued_while_lent: usize,
}

pub fn run(data: &[u8]) -> Reached {
    run_measured(data, || 0)
}

/// Like [`run`], and also checks memory use. `allocated` returns the bytes that the process has allocated, or
/// always 0 if there is no counting allocator.
pub fn run_measured(data: &[u8], allocated: impl Fn() -> usize) -> Reached {
    let input = &mut Unstructured::new(data);
    let mut reached = Reached::default();
    let pair = Pair::read(input);
    reached.v1 += usize::from(pair.is_v1());
    let (first, second) = (Style::read(input), Style::read(input));

    let mut script = Script::new(&pair, input, &mut reached);
    script.play();
    let (stream, limit) = script.finish(first.over_sockets());

    // Deliver the stream in two different ways. Both must give the outcome that the protocol specifies.
    let expected = pair.expected_output(&stream, limit);
    expected.count(&stream, &mut reached);
    for style in [first, second] {
        reached.over_sockets += usize::from(style.over_sockets());
        Delivery::new(&pair, &stream, limit, &expected, style, &mut reached, &allocated).run();
    }
    reached
}
