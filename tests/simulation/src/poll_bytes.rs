//! Draws `NodeOptions::poll_bytes` for a process. No rule has an exception for it.

use replink_sim::internals::network::Network;
use replink_transport::{NodeOptions, ReplicaId};

/// Most are below the size of a connection's buffer, so that they end polls.
const LIMITS: [usize; 5] = [0, 1, 1_000, 20_000, 256 * 1024];

/// Returns the options of a new process of `replica`. One in three limits its polls.
pub(crate) fn any_options(network: &Network, replica: ReplicaId) -> NodeOptions {
    let mut state = network.lock();
    let options = NodeOptions::new(replica);
    if !state.random.once_in(3) {
        return options;
    }
    let bytes = state.random.pick(&LIMITS);
    state.trace.count("poll_bytes is set");
    state.note(format_args!("replica {replica} starts with poll_bytes({bytes})"));
    options.poll_bytes(bytes)
}
