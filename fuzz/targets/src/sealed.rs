//! Fuzzes the codecs of a sealed link.
//!
//! The sender is either the real `Outbound` codec or a misbehaving peer that holds the keys. An attacker on
//! the path then tampers with the records. The receiver's output must match the reference implementation of
//! protocol section 5 exactly: it delivers nothing from the first modified, repeated, dropped or reordered
//! record onwards.

mod arrival;
mod reference;
mod sender;
mod tamper;

use arbitrary::Unstructured;

use self::arrival::Arrival;
use self::reference::Reference;
use self::sender::Sender;
use self::tamper::Tampering;
use crate::feed::Feed;
use crate::inbound::pair::Pair;
use crate::patch::byte;

/// The link's frame size limit in bytes.
const FRAME_LIMIT: u32 = 256 * 1024;

/// Counts the cases that one input reached.
#[derive(Clone, Copy, Default, Debug)]
pub struct Reached {
    pub frames: usize,
    pub controls: usize,
    /// Streams sealed by `Outbound`, and streams with record boundaries at arbitrary offsets.
    pub by_codec: usize,
    pub cut_anywhere: usize,
    /// Records of the maximum length, and records of one byte.
    pub full_record: usize,
    pub tiny_record: usize,
    /// Records that lie entirely inside a large body, and records that start in a large body and end after
    /// it.
    pub body_record: usize,
    pub beyond_body: usize,
    /// Headers and bodies that span records.
    pub split_header: usize,
    pub split_frame: usize,
    /// Streams long enough to ratchet the record secret.
    pub stepped: usize,
    /// The attacker's edits, by kind.
    pub flipped: usize,
    pub dropped: usize,
    pub repeated: usize,
    pub swapped: usize,
    pub spliced: usize,
    pub garbled: usize,
    pub cut: usize,
    /// Streams that arrive unchanged.
    pub honest: usize,
    /// The errors that end a link, in order: a bad tag, a bad length, an invalid frame in a valid record, a
    /// genuine late reject, a forged one, one after the first record, and a handshake frame inside a record.
    pub broken_tag: usize,
    pub broken_length: usize,
    pub frame_fault: usize,
    pub clear_reject: usize,
    pub forged_reject: usize,
    pub late: usize,
    pub inside: usize,
    /// Streams that are valid but truncated.
    pub short: usize,
    /// Chunks received into lent memory, and into caller-supplied memory.
    pub lent: usize,
    pub foreign: usize,
}

pub fn run(data: &[u8]) -> Reached {
    run_measured(data, || 0)
}

/// Like [`run`], and also checks memory use. `allocated` returns the bytes that the process has allocated, or
/// always 0 if there is no counting allocator.
pub fn run_measured(data: &[u8], allocated: impl Fn() -> usize) -> Reached {
    let input = &mut Unstructured::new(data);
    let mut reached = Reached::default();
    let choice = byte(input);
    let pair = Pair::sealed(choice & 1 != 0);
    let chunks = [0; 3].map(|_| {
        let (len, choice) = (usize::from(byte(input)), byte(input));
        (1 + (len << (choice % 12)), Feed::new(choice / 12))
    });
    let cuts_anywhere = choice & 2 != 0;
    let sent = Sender::new(&pair, cuts_anywhere, input).play();
    let honest = Reference::of(&pair, &sent.bytes, FRAME_LIMIT);
    assert!(
        honest.ends_whole() && honest.plaintext() == sent.plaintext,
        "the records must open to the sent frames"
    );
    assert!(cuts_anywhere || honest.fault().is_none(), "the codec's own output must be valid");
    reached.by_codec += usize::from(!cuts_anywhere);
    reached.cut_anywhere += usize::from(cuts_anywhere);
    honest.count(&mut reached);

    let Tampering { bytes, edits } = Tampering::read(input, &pair, &sent.bytes, &honest);
    let untouched = common_prefix_len(&bytes, &sent.bytes);
    let expected = honest.of_changed(&pair, untouched, &bytes, FRAME_LIMIT);
    // The security property, independent of the record format: exactly the items that were complete before
    // the first changed byte are delivered.
    let whole = honest.ready_in(untouched);
    assert_eq!(expected.items().len(), whole);
    assert!(expected.same_items(&honest, whole));
    reached.honest += usize::from(bytes == sent.bytes);
    edits.count(&mut reached);
    expected.count_end(&mut reached);

    Arrival::new(&pair, &bytes, chunks, &expected, &mut reached, &allocated).run();
    reached
}

/// Returns the length of the longest common prefix.
fn common_prefix_len(one: &[u8], other: &[u8]) -> usize {
    const PART: usize = 1024; // compare in chunks, because instrumented loop iterations are slow
    let same = one.chunks(PART).zip(other.chunks(PART)).take_while(|(one, other)| one == other);
    let at = same.map(|(part, _)| part.len()).sum::<usize>();
    at + one[at..].iter().zip(&other[at..]).take_while(|(one, other)| one == other).count()
}
