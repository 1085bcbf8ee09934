//! Memory that goes between codecs and whatever moves the bytes: codecs lend it, drivers fill it or send
//! from it, and neither needs to know the other.
//!
//! Both kinds are values with one owner. So they can stay with an operation for as long as it takes, and a
//! connection can't be received into, or sent from, twice at once.

mod frame;
mod receive;
mod send;

pub(crate) use frame::{BodyMemory, copied};
pub use frame::{FrameBuffer, FrameMemory};
pub(crate) use receive::Piece;
#[cfg(feature = "node")]
pub(crate) use receive::SpareBlocks;
pub use receive::{BLOCK_SIZE, Block, Place, ReceiveMemory};
pub(crate) use send::Records;
pub use send::{SEND_MAX, SLICES_MAX, SendBatch};
