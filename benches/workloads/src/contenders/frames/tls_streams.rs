//! rustls behind the usual async wrapper of each runtime.
//!
//! compio's `TlsStream` is futures-rustls on an `AsyncStream` with buffers of 8 KiB. [`CompioTls`] joins the
//! same two parts itself, because only then can it enlarge those buffers.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::IoSlice;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;

use anyhow::{Result, ensure};
use compio::io::compat::AsyncStream;
use futures_util::io::{AsyncRead, AsyncWrite};
use replink_transport::handshake::DialTarget;
use tokio::io::BufReader;
use tokio_util::compat::{Compat, TokioAsyncReadCompatExt};

use super::TlsConfigs;
use super::framing::{FrameReader, FrameWriter, Sink};
use super::sockets::{CompioSocket, Socket, Source, TokioSocket};
use super::traffic::{Connection, Transport};
use crate::contenders::connections::{SERVER_NAME, TUNED_BUFFER_SIZE, raise_write_limit};
use crate::contenders::replicas::Replica;

type CompioStream = futures_rustls::TlsStream<Pin<Box<AsyncStream<CompioSocket>>>>;
type TokioStream = Compat<tokio_rustls::TlsStream<BufReader<TokioSocket>>>;

#[derive(Clone)]
pub(super) struct CompioTls(TlsConfigs);

impl CompioTls {
    fn buffered(socket: CompioSocket) -> Pin<Box<AsyncStream<CompioSocket>>> {
        // `AsyncStream` writes once two thirds of its buffer are full, so this lets a whole batch leave in
        // one write.
        Box::pin(AsyncStream::with_capacity(2 * TUNED_BUFFER_SIZE, socket))
    }
}

impl Transport for CompioTls {
    type Socket = CompioSocket;
    type Sender = FrameWriter<Session<CompioStream>>;
    type Receiver = FrameReader<Session<CompioStream>>;

    fn of_each(replicas: &[Replica]) -> Result<Vec<Self>> {
        Ok(vec![Self(TlsConfigs::new()?); replicas.len()])
    }

    async fn accept(&self, socket: CompioSocket) -> Result<Connection<Self>> {
        let acceptor = futures_rustls::TlsAcceptor::from(self.0.server.clone());
        let stream = acceptor.accept_with(Self::buffered(socket), |tls| raise_write_limit(tls)).await?;
        Ok(split(stream.into()))
    }

    async fn dial(&self, _: DialTarget, address: SocketAddr) -> Result<Connection<Self>> {
        let connector = futures_rustls::TlsConnector::from(self.0.client.clone());
        let socket = Self::buffered(CompioSocket::connect_to(address).await?);
        let name = SERVER_NAME.try_into()?;
        let stream = connector.connect_with(name, socket, |tls| raise_write_limit(tls)).await?;
        Ok(split(stream.into()))
    }
}

#[derive(Clone)]
pub(super) struct TokioTls(TlsConfigs);

impl Transport for TokioTls {
    type Socket = TokioSocket;
    type Sender = FrameWriter<Session<TokioStream>>;
    type Receiver = FrameReader<Session<TokioStream>>;

    fn of_each(replicas: &[Replica]) -> Result<Vec<Self>> {
        Ok(vec![Self(TlsConfigs::new()?); replicas.len()])
    }

    async fn accept(&self, socket: TokioSocket) -> Result<Connection<Self>> {
        let acceptor = tokio_rustls::TlsAcceptor::from(self.0.server.clone());
        let socket = BufReader::with_capacity(TUNED_BUFFER_SIZE, socket);
        let stream = acceptor.accept_with(socket, |tls| raise_write_limit(tls)).await?;
        Ok(split(tokio_rustls::TlsStream::from(stream).compat()))
    }

    async fn dial(&self, _: DialTarget, address: SocketAddr) -> Result<Connection<Self>> {
        let connector = tokio_rustls::TlsConnector::from(self.0.client.clone());
        let socket = BufReader::with_capacity(TUNED_BUFFER_SIZE, TokioSocket::connect_to(address).await?);
        let name = SERVER_NAME.try_into()?;
        let stream = connector.connect_with(name, socket, |tls| raise_write_limit(tls)).await?;
        Ok(split(tokio_rustls::TlsStream::from(stream).compat()))
    }
}

/// A TLS session, which both directions borrow only while they poll it.
pub(super) struct Session<S>(Rc<RefCell<S>>);

fn split<S>(stream: S) -> (FrameWriter<Session<S>>, FrameReader<Session<S>>) {
    let stream = Rc::new(RefCell::new(stream));
    (FrameWriter::new(Session(Rc::clone(&stream))), FrameReader::new(Session(stream)))
}

impl<S: AsyncRead + Unpin + 'static> Source for Session<S> {
    async fn read_at(&mut self, mut buffer: Vec<u8>, offset: usize) -> Result<(usize, Vec<u8>)> {
        let room = &mut buffer[offset..];
        let count = poll_fn(|context| Pin::new(&mut *self.0.borrow_mut()).poll_read(context, room)).await?;
        Ok((count, buffer))
    }
}

impl<S: AsyncWrite + Unpin + 'static> Sink for Session<S> {
    async fn write_all(&mut self, slices: &mut [IoSlice<'_>]) -> Result<()> {
        for slice in &*slices {
            let mut rest = &slice[..];
            while !rest.is_empty() {
                let write = poll_fn(|context| Pin::new(&mut *self.0.borrow_mut()).poll_write(context, rest));
                let count = write.await?;
                ensure!(count > 0, "the session accepts no more bytes");
                rest = &rest[count..];
            }
        }
        Ok(poll_fn(|context| Pin::new(&mut *self.0.borrow_mut()).poll_flush(context)).await?)
    }
}
