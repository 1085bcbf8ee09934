//! TLS and plain TCP on compio. The sockets have `TCP_NODELAY`.
//!
//! compio's `TlsStream` is futures-rustls on an `AsyncStream` with buffers of 8 KiB. [`Tls`] joins the same two parts
//! itself, because only then can it enlarge those buffers.

use std::cell::RefCell;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use anyhow::{Result, ensure};
use bytes::Bytes;
use compio::BufResult;
use compio::buf::{IntoInner, IoBuf};
use compio::io::compat::AsyncStream;
use compio::io::{AsyncRead, AsyncWriteExt};
use compio::net::TcpStream;
use futures_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use futures_util::io::{AsyncRead as _, AsyncWrite as _};
use replink_transport::frame::ReplicaId;

use super::framing::{ByteStream, FrameReader, FrameWriter, split};
use super::traffic::{Connection, Transport};
use crate::contenders::connections::{Protocol, SERVER_NAME, TUNED_BUFFER_SIZE, raise_write_limit};
use crate::contenders::replicas::Replica;

pub(super) struct Tcp;

impl Transport for Tcp {
    type Sender = FrameWriter<TcpStream>;
    type Receiver = FrameReader<TcpStream>;

    fn of_each(replicas: &[Replica]) -> Result<Vec<Self>> {
        Ok(replicas.iter().map(|_| Self).collect())
    }

    async fn accept(&self, socket: TcpStream) -> Result<Connection<Self>> {
        socket.set_nodelay(true)?;
        Ok(split(socket))
    }

    async fn dial(&self, _: ReplicaId, address: SocketAddr) -> Result<Connection<Self>> {
        self.accept(TcpStream::connect(address).await?).await
    }
}

impl ByteStream for TcpStream {
    async fn read_at(&mut self, buffer: Vec<u8>, offset: usize) -> Result<(usize, Vec<u8>)> {
        let len = buffer.len();
        let BufResult(count, room) = self.read(buffer.slice(offset..len)).await;
        Ok((count?, room.into_inner()))
    }

    async fn write_segments(&mut self, segments: Vec<Bytes>) -> Result<Vec<Bytes>> {
        if let [only] = &segments[..] {
            self.write_all(only.clone()).await.0?;
            return Ok(segments);
        }
        let BufResult(result, segments) = self.write_vectored_all(segments).await;
        result?;
        Ok(segments)
    }
}

#[derive(Clone)]
pub(super) struct Tls {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

impl Transport for Tls {
    type Sender = FrameWriter<Session>;
    type Receiver = FrameReader<Session>;

    fn of_each(replicas: &[Replica]) -> Result<Vec<Self>> {
        let (server, certificate) = Protocol::TunedTls.server_config()?;
        let client = Protocol::TunedTls.client_config(certificate)?;
        let tls = Self { acceptor: Arc::new(server).into(), connector: Arc::new(client).into() };
        Ok(vec![tls; replicas.len()])
    }

    async fn accept(&self, socket: TcpStream) -> Result<Connection<Self>> {
        let stream = self.acceptor.accept_with(buffered(socket)?, |tls| raise_write_limit(tls)).await?;
        Ok(split(Session(Rc::new(RefCell::new(stream.into())))))
    }

    async fn dial(&self, _: ReplicaId, address: SocketAddr) -> Result<Connection<Self>> {
        let socket = buffered(TcpStream::connect(address).await?)?;
        let name = SERVER_NAME.try_into()?;
        let stream = self.connector.connect_with(name, socket, |tls| raise_write_limit(tls)).await?;
        Ok(split(Session(Rc::new(RefCell::new(stream.into())))))
    }
}

type Buffered = Pin<Box<AsyncStream<TcpStream>>>;

fn buffered(socket: TcpStream) -> Result<Buffered> {
    socket.set_nodelay(true)?;
    // `AsyncStream` writes once two thirds of its buffer are full, so this lets a whole batch leave in one write.
    Ok(Box::pin(AsyncStream::with_capacity(2 * TUNED_BUFFER_SIZE, socket)))
}

/// A TLS session, which both directions borrow only while they poll it.
#[derive(Clone)]
pub(super) struct Session(Rc<RefCell<TlsStream<Buffered>>>);

impl ByteStream for Session {
    async fn read_at(&mut self, mut buffer: Vec<u8>, offset: usize) -> Result<(usize, Vec<u8>)> {
        let room = &mut buffer[offset..];
        let count = poll_fn(|context| Pin::new(&mut *self.0.borrow_mut()).poll_read(context, room)).await?;
        Ok((count, buffer))
    }

    async fn write_segments(&mut self, segments: Vec<Bytes>) -> Result<Vec<Bytes>> {
        for segment in &segments {
            let mut rest = &segment[..];
            while !rest.is_empty() {
                let write = poll_fn(|context| Pin::new(&mut *self.0.borrow_mut()).poll_write(context, rest));
                let count = write.await?;
                ensure!(count > 0, "the session accepts no more bytes");
                rest = &rest[count..];
            }
        }
        poll_fn(|context| Pin::new(&mut *self.0.borrow_mut()).poll_flush(context)).await?;
        Ok(segments)
    }
}
