//! [`SnapshotBytes`]: the conversion between a state machine's snapshots and bytes.

use std::io::{self, Cursor};

use replink_openraft_core::internals::{copy_snapshot, send_from_start};
use replink_openraft_core::{InMemory, SnapshotBytes as Whole};
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite, AsyncWriteExt};

/// Turns the application's `SnapshotData` into bytes at the leader, and back at the follower.
///
/// Implement it if you use openraft's `generic-snapshot-data` with a type that [`InStore`] cannot read and
/// write. A future is dropped if the transfer is cancelled or replaced. After an error, openraft sends the
/// snapshot again.
pub trait SnapshotBytes<Data>: Send + Sync + 'static {
    /// Writes the whole snapshot. Do not shut `to` down: the adapter ends the transfer if this succeeds.
    fn send(
        &self,
        data: Data,
        to: &mut (impl AsyncWrite + Unpin + Send),
    ) -> impl Future<Output = io::Result<()>> + Send;

    /// Reads the whole snapshot into the value from the state machine's `begin_receiving_snapshot`. If the
    /// transfer breaks off, `from` fails instead of ending.
    fn receive(
        &self,
        from: &mut (impl AsyncRead + Unpin + Send),
        into: &mut Data,
    ) -> impl Future<Output = io::Result<()>> + Send;

    /// Waits for any write that an unfinished [`receive`](Self::receive) has left running. The adapter calls
    /// this before the next `begin_receiving_snapshot`, which may open the same file. The default does
    /// nothing.
    fn abandon(&self, _partial: &mut Data) -> impl Future<Output = ()> + Send {
        async {}
    }
}

/// The [`SnapshotBytes`] for a `SnapshotData` that acts like a file, as openraft requires by default.
///
/// The state machine sees what it sees with openraft's own transfer: the value from
/// `begin_receiving_snapshot` is written, shut down, and passed to `install_snapshot` without being rewound.
/// The size has no limit; [`InMemory`] has one.
#[derive(Clone, Copy, Default, Debug)]
pub struct InStore;

impl<Data: AsyncRead + AsyncWrite + AsyncSeek + Unpin + Send> SnapshotBytes<Data> for InStore {
    async fn send(&self, data: Data, to: &mut (impl AsyncWrite + Unpin + Send)) -> io::Result<()> {
        send_from_start(data, to).await
    }

    async fn receive(&self, from: &mut (impl AsyncRead + Unpin + Send), into: &mut Data) -> io::Result<()> {
        copy_snapshot(from, into).await?;
        into.shutdown().await
    }

    async fn abandon(&self, partial: &mut Data) {
        let _ = partial.flush().await; // Nobody reads these bytes.
    }
}

impl SnapshotBytes<Cursor<Vec<u8>>> for InMemory {
    async fn send(&self, data: Cursor<Vec<u8>>, to: &mut (impl AsyncWrite + Unpin + Send)) -> io::Result<()> {
        Whole::send(self, data, to).await
    }

    async fn receive(
        &self,
        from: &mut (impl AsyncRead + Unpin + Send),
        into: &mut Cursor<Vec<u8>>,
    ) -> io::Result<()> {
        *into = Whole::receive(self, from).await?;
        Ok(())
    }
}
