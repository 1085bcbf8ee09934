//! The sending side of a hand-off.

use std::fmt;
use std::mem::DropGuard;
use std::net::TcpListener;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::time::Instant;

use replink_handshake::{TICKET_LEN, TicketIssuer};

use super::channel::{self, Channel};
use super::link_state::{self, STATE_HEAD_LEN};
use super::message::{self, ANSWER_LEN, GREETING_LEN, Kind};
use super::{HandOffError, NodeState};
use crate::os::link::Link;
use crate::proto::codec::{Inbound, Outbound};
use crate::proto::endpoint::Endpoint;

/// The side of a hand-off that sends links, in the old process.
pub struct Predecessor<'a> {
    channel: Channel<'a>,
    endpoint: &'a Endpoint,
    issuer: TicketIssuer,
    over: bool,
}

impl<'a> Predecessor<'a> {
    /// Waits for the successor's greeting, sends this node's identity, and waits for the successor to confirm
    /// that it is the same replica.
    ///
    /// # Errors
    ///
    /// Returns a [`HandOffError`]: [`User`](HandOffError::User) if the other process runs as a different
    /// effective user, or [`Refused`](HandOffError::Refused) if it is a different replica. Nothing has been
    /// handed off, so this process can keep running.
    pub fn begin(
        stream: &'a UnixStream,
        endpoint: &'a Endpoint,
        deadline: Instant,
    ) -> Result<Self, HandOffError> {
        let channel = Channel::new(stream, deadline)?;
        let mut greeting = [0; GREETING_LEN];
        channel.receive(&mut greeting)?;
        let issuer = TicketIssuer::new(message::read_greeting(&greeting)?);
        let mut predecessor = Self { channel, endpoint, issuer, over: false };
        let local = endpoint.local();
        let node = message::node(NodeState {
            cluster: local.cluster,
            replica: local.replica,
            incarnation: local.incarnation,
            release: local.release,
        });
        predecessor.request(Kind::Node, None, &[&node])?;
        Ok(predecessor)
    }

    /// Replaces the endpoint whose keys issue tickets. The configuration may have been reloaded since
    /// `begin`.
    #[cfg(feature = "node")]
    pub(crate) fn set_endpoint(&mut self, endpoint: &'a Endpoint) {
        self.endpoint = endpoint;
    }

    /// Sends a listener. Both processes then hold it until this one drops it, so pending connections are not
    /// lost.
    ///
    /// # Errors
    ///
    /// Returns a [`HandOffError`]. The transfer can continue after [`HandOffError::Refused`].
    pub fn listener(&mut self, listener: &TcpListener) -> Result<(), HandOffError> {
        self.request(Kind::Listener, Some(listener.as_fd()), &[])
    }

    /// Sends a link with the data buffered in its codecs, and waits until the successor has accepted it.
    ///
    /// The codecs must not have lent out any buffer, so complete in-flight operations first. Drop this
    /// process's other handles to the socket without calling [`shutdown`](Link::shutdown), which would end
    /// the successor's link too.
    ///
    /// # Errors
    ///
    /// On any [`HandOffError`] the connection is shut down, so that it never has two owners.
    /// [`Predecessor::is_over`] tells whether other links can still be sent.
    pub fn link(&mut self, link: Link, inbound: Inbound, outbound: Outbound) -> Result<(), HandOffError> {
        // Unless the successor accepts the link, it is shut down.
        let link = DropGuard::new(link, |link| link.shutdown());
        self.send_link(&link, inbound, outbound)?;
        drop(DropGuard::dismiss(link));
        Ok(())
    }

    fn send_link(&mut self, link: &Link, inbound: Inbound, outbound: Outbound) -> Result<(), HandOffError> {
        if self.over {
            return Err(HandOffError::Over);
        }
        if inbound.is_lent() || outbound.is_lent() {
            return Err(HandOffError::Lent);
        }
        let socket_id = channel::socket_id(link).map_err(HandOffError::Link)?;
        let Self { channel, endpoint, issuer, over } = self;
        link_state::pack(issuer, endpoint, &socket_id, (inbound, outbound), |payload| {
            request(channel, over, Kind::Link, Some(link.as_fd()), payload)
        })
    }

    /// Ends the transfer and waits for the successor's acknowledgement.
    ///
    /// # Errors
    ///
    /// Returns a [`HandOffError`]. Links that were already sent stay with the successor.
    pub fn finish(mut self) -> Result<(), HandOffError> {
        self.request(Kind::End, None, &[])
    }

    /// Returns whether an error has ended the whole transfer, rather than that of one link.
    pub fn is_over(&self) -> bool {
        self.over
    }

    fn request(
        &mut self,
        kind: Kind,
        descriptor: Option<BorrowedFd<'_>>,
        parts: &[&[u8]],
    ) -> Result<(), HandOffError> {
        request(&self.channel, &mut self.over, kind, descriptor, parts)
    }
}

/// Sends one message and waits for the answer. Any error except a refusal sets `over`.
fn request(
    channel: &Channel<'_>,
    over: &mut bool,
    kind: Kind,
    descriptor: Option<BorrowedFd<'_>>,
    parts: &[&[u8]],
) -> Result<(), HandOffError> {
    if *over {
        return Err(HandOffError::Over);
    }
    let result = exchange(channel, kind, descriptor, parts);
    *over = !matches!(result, Ok(()) | Err(HandOffError::Refused(_)));
    result
}

fn exchange(
    channel: &Channel<'_>,
    kind: Kind,
    descriptor: Option<BorrowedFd<'_>>,
    parts: &[&[u8]],
) -> Result<(), HandOffError> {
    let len = parts.iter().map(|part| part.len() as u64).sum();
    debug_assert!(kind != Kind::Link || len >= (TICKET_LEN + STATE_HEAD_LEN) as u64);
    channel.send(&message::head(kind, len), descriptor)?;
    for part in parts {
        channel.send(part, None)?;
    }
    let mut answer = [0; ANSWER_LEN];
    channel.receive(&mut answer)?;
    message::read_answer(answer)
}

impl fmt::Debug for Predecessor<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Predecessor").field("over", &self.over).finish_non_exhaustive()
    }
}
