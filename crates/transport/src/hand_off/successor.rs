use std::net::TcpListener;
use std::os::unix::net::UnixStream;
use std::time::Instant;
use std::{fmt, mem};

use replink_handshake::{Redemption, TicketRedeemer};

use super::channel::{self, Channel, Descriptors};
use super::link_state::{self, Body, Failure};
use super::message::{self, HEAD_LEN, Kind, NODE_LEN};
use super::{HandOffError, NodeState, RefusalCode, RefusedLink};
use crate::{Endpoint, Inbound, Link, Outbound, fresh};

/// The end that takes the links.
pub struct Successor<'a> {
    channel: Channel<'a>,
    redeemer: TicketRedeemer,
    node: NodeState,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// The predecessor waits for the answer to its node.
    Greeted,
    Going,
    Complete,
    Failed,
}

/// What this process has now.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all of them are links, and none is kept")]
#[non_exhaustive]
pub enum Taken {
    /// A listener; the predecessor stops accepting on it.
    Listener(TcpListener),
    /// A link that is up, and its proof: nothing is lost on it, in either direction. Ask the inbound for
    /// frames before anything is read, and flush the outbound. The socket has the options that it had,
    /// timeouts and blocking mode among them.
    Link {
        /// The connection.
        link: Link,
        /// Who is at the other end, and what has come from there.
        inbound: Inbound,
        /// What waits to be sent, and the limits of this process's configuration for more.
        outbound: Outbound,
    },
    /// A link or listener that this process did not take. The predecessor was told so, and closes a link;
    /// the others still come.
    Refused(RefusedLink),
}

impl<'a> Successor<'a> {
    /// Greets the predecessor, and learns what it is known by. The configuration may then be made an
    /// [`Endpoint`] with the incarnation of [`Successor::node`].
    ///
    /// # Errors
    ///
    /// [`HandOffError`]: [`User`](HandOffError::User) if the process at the other end of `stream` is not
    /// of the same effective user.
    pub fn begin(stream: &'a UnixStream, deadline: Instant) -> Result<Self, HandOffError> {
        let channel = Channel::new(stream, deadline)?;
        let redeemer = TicketRedeemer::new(fresh()?.nonce);
        channel.send(&message::greeting(redeemer.nonce()), None)?;
        let mut head = [0; HEAD_LEN];
        channel.receive(&mut head)?;
        let (Kind::Node, _) = message::read_head(head)? else {
            return Err(HandOffError::Format { what: "something before the node" });
        };
        let mut node = [0; NODE_LEN];
        channel.receive(&mut node)?;
        let node = message::read_node(node)?;
        Ok(Self { channel, redeemer, node, state: State::Greeted })
    }

    /// What the predecessor is known by.
    pub fn node(&self) -> NodeState {
        self.node
    }

    /// What comes next; `None` when the predecessor has said that this was all. `endpoint` is this
    /// process's own configuration, with the incarnation of [`Successor::node`]. Its keys prove the
    /// tickets, its limits bound what a link may bring along.
    ///
    /// # Errors
    ///
    /// [`HandOffError`]. It ends the transfer; what was taken before stays. The first call fails with
    /// [`Another`](HandOffError::Another) where the predecessor is another replica, which then goes on as before.
    pub fn next(&mut self, endpoint: &Endpoint) -> Result<Option<Taken>, HandOffError> {
        match mem::replace(&mut self.state, State::Failed) {
            State::Greeted => self.take_node(endpoint)?,
            State::Going => {}
            State::Complete => {
                self.state = State::Complete;
                return Ok(None);
            }
            State::Failed => return Err(HandOffError::Over),
        }
        let taken = self.take(endpoint)?;
        self.state = if taken.is_some() { State::Going } else { State::Complete };
        Ok(taken)
    }

    /// Before anything is given: a predecessor that is refused here keeps all that it has.
    fn take_node(&self, endpoint: &Endpoint) -> Result<(), HandOffError> {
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
            Kind::End => Err(HandOffError::Format { what: "a descriptor at the end" }),
            Kind::Node => Err(HandOffError::Format { what: "the node twice" }),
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
                // The predecessor may not have learned that it is ours: then it shuts it down as well.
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
    // The name comes from the socket that is here, not from what was said about it.
    let name = channel::name(&link).map_err(super::DescriptorError::Io)?;
    let (inbound, outbound) = link_state::unpack(body, &name, redemption, endpoint)?;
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
