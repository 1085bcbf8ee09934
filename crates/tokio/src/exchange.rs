//! Performs the I/O of a sans-I/O exchange on an async stream.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::ready;

use replink_transport::exchange::{Exchange, Want};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, timeout_at};

/// The size of the read buffer. A handshake frame needs 256 bytes; the rest speeds up discarding a rejected
/// peer's input.
const READ_MAX: usize = 512;

/// Returns the runtime's clock, which tests can pause.
pub(crate) fn now() -> std::time::Instant {
    Instant::now().into_std()
}

/// The result of one I/O operation.
enum Progress {
    Written(usize),
    Read(usize),
}

/// Performs the stream I/O that `exchange` requests, until it finishes or needs something else.
pub(crate) async fn drive<E>(exchange: &mut E)
where
    E: Exchange,
    E::Link: AsyncRead + AsyncWrite + Unpin,
{
    let mut buffer = [0; READ_MAX];
    loop {
        let until = Instant::from_std(exchange.until());
        let done = match exchange.want() {
            Want::Connect { .. } | Want::Answer | Want::Done => return,
            Want::EndSending { link } => {
                let ending = poll_fn(|context| Pin::new(&mut *link).poll_shutdown(context));
                let _ = timeout_at(until, ending).await; // A failure shows up in the next read.
                exchange.sending_ended();
                continue;
            }
            Want::Write { link, bytes } => timeout_at(until, write(link, bytes)).await,
            Want::Read { link, at_most } | Want::Discard { link, at_most } => {
                timeout_at(until, read(link, &mut buffer[..at_most.min(READ_MAX)])).await
            }
        };
        match done {
            Ok(Ok(Progress::Written(count))) => exchange.written(count, now()),
            Ok(Ok(Progress::Read(count))) => exchange.received(&buffer[..count], now()),
            // Retry, unless the deadline has passed: `timeout_at` does not fire for a ready future.
            Ok(Err(error)) if error.kind() == io::ErrorKind::Interrupted => exchange.timed_out(now()),
            Ok(Err(error)) => exchange.failed(error, now()),
            Err(_) => exchange.timed_out(now()),
        }
    }
}

/// Writes once and then flushes, in case the stream buffers.
async fn write(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<Progress> {
    let mut written = None;
    poll_fn(|context| {
        let mut stream = Pin::new(&mut *stream);
        let count = match written {
            Some(count) => count,
            None => *written.insert(ready!(stream.as_mut().poll_write(context, bytes))?),
        };
        stream.poll_flush(context).map_ok(|()| Progress::Written(count))
    })
    .await
}

async fn read(stream: &mut (impl AsyncRead + Unpin), buffer: &mut [u8]) -> io::Result<Progress> {
    let mut buffer = ReadBuf::new(buffer);
    poll_fn(|context| Pin::new(&mut *stream).poll_read(context, &mut buffer)).await?;
    Ok(Progress::Read(buffer.filled().len()))
}
