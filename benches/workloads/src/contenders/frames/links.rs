//! `replink-compio`'s links, with default settings.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result};
use bytes::Bytes;
use replink_compio::{AsyncLink, AsyncSender, LinkEndpoint};
use replink_transport::frame::ClusterId;
use replink_transport::handshake::DialTarget;
use replink_transport::incarnation;
use replink_transport::memory::OwnMemory;

use super::sockets::CompioSocket;
use super::traffic::{Connection, Receiver, Sender, Transport};
use super::{Frame, header};
use crate::contenders::replicas::Replica;

pub(super) struct Links {
    endpoint: LinkEndpoint,
    memory: Arc<OwnMemory<Vec<u8>>>,
}

impl Links {
    fn new(replica: &Replica) -> Result<Self> {
        let memory = Arc::new(OwnMemory::new(|len| vec![0; len]));
        let endpoint = LinkEndpoint::new(replica.config(), replica.id(), incarnation()?)?;
        Ok(Self { endpoint: endpoint.with_memory(memory.clone()), memory })
    }

    fn split(&self, link: AsyncLink) -> Connection<Self> {
        let sender = LinkSender { sender: link.sender(), cluster: link.cluster() };
        (sender, LinkReceiver { link, memory: Arc::clone(&self.memory) })
    }
}

impl Transport for Links {
    type Socket = CompioSocket;
    type Sender = LinkSender;
    type Receiver = LinkReceiver;

    fn of_each(replicas: &[Replica]) -> Result<Vec<Self>> {
        replicas.iter().map(Self::new).collect()
    }

    async fn accept(&self, socket: CompioSocket) -> Result<Connection<Self>> {
        Ok(self.split(self.endpoint.accept(socket).await?.context("a probe has connected")?))
    }

    async fn dial(&self, peer: DialTarget, address: SocketAddr) -> Result<Connection<Self>> {
        Ok(self.split(self.endpoint.dial(peer, [address]).await?))
    }
}

pub(super) struct LinkSender {
    sender: AsyncSender,
    cluster: ClusterId,
}

impl Sender for LinkSender {
    #[inline]
    async fn send(&mut self, sequence: u64, body: &Bytes) -> Result<()> {
        Ok(self.sender.send(&header(self.cluster, sequence, body.len()), body.clone()).await?)
    }

    async fn flush(&mut self) -> Result<()> {
        Ok(())
    }
}

pub(super) struct LinkReceiver {
    link: AsyncLink,
    memory: Arc<OwnMemory<Vec<u8>>>,
}

impl Receiver for LinkReceiver {
    #[inline]
    async fn receive(&mut self) -> Result<Frame> {
        Ok(self.link.receive_with(|frame| Frame::take(frame, &self.memory)).await?)
    }
}
