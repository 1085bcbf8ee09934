//! Frames on a byte stream, as a careful user of TLS or plain TCP would write them.
//!
//! Small frames share large reads and writes. A large body is written from the caller's buffer, and read into
//! the frame's.

use std::io::IoSlice;
use std::mem;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use replink_transport::frame::{ClusterId, GenericHeader, HEADER_SIZE};
use replink_transport::handshake::cluster_id;

use super::sockets::Source;
use super::traffic::{Receiver, Sender};
use super::{Frame, LARGE_BODY_MIN, header};
use crate::contenders::connections::TUNED_BUFFER_SIZE;

/// The sending direction of a byte stream.
pub(super) trait Sink: 'static {
    /// Returns when the socket has accepted all `slices`.
    async fn write_all(&mut self, slices: &mut [IoSlice<'_>]) -> Result<()>;
}

/// Returns the size of the frame that begins with `bytes`, if they hold its header.
#[inline]
pub(super) fn frame_size(bytes: &[u8]) -> Option<usize> {
    bytes.first_chunk().map(|header| GenericHeader::view(header).size.get() as usize)
}

pub(super) struct FrameWriter<S> {
    stream: S,
    cluster: ClusterId,
    /// The headers and the small bodies.
    staging: Vec<u8>,
    large_bodies: Vec<LargeBody>,
    /// The bytes in `staging` and `large_bodies`.
    queued: usize,
}

struct LargeBody {
    /// Where the body's header ends in `staging`.
    offset: usize,
    bytes: Bytes,
}

impl<S> FrameWriter<S> {
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream,
            cluster: cluster_id("workloads"),
            staging: Vec::new(),
            large_bodies: Vec::new(),
            queued: 0,
        }
    }
}

impl<S: Sink> Sender for FrameWriter<S> {
    #[inline]
    async fn send(&mut self, sequence: u64, body: &Bytes) -> Result<()> {
        self.staging.extend_from_slice(header(self.cluster, sequence, body.len()).bytes());
        if body.len() < LARGE_BODY_MIN {
            self.staging.extend_from_slice(body);
        } else {
            self.large_bodies.push(LargeBody { offset: self.staging.len(), bytes: body.clone() });
        }
        self.queued += HEADER_SIZE + body.len();
        if self.queued < TUNED_BUFFER_SIZE { Ok(()) } else { self.flush().await }
    }

    async fn flush(&mut self) -> Result<()> {
        if mem::take(&mut self.queued) == 0 {
            return Ok(());
        }
        if self.large_bodies.is_empty() {
            self.stream.write_all(&mut [IoSlice::new(&self.staging)]).await?;
        } else {
            self.stream.write_all(&mut interleave(&self.staging, &self.large_bodies)).await?;
        }
        self.staging.clear();
        self.large_bodies.clear();
        Ok(())
    }
}

/// Returns the queued bytes in the order of the stream.
fn interleave<'a>(staging: &'a [u8], large_bodies: &'a [LargeBody]) -> Vec<IoSlice<'a>> {
    let mut slices = Vec::with_capacity(2 * large_bodies.len() + 1);
    let mut start = 0;
    for body in large_bodies {
        slices.push(IoSlice::new(&staging[start..body.offset]));
        slices.push(IoSlice::new(&body.bytes));
        start = body.offset;
    }
    if start < staging.len() {
        slices.push(IoSlice::new(&staging[start..]));
    }
    slices
}

pub(super) struct FrameReader<S> {
    stream: S,
    /// `buffer[start..end]` has been read, but not returned.
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    /// Whether the last body was large. The reader then reads little ahead, which it would have to copy.
    expects_large: bool,
}

impl<S> FrameReader<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, buffer: vec![0; TUNED_BUFFER_SIZE], start: 0, end: 0, expects_large: false }
    }
}

impl<S: Source> FrameReader<S> {
    /// Reads until the buffer holds at least `len` bytes.
    async fn fill(&mut self, len: usize) -> Result<()> {
        let limit = if self.expects_large { LARGE_BODY_MIN + HEADER_SIZE } else { self.buffer.len() };
        // The bytes move to `base`, so that the room up to the buffer's end is `limit`.
        let base = self.buffer.len() - limit;
        self.buffer.copy_within(self.start..self.end, base);
        self.end = base + self.end - self.start;
        self.start = base;
        while self.end - self.start < len {
            let (count, buffer) = self.stream.read_at(mem::take(&mut self.buffer), self.end).await?;
            ensure!(count > 0, "the peer closed the connection");
            self.buffer = buffer;
            self.end += count;
        }
        Ok(())
    }

    /// Reads the rest of a frame of `size` bytes directly into a buffer of its own.
    async fn read_large(&mut self, size: usize) -> Result<Frame> {
        let mut frame = vec![0; size];
        let mut filled = self.end - self.start;
        frame[..filled].copy_from_slice(&self.buffer[self.start..self.end]);
        self.start = self.end;
        while filled < size {
            let (count, returned) = self.stream.read_at(frame, filled).await?;
            ensure!(count > 0, "the peer closed the connection");
            frame = returned;
            filled += count;
        }
        Ok(Frame(frame))
    }
}

impl<S: Source> Receiver for FrameReader<S> {
    #[inline]
    async fn receive(&mut self) -> Result<Frame> {
        if self.end - self.start < HEADER_SIZE {
            self.fill(HEADER_SIZE).await?;
        }
        let size = frame_size(&self.buffer[self.start..]).context("the buffer holds no header")?;
        ensure!(size >= HEADER_SIZE, "a frame is shorter than its header");
        self.expects_large = size > HEADER_SIZE + LARGE_BODY_MIN;
        if self.end - self.start < size {
            if self.expects_large {
                return self.read_large(size).await;
            }
            self.fill(size).await?;
        }
        let frame = self.buffer[self.start..][..size].to_vec();
        self.start += size;
        Ok(Frame(frame))
    }
}
