//! Unencrypted blocking TCP with large batches. It shows what the kernel alone costs.

use std::io::{IoSlice, Read, Write};
use std::iter;
use std::net::{TcpListener, TcpStream};
use std::ops::Range;
use std::os::fd::AsFd;

use anyhow::{Result, ensure};
use bytes::{Buf, BufMut, Bytes};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::payload;
use crate::meter::METER;
use crate::quorum::Quorum;
use crate::testbed::{End, Testbed};

/// A 4-byte length and an 8-byte sequence number.
const HEADER_SIZE: usize = 12;

/// Payloads up to this size are copied after their header. Larger ones are written from where they are.
const COPY_MAX: usize = 1024;

const BATCH_SIZE: usize = 256 << 10;

pub(super) fn stream(testbed: &Testbed, size: usize) -> Result<()> {
    let (sender, receiver) = connect(testbed)?;
    testbed.spawn(End::Receiver, move || {
        let mut reader = Reader::new(receiver, size);
        loop {
            reader.read(|sequence, len| METER.receive(sequence, len, size))?;
        }
    });
    testbed.spawn(End::Sender, move || {
        let mut writer = Writer::new(sender, size);
        // Payloads that are not copied need no space in the cache, so a larger batch is faster.
        let batch_size = if size <= COPY_MAX { BATCH_SIZE } else { 2 * BATCH_SIZE };
        loop {
            writer.write(batch_size.div_ceil(HEADER_SIZE + size))?;
        }
    });
    Ok(())
}

pub(super) fn quorum(testbed: &Testbed, size: usize, in_flight: usize) -> Result<()> {
    let start_follower = || -> Result<_> {
        let (leader, follower) = connect(testbed)?;
        testbed.spawn(End::Receiver, move || {
            let (mut writer, mut reader) =
                (Writer::new(follower.try_clone()?, 0), Reader::new(follower, size));
            loop {
                writer.write(reader.read(|_, _| Ok(()))?)?;
            }
        });
        Ok((Writer::new(leader.try_clone()?, size), Reader::new(leader, 0)))
    };
    let mut followers = [start_follower()?, start_follower()?];
    testbed.spawn(End::Sender, move || {
        let mut quorum = Quorum::new(in_flight);
        loop {
            let count = iter::from_fn(|| quorum.propose()).count();
            for (writer, _) in &mut followers {
                writer.write(count)?;
            }
            let mut fds = followers.each_ref().map(|(_, r)| PollFd::new(r.stream.as_fd(), PollFlags::POLLIN));
            poll(&mut fds, PollTimeout::NONE)?;
            let readable = fds.map(|fd| fd.any() == Some(true));
            for (index, (_, reader)) in followers.iter_mut().enumerate().filter(|(index, _)| readable[*index])
            {
                reader.read(|sequence, _| quorum.acknowledge(index, sequence))?;
            }
        }
    });
    Ok(())
}

fn connect(testbed: &Testbed) -> Result<(TcpStream, TcpStream)> {
    let listener = testbed.bind(End::Receiver, TcpListener::bind)?;
    let sender = TcpStream::connect(listener.local_addr()?)?;
    let (receiver, _) = listener.accept()?;
    sender.set_nodelay(true)?;
    receiver.set_nodelay(true)?;
    Ok((sender, receiver))
}

/// Writes messages of one size, with consecutive sequence numbers.
struct Writer {
    stream: TcpStream,
    body: Bytes,
    sequence: u64,
    buffer: Vec<u8>,
}

impl Writer {
    fn new(stream: TcpStream, size: usize) -> Self {
        Self { stream, body: payload(size), sequence: 0, buffer: Vec::new() }
    }

    fn write(&mut self, count: usize) -> Result<()> {
        let (len, copy) = (u32::try_from(self.body.len())?, self.body.len() <= COPY_MAX);
        self.buffer.clear();
        for _ in 0..count {
            self.buffer.put_u32(len);
            self.buffer.put_u64(self.sequence);
            if copy {
                self.buffer.put_slice(&self.body);
            }
            self.sequence += 1;
        }
        if copy {
            return Ok(self.stream.write_all(&self.buffer)?);
        }
        let parts = self.buffer.chunks(HEADER_SIZE).flat_map(|header| [header, &self.body]);
        let mut slices: Vec<_> = parts.map(IoSlice::new).collect();
        let mut unwritten = &mut slices[..];
        while !unwritten.is_empty() {
            let written = self.stream.write_vectored(unwritten)?;
            IoSlice::advance_slices(&mut unwritten, written);
        }
        Ok(())
    }
}

/// Reads messages of one size. The buffer holds a whole number of them, so no message has to be moved.
struct Reader {
    stream: TcpStream,
    message_size: usize,
    buffer: Vec<u8>,
    /// The part of `buffer` that has been received, but not yet delivered.
    pending: Range<usize>,
}

impl Reader {
    fn new(stream: TcpStream, size: usize) -> Self {
        let message_size = HEADER_SIZE + size;
        Self {
            stream,
            message_size,
            buffer: vec![0; BATCH_SIZE.next_multiple_of(message_size)],
            pending: 0..0,
        }
    }

    /// Reads once, and passes each complete message's sequence number and length to `deliver`. Returns the
    /// number of messages.
    fn read(&mut self, mut deliver: impl FnMut(u64, usize) -> Result<()>) -> Result<usize> {
        let received = self.stream.read(&mut self.buffer[self.pending.end..])?;
        ensure!(received > 0, "the peer closed the connection");
        self.pending.end += received;
        let messages = self.buffer[self.pending.clone()].chunks_exact(self.message_size);
        let count = messages.len();
        for mut message in messages {
            let len = message.get_u32() as usize;
            deliver(message.get_u64(), len)?;
        }
        self.pending.start += count * self.message_size;
        if self.pending.is_empty() {
            self.pending = 0..0;
        }
        Ok(count)
    }
}
