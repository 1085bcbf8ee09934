//! [`File`]: a simulated snapshot file.

use std::io::{self, Cursor, SeekFrom, Write};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// How long a write goes on after its file has been dropped.
const LATE_WRITE_DELAY: Duration = Duration::from_millis(50);

/// Like tokio's file, it finishes its last write in the background unless it is flushed.
#[derive(Default, Debug)]
pub struct File {
    readable: Cursor<Vec<u8>>,
    /// The contents, which all files with this path share.
    path: Arc<Mutex<Vec<u8>>>,
    offset: u64,
    unflushed: Vec<u8>,
    /// Ends when a slow write has finished.
    slow_write: Option<Pin<Box<Sleep>>>,
}

impl File {
    /// A write that ends with this character takes a second to flush.
    pub const SLOW: &str = "~";

    /// Returns a file that has just been written, and is therefore at its end.
    pub fn with(bytes: Vec<u8>) -> Self {
        let mut file = Self::default();
        file.readable.set_position(bytes.len() as u64);
        *file.readable.get_mut() = bytes;
        file
    }

    /// Truncates the file at `path`, and opens it for writing.
    pub(super) fn create(path: &Arc<Mutex<Vec<u8>>>) -> Self {
        path.lock().unwrap().clear();
        let mut file = Self::default();
        file.path = Arc::clone(path);
        file
    }

    /// Returns the job that finishes the last write.
    fn take_write(&mut self) -> impl FnOnce() + use<> {
        let bytes = std::mem::take(&mut self.unflushed);
        let path = Arc::clone(&self.path);
        let offset = self.offset;
        self.offset += bytes.len() as u64;
        move || {
            let mut contents = path.lock().unwrap();
            let mut cursor = Cursor::new(&mut *contents);
            cursor.set_position(offset);
            cursor.write_all(&bytes).unwrap();
        }
    }
}

impl Drop for File {
    fn drop(&mut self) {
        if !self.unflushed.is_empty()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let write = self.take_write();
            runtime.spawn(async {
                sleep(LATE_WRITE_DELAY).await;
                write();
            });
        }
    }
}

impl AsyncWrite for File {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.take_write()();
        self.unflushed = bytes.to_vec();
        self.slow_write =
            bytes.ends_with(Self::SLOW.as_bytes()).then(|| Box::pin(sleep(Duration::from_secs(1))));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(write) = &mut self.slow_write {
            ready!(write.as_mut().poll(context));
        }
        self.take_write()();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(context)
    }
}

impl AsyncRead for File {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.readable).poll_read(context, buffer)
    }
}

impl AsyncSeek for File {
    fn start_seek(mut self: Pin<&mut Self>, position: SeekFrom) -> io::Result<()> {
        Pin::new(&mut self.readable).start_seek(position)
    }

    fn poll_complete(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<u64>> {
        Pin::new(&mut self.readable).poll_complete(context)
    }
}
