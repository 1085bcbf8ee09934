//! [`SnapshotBytes`]: the conversion between a state machine's snapshots and bytes.

use std::io::{self, Cursor};
use std::path::PathBuf;

use tokio::fs::File;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeek, AsyncSeekExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::task::spawn_blocking;

/// The size of one file operation. Each one switches to another thread.
const FILE_BUFFER_SIZE: usize = 256 * 1024;

/// Turns a snapshot into bytes at the leader, and back at the follower.
///
/// Either future is dropped if the transfer is cancelled or replaced by a newer one. After an error, openraft
/// backs off and sends the snapshot again.
pub trait SnapshotBytes: Send + Sync + 'static {
    /// The state machine's `SnapshotData`.
    type Data: Send + 'static;

    /// Writes the whole snapshot. Do not shut `to` down: the adapter ends the transfer if this succeeds.
    fn send(
        &self,
        data: Self::Data,
        to: &mut (impl AsyncWrite + Unpin + Send),
    ) -> impl Future<Output = io::Result<()>> + Send;

    /// Reads the whole snapshot. If the transfer breaks off, `from` fails instead of ending.
    fn receive(
        &self,
        from: &mut (impl AsyncRead + Unpin + Send),
    ) -> impl Future<Output = io::Result<Self::Data>> + Send;
}

/// The [`SnapshotBytes`] for `SnapshotData = Cursor<Vec<u8>>`. By default it receives at most 1 GiB.
#[derive(Clone, Copy, Debug)]
pub struct InMemory {
    size_max: u64,
}

impl InMemory {
    /// Refuses a snapshot of more than `size_max` bytes.
    pub fn new(size_max: u64) -> Self {
        Self { size_max }
    }
}

impl Default for InMemory {
    fn default() -> Self {
        Self::new(1 << 30)
    }
}

impl SnapshotBytes for InMemory {
    type Data = Cursor<Vec<u8>>;

    async fn send(&self, data: Self::Data, to: &mut (impl AsyncWrite + Unpin + Send)) -> io::Result<()> {
        to.write_all(data.get_ref()).await
    }

    async fn receive(&self, from: &mut (impl AsyncRead + Unpin + Send)) -> io::Result<Self::Data> {
        let (mut bytes, size_max) = (Vec::new(), self.size_max);
        if from.take(size_max.saturating_add(1)).read_to_end(&mut bytes).await? as u64 > size_max {
            let message = format!("it exceeds {size_max} bytes; raise the limit with InMemory::new");
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
        }
        Ok(Cursor::new(bytes))
    }
}

/// The [`SnapshotBytes`] for `SnapshotData = tokio::fs::File`.
///
/// It sends a file from its start. It receives into a file without a name, so neither a broken transfer nor a
/// crash leaves anything behind. The state machine gets that file rewound, and must copy what it wants to
/// keep.
#[derive(Clone, Debug)]
pub struct InFile {
    directory: PathBuf,
}

impl InFile {
    /// Receives snapshots in `directory`, which must exist.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self { directory: directory.into() }
    }
}

impl SnapshotBytes for InFile {
    type Data = File;

    async fn send(&self, data: File, to: &mut (impl AsyncWrite + Unpin + Send)) -> io::Result<()> {
        send_from_start(data, to).await
    }

    async fn receive(&self, from: &mut (impl AsyncRead + Unpin + Send)) -> io::Result<File> {
        let directory = self.directory.clone();
        let mut file = File::from_std(spawn_blocking(|| tempfile::tempfile_in(directory)).await??);
        copy_snapshot(from, &mut file).await?;
        file.rewind().await?;
        Ok(file)
    }
}

/// Copies all of `data`, wherever its position is.
pub async fn send_from_start(
    mut data: impl AsyncRead + AsyncSeek + Unpin,
    to: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    data.rewind().await?;
    copy_snapshot(data, to).await
}

/// Copies in pieces that suit a file, and flushes `to`.
pub async fn copy_snapshot(
    from: impl AsyncRead + Unpin,
    to: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    tokio::io::copy_buf(&mut BufReader::with_capacity(FILE_BUFFER_SIZE, from), to).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn memory_accepts_its_limit_and_no_more() {
        let received = InMemory::new(3).receive(&mut &b"abc"[..]).await.unwrap();
        assert_eq!(received.into_inner(), b"abc");
        let error = InMemory::new(3).receive(&mut &b"abcd"[..]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
    }

    #[tokio::test]
    async fn a_file_arrives_rewound_is_sent_whole_and_has_no_name() {
        let directory = tempfile::tempdir().unwrap();
        let (files, bytes) = (InFile::new(directory.path()), b"snapshot".repeat(100_000));
        let mut file = files.receive(&mut &*bytes).await.unwrap();
        assert_eq!(file.read_u8().await.unwrap(), b's');
        let mut sent = Vec::new();
        files.send(file, &mut sent).await.unwrap();
        assert!(sent == bytes);
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    }
}
