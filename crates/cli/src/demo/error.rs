//! The error type of the demo.

use std::io;

use thiserror::Error;

/// The ways in which the demo can fail.
#[derive(Error, Debug)]
pub(super) enum DemoError {
    #[error("{what}: {source}")]
    Io { what: String, source: io::Error },
    #[error("can't get random bytes from the operating system: {0}")]
    Entropy(#[from] replink_transport::exchange::EntropyError),
    #[error("with --driver io_uring: {0}")]
    NoIoUring(io::Error),
    #[error("replica {replica} ended unexpectedly ({status}), the replication is incomplete")]
    Died { replica: u8, status: String },
    #[error("replica {replica}: {message}")]
    Replica { replica: u8, message: String },
    #[error("interrupted")]
    Interrupted,
    #[error("no progress for {seconds} s, the replication is incomplete")]
    Stalled { seconds: u64 },
    #[error("the copy of replica {replica} differs from the original")]
    Differs { replica: u8 },
    #[error("{impostor} was not rejected as expected: {what}")]
    Impostor { impostor: &'static str, what: String },
    #[error("an eavesdropper on the links of replica 0 can read {seen}")]
    Plaintext { seen: String },
    #[error("the capture of replica 0's links is incomplete: it has only {bytes} bytes")]
    NotRecorded { bytes: u64 },
}

impl DemoError {
    /// Returns a `map_err` argument that adds the context `what` to an I/O error.
    pub(super) fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source }
    }
}
