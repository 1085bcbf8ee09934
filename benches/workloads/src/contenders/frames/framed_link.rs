//! `replink-tokio`'s `FramedLink`, with default settings.

use std::cell::RefCell;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use replink_tokio::{FramedLink, StreamEndpoint, accept, initiate};
use replink_transport::handshake::DialTarget;
use replink_transport::memory::OwnMemory;

use super::sockets::{Socket, TokioSocket};
use super::traffic::{Connection, Receiver, Sender, Transport};
use super::{Frame, header};
use crate::contenders::replicas::Replica;

pub(super) struct FramedLinks(StreamEndpoint);

impl Transport for FramedLinks {
    type Socket = TokioSocket;
    type Sender = SharedLink;
    type Receiver = SharedLink;

    fn of_each(replicas: &[Replica]) -> Result<Vec<Self>> {
        replicas.iter().map(|replica| replica.endpoint().map(Self)).collect()
    }

    async fn accept(&self, socket: TokioSocket) -> Result<Connection<Self>> {
        Ok(SharedLink::split(Box::pin(accept(&self.0, socket)).await?))
    }

    async fn dial(&self, peer: DialTarget, address: SocketAddr) -> Result<Connection<Self>> {
        let socket = TokioSocket::connect_to(address).await?;
        Ok(SharedLink::split(Box::pin(initiate(&self.0, socket, peer)).await?))
    }
}

/// A link that both directions borrow only while they poll it. Its futures are cancel safe, so each poll
/// makes a new one.
#[derive(Clone)]
pub(super) struct SharedLink {
    link: Rc<RefCell<FramedLink<TokioSocket>>>,
    memory: Arc<OwnMemory<Vec<u8>>>,
}

impl SharedLink {
    fn split(link: FramedLink<TokioSocket>) -> (Self, Self) {
        let memory = Arc::new(OwnMemory::new(|len| vec![0; len]));
        let shared = Self { link: Rc::new(RefCell::new(link.with_memory(memory.clone()))), memory };
        (shared.clone(), shared)
    }
}

impl Sender for SharedLink {
    #[inline]
    async fn send(&mut self, sequence: u64, body: &Bytes) -> Result<()> {
        poll_fn(|context| pin!(self.link.borrow_mut().ready()).poll(context)).await?;
        let mut link = self.link.borrow_mut();
        let header = header(link.cluster(), sequence, body.len());
        Ok(link.queue(&header, body.clone())?)
    }

    async fn flush(&mut self) -> Result<()> {
        Ok(poll_fn(|context| pin!(self.link.borrow_mut().flush()).poll(context)).await?)
    }
}

impl Receiver for SharedLink {
    #[inline]
    async fn receive(&mut self) -> Result<Frame> {
        let receiving = poll_fn(|context| {
            let mut link = self.link.borrow_mut();
            pin!(link.receive()).poll(context).map_ok(|frame| Frame::take(frame, &self.memory))
        });
        Ok(receiving.await?)
    }
}
