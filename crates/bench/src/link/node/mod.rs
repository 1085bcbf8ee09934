//! Measurements of node links, with one thread polling each shard.

mod handshakes;
mod lanes;
mod round_trip;
mod sender;
mod throughput;

pub(super) use handshakes::measure as handshakes;
pub use lanes::throughput_on_lanes;
pub use round_trip::between as round_trip_between;
pub(super) use round_trip::measure as round_trip;
pub(super) use sender::BURST_BYTES;
pub use sender::connect;
pub(super) use sender::{fill, next_frame};
pub use throughput::between as throughput_between;
pub(super) use throughput::measure as throughput;

use std::time::Duration;

/// The poll timeout, which limits how long a shard's thread takes to notice that the window has ended.
pub const POLL_TIMEOUT: Duration = Duration::from_millis(5);
