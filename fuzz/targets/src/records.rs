//! A reference implementation of sealed records (protocol section 5), which shares no code with replink.

use crate::aegis;
use crate::mac;

/// The longest ciphertext in one record (S-3).
pub const CIPHERTEXT_MAX: usize = 65_536;
/// A record is a length prefix, the ciphertext and a tag.
const HEAD_LEN: usize = 4;
const TAG_LEN: usize = 16;
pub const OVERHEAD: usize = HEAD_LEN + TAG_LEN;
/// The number of records after which the secret is ratcheted (S-4).
pub const STEP: u64 = 1024;

/// The subkey labels of the two directions (K-5).
pub const FROM_DIALER: &str = "record dialer->acceptor";
pub const FROM_ACCEPTOR: &str = "record acceptor->dialer";

/// The state of one direction (S-4).
#[derive(Clone)]
pub struct Direction {
    secret: [u8; 32],
    number: u64,
}

impl Direction {
    /// Starts at record `number`. `secret` must be the ratcheted secret that applies to that record.
    pub fn new(secret: [u8; 32], number: u64) -> Self {
        Self { secret, number }
    }

    pub fn secret(&self) -> &[u8; 32] {
        &self.secret
    }

    pub fn number(&self) -> u64 {
        self.number
    }

    /// Seals the next record, which uses up its number.
    pub fn seal(&mut self, plaintext: &[u8]) -> Vec<u8> {
        let (key, nonce) = self.key_and_nonce();
        let (ciphertext, tag) = aegis::encrypt(&key, &nonce, plaintext);
        self.advance();
        let head = u32::try_from(plaintext.len()).expect("a short record").to_le_bytes();
        [&head[..], &ciphertext, &tag].concat()
    }

    /// Opens the next record. Returns `None` if its tag does not verify.
    pub fn open(&mut self, ciphertext: &[u8], tag: &[u8]) -> Option<Vec<u8>> {
        let (key, nonce) = self.key_and_nonce();
        let (plaintext, expected) = aegis::decrypt(&key, &nonce, ciphertext);
        mac::same_tag(tag, expected).then(|| {
            self.advance();
            plaintext
        })
    }

    /// Advances to record `number`, which must not be in the past.
    pub fn skip_to(&mut self, number: u64) {
        while self.number < number {
            self.advance();
        }
    }

    fn advance(&mut self) {
        self.number += 1;
        if self.number.is_multiple_of(STEP) {
            self.secret = mac::subkey(&self.secret, "record next");
        }
    }

    fn key_and_nonce(&self) -> ([u8; 16], [u8; 16]) {
        let both = mac::subkey(&self.secret, "record key");
        let (key, base) = both.split_at(16);
        let number = (u128::from(self.number)).to_le_bytes();
        let key = key.try_into().expect("sixteen bytes");
        (key, std::array::from_fn(|at| base[at] ^ number[at]))
    }
}

/// A verified record: its end offsets in the sealed stream and in the plaintext.
#[derive(Clone, Copy)]
pub struct Record {
    pub end: usize,
    pub plaintext_end: usize,
}

/// An error in a stream of records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecordFault {
    Length(u32),
    Tag,
}

/// The result of opening a stream of records up to its end or its first error.
#[derive(Default)]
pub struct Opened {
    pub records: Vec<Record>,
    pub plaintext: Vec<u8>,
    /// The error that ends the link, and the number of stream bytes needed to detect it.
    pub fault: Option<(RecordFault, usize)>,
    /// Whether the stream starts with a zero length, as a late reject sent in clear does (H-9).
    pub begins_clear: bool,
}

impl Opened {
    pub fn of(stream: &[u8], direction: Direction) -> Self {
        Self::default().open_rest(stream, direction)
    }

    /// Opens a `stream` that shares its first `untouched` bytes with this one. Reuses the records in that
    /// prefix, because opening them dominates the run time.
    pub fn of_changed(&self, untouched: usize, stream: &[u8], direction: Direction) -> Self {
        let records = self.records[..self.whole_in(untouched)].to_vec();
        let plaintext = records.last().map_or(0, |record| record.plaintext_end);
        let same = Self { records, plaintext: self.plaintext[..plaintext].to_vec(), ..Self::default() };
        same.open_rest(stream, direction)
    }

    fn open_rest(self, stream: &[u8], mut direction: Direction) -> Self {
        let mut opened = self;
        let mut at = opened.end();
        direction.skip_to(opened.records.len() as u64);
        while let Some((head, rest)) = stream[at..].split_first_chunk::<HEAD_LEN>() {
            let announced = u32::from_le_bytes(*head);
            let len = announced as usize;
            if !(1..=CIPHERTEXT_MAX).contains(&len) {
                opened.begins_clear = announced == 0 && at == 0;
                opened.fault = Some((RecordFault::Length(announced), at + HEAD_LEN));
                break;
            }
            let Some(record) = rest.get(..len + TAG_LEN) else { break };
            let (ciphertext, tag) = record.split_at(len);
            at += len + OVERHEAD;
            let Some(plaintext) = direction.open(ciphertext, tag) else {
                opened.fault = Some((RecordFault::Tag, at));
                break;
            };
            opened.plaintext.extend_from_slice(&plaintext);
            opened.records.push(Record { end: at, plaintext_end: opened.plaintext.len() });
        }
        opened
    }

    /// Returns the stream offset at which the verified records end.
    pub fn end(&self) -> usize {
        self.records.last().map_or(0, |record| record.end)
    }

    /// Returns the number of stream bytes needed to obtain `plaintext_end` bytes of plaintext.
    pub fn needed_for(&self, plaintext_end: usize) -> usize {
        let whole = self.records.partition_point(|record| record.plaintext_end < plaintext_end);
        if plaintext_end == 0 { 0 } else { self.records[whole].end }
    }

    /// Returns the number of complete records in the first `taken` bytes.
    pub fn whole_in(&self, taken: usize) -> usize {
        self.records.partition_point(|record| record.end <= taken)
    }
}
