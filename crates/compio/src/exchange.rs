//! Performs the I/O of a sans-I/O handshake.

use std::io;
use std::time::Instant;

use compio::BufResult;
use compio::time::timeout_at;
use replink_transport::Bytes;
use replink_transport::exchange::{Exchange, Want};
use replink_transport::memory::ReceiveMemory;

use crate::Duplex;
use crate::sys::{Batch, Room};

/// The most bytes in one read. A handshake frame needs 256; the rest speeds up discarding a rejected peer's
/// input.
const READ_MAX: usize = 512;

/// Performs the I/O that `exchange` asks for, until it finishes or needs a connection or an answer.
pub(crate) async fn drive(exchange: &mut impl Exchange<Link = Duplex>) {
    loop {
        let until = exchange.until();
        let outcome = match exchange.want() {
            Want::Connect { .. } | Want::Answer | Want::Done => return,
            Want::EndSending { link } => {
                let _ = timeout_at(until, link.shutdown()).await; // A failure shows up in the next read.
                exchange.sending_ended();
                continue;
            }
            Want::Write { link, bytes } => {
                let writing = link.write(Batch(Bytes::copy_from_slice(bytes).into()));
                let written = timeout_at(until, writing).await;
                written
                    .map(|BufResult(result, _)| result.map(|count| exchange.written(count, Instant::now())))
            }
            Want::Read { link, at_most } | Want::Discard { link, at_most } => {
                let reading = link.read(Room::new(ReceiveMemory::with_len(at_most.min(READ_MAX))));
                timeout_at(until, reading).await.map(|BufResult(result, room)| {
                    result.map(|count| exchange.received(room.received(count), Instant::now()))
                })
            }
        };
        match outcome {
            Ok(Ok(())) => {}
            Ok(Err(error)) if error.kind() != io::ErrorKind::Interrupted => {
                exchange.failed(error, Instant::now());
            }
            // After an interruption this retries, unless the deadline has passed.
            Ok(Err(_)) | Err(_) => exchange.timed_out(Instant::now()),
        }
    }
}
