//! The copy of the listening socket that a hand-off passes on.

use std::io;
use std::net::TcpListener;
use std::sync::Mutex;

use crate::sync::lock;

/// A duplicate of the listening socket. The original belongs to shard 0's driver, which other threads cannot
/// reach.
#[derive(Default)]
pub(in crate::node) struct SpareListener(Mutex<Option<TcpListener>>);

impl SpareListener {
    pub(in crate::node) fn set(&self, listener: TcpListener) {
        *lock(&self.0) = Some(listener);
    }

    pub(in crate::node) fn try_clone(&self) -> io::Result<Option<TcpListener>> {
        lock(&self.0).as_ref().map(TcpListener::try_clone).transpose()
    }

    /// Closes the duplicate. The kernel keeps completing connections while any copy is open.
    pub(in crate::node) fn close(&self) {
        *lock(&self.0) = None;
    }
}
