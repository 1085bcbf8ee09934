//! The operations whose instructions are counted. All inputs are deterministic.

mod c_api;
mod cluster;
mod codecs;
mod compio;
mod handshake;
mod node;

use std::hint::black_box;

/// The pattern by which callgrind finds [`counted`].
pub(crate) const COUNTED: &str = "*operations::counted*";

/// The iterations in the shorter of an operation's two runs. Must be a multiple of [`BATCH`].
pub(crate) const TIMES: usize = 1024;

/// The number of frames per batch, in operations that batch.
const BATCH: usize = 64;

/// A named operation to count.
pub(crate) struct Operation {
    pub(crate) name: &'static str,
    /// Sets up, runs the given number of iterations, and tears down. The cost of setup and teardown must be
    /// the same for any count up to twice [`TIMES`].
    pub(crate) run: fn(usize),
}

/// The operations without I/O. The names are the keys in `instructions.toml`, and each function documents
/// what it counts.
pub(crate) const OPERATIONS: &[Operation] = &[
    Operation { name: "header", run: codecs::header },
    Operation { name: "admit", run: codecs::admit },
    Operation { name: "admit_single", run: codecs::admit_single },
    Operation { name: "admit_lent", run: codecs::admit_lent },
    Operation { name: "admit_sealed", run: codecs::admit_sealed },
    Operation { name: "admit_sealed_single", run: codecs::admit_sealed_single },
    Operation { name: "queue", run: codecs::queue },
    Operation { name: "queue_sealed", run: codecs::queue_sealed },
    Operation { name: "send", run: codecs::send },
    Operation { name: "send_blocked", run: codecs::send_blocked },
    Operation { name: "send_lent", run: codecs::send_lent },
    Operation { name: "seal", run: codecs::seal },
    Operation { name: "seal_64KiB", run: codecs::seal_full },
    Operation { name: "open", run: codecs::open },
    Operation { name: "open_64KiB", run: codecs::open_full },
    Operation { name: "mac", run: handshake::mac },
    Operation { name: "dialer", run: handshake::dialer },
    Operation { name: "acceptor", run: handshake::acceptor },
];

/// An operation between replicas with real sockets. Its setup varies, so only the function [`COUNTED`] is
/// counted.
pub(crate) struct EndToEnd {
    pub(crate) name: &'static str,
    pub(crate) run: fn(usize),
    /// Enough iterations to include periodic work, such as flow control.
    pub(crate) times: usize,
}

/// The end-to-end operations. The names are keys in `instructions.toml` too.
pub(crate) const END_TO_END: &[EndToEnd] = &[
    EndToEnd { name: "c_queue_128B", run: c_api::queue::<128>, times: 16_384 },
    EndToEnd { name: "c_queue_128B_ops", run: c_api::queue_with_ops::<128>, times: 16_384 },
    EndToEnd { name: "c_queue_4KiB", run: c_api::queue::<4096>, times: 4096 },
    EndToEnd { name: "c_queue_4KiB_ops", run: c_api::queue_with_ops::<4096>, times: 4096 },
    EndToEnd { name: "cluster_commit", run: cluster::commit, times: 512 },
    EndToEnd { name: "cluster_commit_x64", run: cluster::commit_pipelined, times: 4096 },
    EndToEnd { name: "cluster_crowd", run: cluster::crowd, times: 16_384 },
    EndToEnd { name: "cluster_decode_256KiB", run: cluster::decode_large_field, times: 16 },
    EndToEnd { name: "cluster_request", run: cluster::request, times: 512 },
    EndToEnd { name: "cluster_stream_64B", run: cluster::stream, times: 16_384 },
    EndToEnd { name: "compio_round_trip", run: compio::round_trip, times: 512 },
    EndToEnd { name: "compio_stream_headers", run: compio::stream_headers, times: 8192 },
    EndToEnd { name: "compio_stream_4KiB", run: compio::stream_4_kib, times: 1024 },
    EndToEnd { name: "node_queue", run: node::queue, times: 16_384 },
    EndToEnd { name: "node_queue_128B", run: node::queue_copy::<128>, times: 16_384 },
    EndToEnd { name: "node_queue_4KiB", run: node::queue_copy::<4096>, times: 4096 },
];

/// Of an end-to-end operation, callgrind counts only what runs inside this function.
#[inline(never)]
fn counted(work: impl FnOnce()) {
    work();
    // Prevents a tail call, which would end this function early.
    black_box(());
}

/// Returns the function that runs the operation `name`.
pub(crate) fn find(name: &str) -> Option<fn(usize)> {
    let without_io = OPERATIONS.iter().map(|operation| (operation.name, operation.run));
    let end_to_end = END_TO_END.iter().map(|operation| (operation.name, operation.run));
    without_io.chain(end_to_end).find_map(|(candidate, run)| (candidate == name).then_some(run))
}
