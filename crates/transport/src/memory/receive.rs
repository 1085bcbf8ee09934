use std::ops::Range;
use std::{fmt, mem};

/// Bytes of a [`Block`]: what one receive takes of small frames. It fits into the processor's second-level
/// cache beside the memory that its frames go to.
pub const BLOCK_SIZE: usize = 128 * 1024;

/// A piece of memory to receive into, always [`BLOCK_SIZE`] bytes long. It is no link's for longer than
/// something lies in it, so a few of them serve many links.
pub struct Block(Box<[u8]>);

impl Block {
    /// A new one, of zeros.
    pub fn new() -> Self {
        Self(vec![0; BLOCK_SIZE].into())
    }

    /// `None` where it is not as long as a block.
    pub(crate) fn from_bytes(bytes: Vec<u8>) -> Option<Self> {
        (bytes.len() == BLOCK_SIZE).then(|| Self(bytes.into()))
    }
}

impl Default for Block {
    fn default() -> Self {
        Self::new()
    }
}

impl std::ops::Deref for Block {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl std::ops::DerefMut for Block {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

impl fmt::Debug for Block {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Block")
    }
}

/// Where received bytes go: up to two places, the first one first. All of it is initialized, so any code may
/// fill it, safe or not.
///
/// A codec lends it ([`Inbound::lend`](crate::Inbound::lend)) and takes it back together with how many bytes
/// were put in. What was in it before stays as it is.
pub struct ReceiveMemory {
    /// The rest of a large body, or nothing.
    pub(crate) body: Piece,
    /// Whatever comes behind that.
    pub(crate) ahead: Piece,
}

/// One of the two places of [`ReceiveMemory`], for operations that own what they fill.
#[derive(Default)]
#[expect(clippy::exhaustive_structs, reason = "is taken apart, and put together again by whoever fills it")]
pub struct Place {
    /// What the place lies in; all of it is initialized. It stays as long as it is.
    pub bytes: Vec<u8>,
    /// Which of these bytes are to be filled, from the first one on. What lies around them stays as it is.
    pub range: Range<usize>,
}

/// One place: the bytes from `filled` up to `limit` may be written to.
#[derive(Default)]
pub(crate) struct Piece {
    pub(crate) bytes: Vec<u8>,
    pub(crate) filled: usize,
    pub(crate) limit: usize,
}

impl Piece {
    pub(crate) fn room(&self) -> usize {
        self.limit - self.filled
    }

    fn rest(&mut self) -> &mut [u8] {
        &mut self.bytes[self.filled..self.limit]
    }
}

impl ReceiveMemory {
    /// Memory for so many bytes, in one place.
    pub fn with_len(len: usize) -> Self {
        let ahead = Piece { bytes: vec![0; len], filled: 0, limit: len };
        Self { body: Piece::default(), ahead }
    }

    /// Memory for so many bytes in each of two places.
    #[cfg(test)]
    pub(crate) fn in_two_places(first: usize, second: usize) -> Self {
        let body = Piece { bytes: vec![0; first], filled: 0, limit: first };
        Self { body, ..Self::with_len(second) }
    }

    /// As many bytes as there is room for.
    pub fn room(&self) -> usize {
        self.body.room() + self.ahead.room()
    }

    /// The places to fill, in order. Either may be empty, and both are where all room is.
    pub fn slices(&mut self) -> [&mut [u8]; 2] {
        [self.body.rest(), self.ahead.rest()]
    }

    /// The places to fill, in order, given away: for operations that own their memory until they are complete.
    ///
    /// ```
    /// use replink_transport::memory::ReceiveMemory;
    ///
    /// let [mut first, mut second] = ReceiveMemory::with_len(4).into_places();
    /// assert!(first.range.is_empty());
    /// second.bytes[second.range.clone()][..2].copy_from_slice(b"by");
    /// let memory = ReceiveMemory::from_places([first, second]);
    /// assert_eq!(memory.received(2).collect::<Vec<_>>().concat(), b"by");
    /// ```
    pub fn into_places(self) -> [Place; 2] {
        [self.body, self.ahead].map(|piece| Place { bytes: piece.bytes, range: piece.filled..piece.limit })
    }

    /// The memory that [`ReceiveMemory::into_places`] took apart. Whoever lent it takes no other than that.
    ///
    /// # Panics
    ///
    /// If a range leads out of its bytes.
    pub fn from_places(places: [Place; 2]) -> Self {
        let [body, ahead] = places.map(|Place { bytes, range }| {
            assert!(range.start <= range.end && range.end <= bytes.len(), "a place lies in its bytes");
            Piece { bytes, filled: range.start, limit: range.end }
        });
        Self { body, ahead }
    }

    /// The bytes that a receive of `received` bytes has put in, as they came.
    pub fn received(&self, received: usize) -> impl Iterator<Item = &[u8]> {
        let in_body = received.min(self.body.room());
        let in_ahead = (received - in_body).min(self.ahead.room());
        let body = &self.body.bytes[self.body.filled..][..in_body];
        let ahead = &self.ahead.bytes[self.ahead.filled..][..in_ahead];
        [body, ahead].into_iter()
    }

    /// How long the memory of each place is, whatever of it is to be filled.
    pub(crate) fn lens(&self) -> [usize; 2] {
        [self.body.bytes.len(), self.ahead.bytes.len()]
    }

    pub(crate) fn is_block(&self) -> bool {
        self.body.bytes.is_empty() && self.ahead.filled == 0 && self.ahead.bytes.len() == BLOCK_SIZE
    }

    /// The block that this is made of, where it is one and nothing else.
    pub fn into_block(self) -> Option<Block> {
        if self.body.bytes.is_empty() { Block::from_bytes(self.ahead.bytes) } else { None }
    }
}

impl From<Block> for ReceiveMemory {
    fn from(mut block: Block) -> Self {
        let ahead = Piece { bytes: mem::take(&mut block.0).into_vec(), filled: 0, limit: BLOCK_SIZE };
        Self { body: Piece::default(), ahead }
    }
}

impl fmt::Debug for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Place").field("range", &self.range).finish_non_exhaustive()
    }
}

impl fmt::Debug for ReceiveMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReceiveMemory").field("room", &self.room()).finish_non_exhaustive()
    }
}

/// Blocks that are kept for the next receive. All further ones are freed: a burst of many connections leaves
/// no more behind than this.
#[cfg(feature = "node")]
const SPARE_MAX: usize = 8;

/// Blocks that are nobody's at the moment. The one that was used last is given out first: most of it is still
/// in the processor's cache.
#[derive(Debug, Default)]
#[cfg(feature = "node")]
pub(crate) struct SpareBlocks {
    blocks: Vec<Block>,
    /// Those that are in use, and will be wanted again as soon as they are back: there is room for them beside the others.
    lent: usize,
}

#[cfg(feature = "node")]
impl SpareBlocks {
    /// A block as memory to receive into.
    pub(crate) fn take(&mut self) -> ReceiveMemory {
        self.blocks.pop().unwrap_or_default().into()
    }

    /// A block that is not needed any more.
    pub(crate) fn put(&mut self, block: Block) {
        if self.blocks.len() < SPARE_MAX + self.lent {
            self.blocks.push(block);
        }
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.blocks.len()
    }

    /// Memory that is not needed any more; kept if it is a block.
    pub(crate) fn put_memory(&mut self, memory: ReceiveMemory) {
        if let Some(block) = memory.into_block() {
            self.put(block);
        }
    }
}

#[allow(dead_code, reason = "only io_uring has blocks in use that are wanted again at once")]
#[cfg(feature = "node")]
impl SpareBlocks {
    /// So many are in use that will be wanted again.
    pub(crate) fn lend(&mut self, blocks: usize) {
        self.lent += blocks;
    }

    /// So many were wanted again, and no more than `at_most` will be.
    pub(crate) fn take_back(&mut self, blocks: usize, at_most: usize) {
        self.lent = self.lent.saturating_sub(blocks).min(at_most);
        self.blocks.truncate(SPARE_MAX + self.lent);
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    /// Whoever lends blocks to many links keeps what is one, and nothing else.
    #[test]
    fn a_block_is_told_from_other_memory() {
        assert_eq!(Block::new().len(), BLOCK_SIZE);
        assert!(ReceiveMemory::from(Block::new()).is_block());
        assert!(!ReceiveMemory::with_len(BLOCK_SIZE - 1).is_block());
        assert!(!ReceiveMemory::in_two_places(1, BLOCK_SIZE).is_block());
        let mut begun = ReceiveMemory::from(Block::new());
        begun.ahead.filled = 1;
        assert!(!begun.is_block());
    }

    #[cfg(feature = "node")]
    #[test]
    fn gives_out_what_came_last_and_keeps_a_handful() {
        let mut spare = SpareBlocks::default();
        for mark in 0..=SPARE_MAX {
            let mut block = Block::new();
            block[0] = u8::try_from(mark).unwrap();
            spare.put(block);
        }
        let mut first = spare.take();
        assert_eq!(usize::from(first.slices()[1][0]), SPARE_MAX - 1);
        spare.put_memory(first);
        spare.put_memory(ReceiveMemory::with_len(100));
        assert_eq!(spare.len(), SPARE_MAX);

        spare.lend(1);
        (0..3).for_each(|_| spare.put(Block::new()));
        assert_eq!(spare.len(), SPARE_MAX + 1);
        spare.take_back(1, 1);
        assert_eq!(spare.len(), SPARE_MAX);
    }
}
