//! Frames on a byte stream, as a careful user of TLS or plain TCP would write them.
//!
//! Small frames share large reads and writes. A large body is written from the caller's buffer, and read into the frame's.

use std::mem;

use anyhow::{Result, ensure};
use bytes::{Bytes, BytesMut};
use replink_transport::frame::{ClusterId, GenericHeader, HEADER_SIZE};
use replink_transport::handshake::cluster_id;

use super::traffic::{Receiver, Sender};
use super::{Frame, LARGE_BODY_MIN, header};
use crate::contenders::connections::TUNED_BUFFER_SIZE;

/// A byte stream. Each direction uses a clone.
pub(super) trait ByteStream: Clone + 'static {
    /// Reads into `buffer[offset..]`. Returns the number of bytes, and the buffer.
    async fn read_at(&mut self, buffer: Vec<u8>, offset: usize) -> Result<(usize, Vec<u8>)>;

    /// Writes all `segments` to the socket, and returns them.
    async fn write_segments(&mut self, segments: Vec<Bytes>) -> Result<Vec<Bytes>>;
}

pub(super) fn split<S: ByteStream>(stream: S) -> (FrameWriter<S>, FrameReader<S>) {
    let writer = FrameWriter {
        stream: stream.clone(),
        cluster: cluster_id("workloads"),
        segments: Vec::new(),
        staging: BytesMut::new(),
        queued: 0,
    };
    (
        writer,
        FrameReader { stream, buffer: vec![0; TUNED_BUFFER_SIZE], start: 0, end: 0, expects_large: false },
    )
}

pub(super) struct FrameWriter<S> {
    stream: S,
    cluster: ClusterId,
    segments: Vec<Bytes>,
    /// The headers and small bodies that follow `segments`.
    staging: BytesMut,
    /// The bytes in `segments` and `staging`.
    queued: usize,
}

impl<S: ByteStream> Sender for FrameWriter<S> {
    #[inline]
    async fn send(&mut self, sequence: u64, body: &Bytes) -> Result<()> {
        self.staging.extend_from_slice(header(self.cluster, sequence, body.len()).bytes());
        if body.len() < LARGE_BODY_MIN {
            self.staging.extend_from_slice(body);
        } else {
            self.segments.extend([self.staging.split().freeze(), body.clone()]);
        }
        self.queued += HEADER_SIZE + body.len();
        if self.queued < TUNED_BUFFER_SIZE { Ok(()) } else { self.flush().await }
    }

    async fn flush(&mut self) -> Result<()> {
        if mem::take(&mut self.queued) == 0 {
            return Ok(());
        }
        let staged = self.staging.len();
        if staged > 0 {
            self.segments.push(self.staging.split().freeze());
        }
        self.segments = self.stream.write_segments(mem::take(&mut self.segments)).await?;
        self.segments.clear();
        // No segment refers to the allocation any longer, so this reuses it.
        self.staging.reserve(staged);
        Ok(())
    }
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

impl<S: ByteStream> FrameReader<S> {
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

impl<S: ByteStream> Receiver for FrameReader<S> {
    #[inline]
    async fn receive(&mut self) -> Result<Frame> {
        if self.end - self.start < HEADER_SIZE {
            self.fill(HEADER_SIZE).await?;
        }
        let header = self.buffer[self.start..].first_chunk().expect("the buffer holds a header");
        let size = GenericHeader::view(header).size.get() as usize;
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
