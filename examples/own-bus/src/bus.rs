//! The server's message bus: all of its code that concerns links.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use compio::net::TcpStream;
use replink_compio::transport::memory::{OwnBuffer, OwnMemory};
use replink_compio::transport::{Config, OwnedFrame, ReplicaId, incarnation};
use replink_compio::{AsyncLink, DetachedLink, LinkEndpoint};

use crate::Failure;
use crate::message::Message;

impl OwnBuffer for Message {
    fn truncate(&mut self, len: usize) {
        self.shorten(len);
    }
}

/// Each thread of the server has a clone.
#[derive(Clone)]
pub(crate) struct Bus {
    endpoint: LinkEndpoint,
    memory: Arc<OwnMemory<Message>>,
}

impl Bus {
    pub(crate) fn new(config: &Config, replica: ReplicaId) -> Result<Self, Failure> {
        let memory = Arc::new(OwnMemory::new(Message::zeroed));
        let endpoint = LinkEndpoint::new(config, replica, incarnation()?)?.with_memory(memory.clone());
        Ok(Self { endpoint, memory })
    }

    /// Authenticates an accepted socket. The link can then go to any thread. A probe yields none.
    pub(crate) async fn accept(&self, socket: TcpStream) -> Result<Option<DetachedLink>, Failure> {
        let Some(link) = self.endpoint.accept(socket).await? else { return Ok(None) };
        Ok(Some(link.detach().await.map_err(io::Error::from)?))
    }

    pub(crate) async fn dial(&self, peer: ReplicaId, address: SocketAddr) -> Result<AsyncLink, Failure> {
        Ok(self.endpoint.dial(peer, [address]).await?)
    }

    /// Returns the next message, or `None` once the peer has closed the link gracefully.
    pub(crate) async fn receive(&self, link: &mut AsyncLink) -> Result<Option<Message>, Failure> {
        match link.receive_with(|frame| frame.into_own(&self.memory)).await {
            Ok(message) => Ok(Some(message)),
            Err(end) if end.is_graceful() => Ok(None),
            Err(end) => Err(end.into()),
        }
    }
}

/// Queues a message without copying its body.
pub(crate) async fn send(link: &AsyncLink, message: Message) -> Result<(), Failure> {
    let frame = OwnedFrame::from_buffer(message)?;
    Ok(link.sender().send(&frame.header, frame.body).await?)
}
