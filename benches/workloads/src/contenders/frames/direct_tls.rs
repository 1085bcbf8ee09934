//! rustls without an async wrapper, on either runtime.
//!
//! Its records go from its own queue to the socket with a [direct write](DirectWrite). A received frame is
//! copied straight out of its plaintext. That saves a copy in each direction, and on compio an operation for
//! each write.

use std::cell::RefCell;
use std::io::{self, BufRead, IoSlice, Write};
use std::marker::PhantomData;
use std::mem;
use std::net::SocketAddr;
use std::ops::Range;
use std::rc::Rc;

use anyhow::{Result, ensure};
use replink_transport::frame::HEADER_SIZE;
use replink_transport::handshake::DialTarget;
use rustls::{ClientConnection, ServerConnection};

use super::framing::{FrameWriter, Sink, frame_size};
use super::sockets::{DirectWrite, Socket, Source};
use super::traffic::{Connection, Receiver, Transport};
use super::{Frame, TlsConfigs};
use crate::contenders::connections::{SERVER_NAME, TUNED_BUFFER_SIZE, TUNED_WRITE_LIMIT};
use crate::contenders::replicas::Replica;

/// Both directions borrow the session, but never across a wait.
type Session = Rc<RefCell<rustls::Connection>>;

pub(super) struct DirectTls<S> {
    configs: TlsConfigs,
    socket: PhantomData<fn() -> S>,
}

impl<S: Socket> DirectTls<S> {
    async fn shake_hands(socket: S, mut session: rustls::Connection) -> Result<Connection<Self>> {
        session.set_buffer_limit(Some(TUNED_WRITE_LIMIT));
        let session = Rc::new(RefCell::new(session));
        let (read_half, write_half) = socket.into_halves()?;
        let writer = RecordWriter { socket: write_half, session: Rc::clone(&session) };
        let mut reader = RecordReader {
            socket: read_half,
            session: Rc::clone(&session),
            ciphertext: vec![0; TUNED_BUFFER_SIZE],
            unread: 0..0,
        };
        writer.write_records().await?;
        while session.borrow().is_handshaking() {
            reader.decrypt_more().await?;
            writer.write_records().await?;
        }
        Ok((FrameWriter::new(writer), reader))
    }
}

impl<S: Socket> Transport for DirectTls<S> {
    type Socket = S;
    type Sender = FrameWriter<RecordWriter<S::WriteHalf>>;
    type Receiver = RecordReader<S::ReadHalf>;

    fn of_each(replicas: &[Replica]) -> Result<Vec<Self>> {
        let configs = TlsConfigs::new()?;
        Ok(replicas.iter().map(|_| Self { configs: configs.clone(), socket: PhantomData }).collect())
    }

    async fn accept(&self, socket: S) -> Result<Connection<Self>> {
        let session = ServerConnection::new(self.configs.server.clone())?;
        Box::pin(Self::shake_hands(socket, session.into())).await
    }

    async fn dial(&self, _: DialTarget, address: SocketAddr) -> Result<Connection<Self>> {
        let socket = S::connect_to(address).await?;
        let session = ClientConnection::new(self.configs.client.clone(), SERVER_NAME.try_into()?)?;
        Box::pin(Self::shake_hands(socket, session.into())).await
    }
}

pub(super) struct RecordWriter<W> {
    socket: W,
    session: Session,
}

impl<W: DirectWrite> RecordWriter<W> {
    async fn write_records(&self) -> Result<()> {
        while self.session.borrow().wants_write() {
            let write = || self.session.borrow_mut().write_tls(&mut AsWrite(&self.socket));
            self.socket.when_writable(write).await?;
        }
        Ok(())
    }
}

impl<W: DirectWrite> Sink for RecordWriter<W> {
    async fn write_all(&mut self, mut slices: &mut [IoSlice<'_>]) -> Result<()> {
        while !slices.is_empty() {
            let count = self.session.borrow_mut().writer().write_vectored(slices)?;
            IoSlice::advance_slices(&mut slices, count);
            self.write_records().await?;
        }
        Ok(())
    }
}

/// Gives a socket the trait that rustls writes to.
struct AsWrite<'a, W>(&'a W);

impl<W: DirectWrite> Write for AsWrite<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_now(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.write_now(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) struct RecordReader<R> {
    socket: R,
    session: Session,
    /// rustls asks for only 4 KiB at a time, so the socket is read into this larger buffer.
    ciphertext: Vec<u8>,
    /// The part of `ciphertext` that rustls has not taken yet.
    unread: Range<usize>,
}

impl<R: Source> RecordReader<R> {
    /// Gives rustls some more ciphertext. That need not complete a record.
    async fn decrypt_more(&mut self) -> Result<()> {
        if self.unread.is_empty() {
            let (count, buffer) = self.socket.read_at(mem::take(&mut self.ciphertext), 0).await?;
            ensure!(count > 0, "the peer closed the connection");
            self.ciphertext = buffer;
            self.unread = 0..count;
        }
        let mut session = self.session.borrow_mut();
        self.unread.start += session.read_tls(&mut &self.ciphertext[self.unread.clone()])?;
        session.process_new_packets()?;
        Ok(())
    }

    /// Appends the plaintext that belongs to `frame`. Returns whether the frame is complete.
    #[inline]
    fn extend(&self, frame: &mut Vec<u8>) -> Result<bool> {
        let mut session = self.session.borrow_mut();
        let mut plaintext = session.reader();
        loop {
            let bytes = match plaintext.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                result => result?,
            };
            ensure!(!bytes.is_empty(), "the peer closed the session");
            // A header that spans two records is collected first.
            let size = frame_size(if frame.is_empty() { bytes } else { frame }).unwrap_or(HEADER_SIZE);
            ensure!(size >= HEADER_SIZE, "a frame is shorter than its header");
            if frame.is_empty() {
                *frame = Vec::with_capacity(size);
            }
            let missing = size - frame.len();
            let count = missing.min(bytes.len());
            frame.reserve_exact(missing);
            frame.extend_from_slice(&bytes[..count]);
            plaintext.consume(count);
            if frame_size(frame) == Some(frame.len()) {
                return Ok(true);
            }
        }
    }
}

impl<R: Source> Receiver for RecordReader<R> {
    #[inline]
    async fn receive(&mut self) -> Result<Frame> {
        let mut frame = Vec::new();
        while !self.extend(&mut frame)? {
            self.decrypt_more().await?;
        }
        Ok(Frame(frame))
    }
}
