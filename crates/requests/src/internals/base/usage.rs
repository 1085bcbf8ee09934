//! [`Usage`]: what the layer holds for one peer, for the checks of the simulation and the fuzzer.

/// Sizes are in bytes, and count 64 for each item in addition to its payload.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Usage {
    /// The accepted items that have not been passed to a link.
    pub outbox: u64,
    /// The messages and requests that the application has not taken.
    pub inbox: u64,
    /// The parts that the application has not read.
    pub streams: u64,
    /// The items that have arrived in part.
    pub reassembly: u64,
    /// The number of requests and streams in both directions.
    pub entries: usize,
    /// Whether this end has no credit in some window, or has granted less than three quarters of one.
    pub lacks_credit: bool,
}
