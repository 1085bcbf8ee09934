//! Third-party transports that an application might use instead of replink, each used in the usual way.
//!
//! In this benchmark, "peer" means such a transport, not a remote replica.

mod byte_stream;
mod completions;
mod frames;
mod noise;
mod tarpc_calls;
mod tls;
mod tokio_framed;

use replink_bench::{Contender, Failure};

use byte_stream::ByteStream;
use completions::Completions;
use noise::Noise;
use tarpc_calls::TarpcCalls;
use tls::Tls;
use tokio_framed::TokioFramed;

/// Returns every transport that works on this machine.
pub(crate) fn all() -> Result<Vec<Box<dyn Contender>>, Failure> {
    let mut all: Vec<Box<dyn Contender>> =
        vec![Box::new(TokioFramed::PLAIN), Box::new(TokioFramed::READS_AHEAD), Box::new(TarpcCalls)];
    if check_completions().is_ok() {
        all.push(Box::new(Completions));
    }
    all.extend(with_handshakes()?);
    Ok(all)
}

/// Returns the transports that have a handshake.
pub(crate) fn with_handshakes() -> Result<Vec<Box<dyn Contender>>, Failure> {
    Ok(vec![Box::new(tls()?), Box::new(best_tls()?), Box::new(ByteStream(Noise::new()))])
}

/// Returns rustls with the default cipher suites of the ring provider.
pub(crate) fn tls() -> Result<ByteStream<Tls>, Failure> {
    Ok(ByteStream(Tls::with_ring()?))
}

/// Returns the fastest rustls configuration, which is the baseline for sealed links.
pub(crate) fn best_tls() -> Result<ByteStream<Tls>, Failure> {
    Ok(ByteStream(Tls::fastest()?))
}

/// Checks that the compio contender can use `io_uring`, and returns the reason if it cannot.
pub(crate) fn check_completions() -> Result<(), Failure> {
    completions::check()
}
