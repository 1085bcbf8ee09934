//! The receiving side of a hand-off.

use std::net::TcpListener;
use std::os::unix::net::UnixStream;
use std::time::Instant;
use std::{fmt, mem};

use replink_handshake::{Redemption, TicketRedeemer};

use super::channel::{self, Channel, Descriptors};
use super::link_state::{self, Body, Failure};
use super::message::{self, HEAD_LEN, Kind, NODE_LEN};
use super::{HandOffError, NodeState, RefusalCode, RefusedLink};
use crate::os::entropy::fresh;
use crate::os::link::Link;
use crate::proto::codec::{Inbound, Outbound};
use crate::proto::endpoint::Endpoint;

/// The side of a hand-off that receives links, in the new process.
pub struct Successor<'a> {
    channel: Channel<'a>,
    redeemer: TicketRedeemer,
    node: NodeState,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// The node message has arrived, and the predecessor is waiting for the answer.
    Greeted,
    Receiving,
    Complete,
    Failed,
}

/// One item received from the predecessor.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "most values are links, and they are short-lived")]
#[non_exhaustive]
pub enum Taken {
    /// A listener. The predecessor stops accepting on it.
    Listener(TcpListener),
    /// An established, verified link. No data is lost in either direction.
    ///
    /// Take the buffered frames from `inbound` before reading from the socket, and flush `outbound`. The
    /// socket keeps its options, including timeouts and blocking mode.
    Link {
        /// The connection.
        link: Link,
        /// The receiving codec, with the peer's identity and the unread input.
        inbound: Inbound,
        /// The sending codec, with the unsent output and this process's queue limits.
        outbound: Outbound,
    },
    /// A link or listener that this process refused. The predecessor was notified and closes a refused link.
    /// The transfer continues.
    Refused(RefusedLink),
}

impl<'a> Successor<'a> {
    /// Greets the predecessor and receives its identity. Next, build an [`Endpoint`] with the incarnation
    /// from [`Successor::node`].
    ///
    /// # Errors
    ///
    /// Returns a [`HandOffError`], in particular [`User`](HandOffError::User) if the other process runs as a
    /// different effective user.
    pub fn begin(stream: &'a UnixStream, deadline: Instant) -> Result<Self, HandOffError> {
        let channel = Channel::new(stream, deadline)?;
        let redeemer = TicketRedeemer::new(fresh()?.nonce);
        channel.send(&message::greeting(redeemer.nonce()), None)?;
        let mut head = [0; HEAD_LEN];
        channel.receive(&mut head)?;
        let (Kind::Node, _) = message::read_head(head)? else {
            return Err(HandOffError::Format { what: "the first message is not the node message" });
        };
        let mut node = [0; NODE_LEN];
        channel.receive(&mut node)?;
        let node = message::read_node(node)?;
        Ok(Self { channel, redeemer, node, state: State::Greeted })
    }

    /// Returns the predecessor's identity.
    pub fn node(&self) -> NodeState {
        self.node
    }

    /// Receives the next item, or returns `None` when the transfer is complete.
    ///
    /// `endpoint` is this process's configuration, with the incarnation from [`Successor::node`]. Its keys
    /// verify the tickets, and its limits bound the data that a link may carry over.
    ///
    /// # Errors
    ///
    /// Any [`HandOffError`] ends the transfer. Items received earlier remain valid. The first call returns
    /// [`Another`](HandOffError::Another) if the predecessor is a different replica, which then keeps
    /// running.
    pub fn next(&mut self, endpoint: &Endpoint) -> Result<Option<Taken>, HandOffError> {
        match mem::replace(&mut self.state, State::Failed) {
            State::Greeted => self.answer_node(endpoint)?,
            State::Receiving => {}
            State::Complete => {
                self.state = State::Complete;
                return Ok(None);
            }
            State::Failed => return Err(HandOffError::Over),
        }
        let taken = self.take(endpoint)?;
        self.state = if taken.is_some() { State::Receiving } else { State::Complete };
        Ok(taken)
    }

    /// Answers the node message. This precedes all links, so a predecessor that is refused here loses
    /// nothing.
    fn answer_node(&self, endpoint: &Endpoint) -> Result<(), HandOffError> {
        let (NodeState { cluster, replica, .. }, local) = (self.node, endpoint.local());
        if (cluster, replica) == (local.cluster, local.replica) {
            return self.channel.send(&message::answer(None), None);
        }
        self.channel.send(&message::answer(Some(RefusalCode::NODE)), None)?;
        Err(HandOffError::Another { cluster, replica })
    }

    fn take(&mut self, endpoint: &Endpoint) -> Result<Option<Taken>, HandOffError> {
        let mut head = [0; HEAD_LEN];
        let descriptors = self.channel.receive_with(&mut head)?;
        let (kind, len) = message::read_head(head)?;
        match kind {
            Kind::Link => self.take_link(descriptors, len, endpoint).map(Some),
            Kind::Listener => self.take_listener(descriptors).map(Some),
            Kind::End if descriptors.is_empty() => {
                self.channel.send(&message::answer(None), None)?;
                Ok(None)
            }
            Kind::End => Err(HandOffError::Format { what: "the end message carries a descriptor" }),
            Kind::Node => Err(HandOffError::Format { what: "a second node message" }),
        }
    }

    fn take_listener(&self, descriptors: Descriptors) -> Result<Taken, HandOffError> {
        match descriptors.single().and_then(channel::listener) {
            Ok(listener) => {
                self.channel.send(&message::answer(None), None)?;
                Ok(Taken::Listener(listener))
            }
            Err(error) => self.refuse(error.into()),
        }
    }

    fn refuse(&self, refused: RefusedLink) -> Result<Taken, HandOffError> {
        self.channel.send(&message::answer(Some(refused.refusal())), None)?;
        Ok(Taken::Refused(refused))
    }

    fn take_link(
        &mut self,
        descriptors: Descriptors,
        len: u64,
        endpoint: &Endpoint,
    ) -> Result<Taken, HandOffError> {
        let redemption = self.redeemer.advance();
        let mut body = Body::new(&self.channel, len);
        match read_link(descriptors, &mut body, redemption, endpoint) {
            Ok((link, inbound, outbound)) => {
                let taken = self.channel.send(&message::answer(None), None);
                // If the answer was not sent, the predecessor shuts the link down too, so neither side keeps
                // it.
                taken.inspect_err(|_| link.shutdown())?;
                Ok(Taken::Link { link, inbound, outbound })
            }
            Err(Failure::Transfer(error)) => Err(error),
            Err(Failure::Link(refused)) => {
                body.skip()?;
                self.refuse(refused)
            }
        }
    }
}

fn read_link(
    descriptors: Descriptors,
    body: &mut Body<&Channel<'_>>,
    redemption: Redemption,
    endpoint: &Endpoint,
) -> Result<(Link, Inbound, Outbound), Failure> {
    let link = channel::link(descriptors.single()?)?;
    // Compute the ID from the received descriptor. Never trust an ID that the other process supplies.
    let socket_id = channel::socket_id(&link).map_err(super::DescriptorError::Io)?;
    let (inbound, outbound) = link_state::unpack(body, &socket_id, redemption, endpoint)?;
    Ok((link, inbound, outbound))
}

impl fmt::Debug for Successor<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Successor")
            .field("node", &self.node)
            .field("state", &self.state)
            .finish_non_exhaustive()
    }
}
