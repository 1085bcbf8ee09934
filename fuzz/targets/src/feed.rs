//! Feeds bytes to an `Inbound` codec through each of its receive APIs.

use replink_transport::Inbound;
use replink_transport::memory::{Block, ReceiveMemory};

/// A method of feeding bytes, and a housekeeping call (such as `relax`) to make first.
#[derive(Clone, Copy)]
pub struct Feed {
    method: u8,
    housekeeping: u8,
}

/// The result of one [`Feed::feed`] call.
#[derive(Clone, Copy, Default)]
pub struct Fed {
    pub taken: usize,
    /// The number of bytes that the codec had capacity for.
    pub room: usize,
    /// Whether the bytes were received into memory that the codec lent out.
    pub lent: bool,
    /// Whether they were received into memory that the caller supplied.
    pub foreign: bool,
}

const METHODS: u8 = 7;
const PUSH: u8 = 0;
const ROOM: u8 = 1;
const LEND: u8 = 2;
const FOREIGN: u8 = 3;
const ROOM_PARTLY: u8 = 4;
const LEND_PARTLY: u8 = 5;

impl Feed {
    /// Decodes an input byte. 0 selects a plain `push` without housekeeping.
    pub fn new(choice: u8) -> Self {
        Self { method: choice % METHODS, housekeeping: choice / METHODS }
    }

    /// Feeds a prefix of `chunk` to the codec.
    ///
    /// `index` counts the calls. It varies the length of partial feeds, so that repeated calls always make
    /// progress.
    pub fn feed(self, inbound: &mut Inbound, chunk: &[u8], index: usize) -> Fed {
        if let Some(block) = self.housekeep(inbound, index)
            && inbound.holds_nothing()
        {
            return receive_foreign(inbound, block.into(), chunk); // reuse the block that the codec just gave up
        }
        let part = &chunk[..chunk.len() * (index % 3) / 2];
        match self.method {
            PUSH => {
                let taken = inbound.push(chunk);
                Fed { taken, room: taken, ..Fed::default() }
            }
            ROOM => receive(inbound, chunk),
            LEND => receive_lent(inbound, chunk),
            FOREIGN if inbound.holds_nothing() => {
                let memory = match index % 4 {
                    0 => ReceiveMemory::with_len(1 + index * 61 % 700),
                    1 => ReceiveMemory::with_len(chunk.len() + 1),
                    _ => Block::new().into(),
                };
                receive_foreign(inbound, memory, chunk)
            }
            ROOM_PARTLY => receive(inbound, part),
            FOREIGN | LEND_PARTLY => receive_lent(inbound, part),
            _ => Self { method: (index * 5 % usize::from(METHODS - 1)) as u8, housekeeping: 0 }
                .feed(inbound, chunk, index),
        }
    }

    /// Makes the selected housekeeping call. Returns the codec's block if the caller should receive into it.
    fn housekeep(self, inbound: &mut Inbound, index: usize) -> Option<Block> {
        match self.housekeeping {
            1 => inbound.relax(),
            2 => return inbound.give_up_block(),
            3 if index.is_multiple_of(3) => inbound.relax(),
            4 if index.is_multiple_of(2) => drop(inbound.give_up_block()),
            5 => {
                let memory = inbound.lend();
                inbound.take_back(memory, 0);
            }
            6 => inbound.received(0),
            _ => {}
        }
        None
    }
}

fn receive(inbound: &mut Inbound, bytes: &[u8]) -> Fed {
    let most = inbound.receive_max();
    let buffers = inbound.room();
    let room = buffers.iter().map(|buffer| buffer.len()).sum();
    assert!(room <= most, "the buffers exceed `receive_max`");
    let taken = fill(buffers, bytes);
    inbound.received(taken);
    Fed { taken, room, ..Fed::default() }
}

fn receive_lent(inbound: &mut Inbound, bytes: &[u8]) -> Fed {
    let mut memory = inbound.lend();
    assert!(!matches!(inbound.find(), Ok(Some(_))), "found a frame while the memory is lent");
    assert!(inbound.take().is_none() && inbound.give_up_block().is_none() && !inbound.holds_nothing());
    assert_eq!(
        (inbound.push(bytes), inbound.receive_max()),
        (0, 0),
        "accepted bytes while the memory is lent"
    );
    assert!(inbound.room().iter().all(|buffer| buffer.is_empty()));
    inbound.relax();
    let room = memory.room();
    let taken = fill(memory.slices(), bytes);
    assert!(memory.received(taken).collect::<Vec<_>>().concat() == bytes[..taken]);
    inbound.take_back(memory, taken);
    Fed { taken, room, lent: true, foreign: false }
}

/// Receives into caller-supplied memory. The codec must be empty.
fn receive_foreign(inbound: &mut Inbound, mut memory: ReceiveMemory, bytes: &[u8]) -> Fed {
    let room = memory.room().min(inbound.receive_max());
    let taken = fill(memory.slices(), &bytes[..bytes.len().min(room)]);
    inbound.take_back(memory, taken);
    Fed { taken, room, lent: false, foreign: true }
}

fn fill(buffers: [&mut [u8]; 2], bytes: &[u8]) -> usize {
    let mut rest = bytes;
    for buffer in buffers {
        let len = buffer.len().min(rest.len());
        buffer[..len].copy_from_slice(&rest[..len]);
        rest = &rest[len..];
    }
    bytes.len() - rest.len()
}
