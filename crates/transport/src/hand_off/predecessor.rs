use std::fmt;
use std::net::TcpListener;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::time::Instant;

use replink_handshake::{TICKET_LEN, TicketIssuer};

use super::channel::{self, Channel};
use super::link_state::{self, STATE_HEAD_LEN};
use super::message::{self, ANSWER_LEN, GREETING_LEN, Kind};
use super::{HandOffError, NodeState};
use crate::{Endpoint, Inbound, Link, Outbound};

/// The end that has the links, and gives them.
pub struct Predecessor<'a> {
    channel: Channel<'a>,
    endpoint: &'a Endpoint,
    issuer: TicketIssuer,
    over: bool,
}

impl<'a> Predecessor<'a> {
    /// Waits for the successor's greeting, tells it what it is to be known by, and waits until it has found that it is the
    /// same replica.
    ///
    /// # Errors
    ///
    /// [`HandOffError`]: [`User`](HandOffError::User) if the process at the other end of `stream` is not
    /// of the same effective user, [`Refused`](HandOffError::Refused) if it is another replica. Nothing has been given away, and this process goes on as before.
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
        predecessor.tell(Kind::Node, None, &[&node])?;
        Ok(predecessor)
    }

    /// What links are proved by from here on: another configuration may have come since the beginning.
    #[cfg(feature = "node")]
    pub(crate) fn proves_by(&mut self, endpoint: &'a Endpoint) {
        self.endpoint = endpoint;
    }

    /// Gives a listener. Both processes have it afterwards, until this one drops it; connections that
    /// wait to be accepted are not lost.
    ///
    /// # Errors
    ///
    /// [`HandOffError`]; after [`HandOffError::Refused`] the transfer goes on.
    pub fn listener(&mut self, listener: &TcpListener) -> Result<(), HandOffError> {
        self.tell(Kind::Listener, Some(listener.as_fd()), &[])
    }

    /// Gives a link, with what `inbound` and `outbound` hold, and returns when the successor has it. No memory of theirs
    /// may be lent: end what is under way, and take it back.
    /// Other handles to the same socket in this process are to be dropped; a
    /// [`shutdown`](Link::shutdown) of one would end the successor's link.
    ///
    /// # Errors
    ///
    /// [`HandOffError`]. Whatever it is, the link's connection is shut down then: there are never two
    /// owners. [`Predecessor::is_over`] says whether others can still be given.
    pub fn link(&mut self, link: Link, inbound: Inbound, outbound: Outbound) -> Result<(), HandOffError> {
        let mut link = Given { link, is_taken: false };
        self.give(&link.link, inbound, outbound)?;
        link.is_taken = true;
        Ok(())
    }

    fn give(&mut self, link: &Link, inbound: Inbound, outbound: Outbound) -> Result<(), HandOffError> {
        if self.over {
            return Err(HandOffError::Over);
        }
        if inbound.is_lent() || outbound.is_lent() {
            return Err(HandOffError::Lent);
        }
        let name = channel::name(link).map_err(HandOffError::Link)?;
        let Self { channel, endpoint, issuer, over } = self;
        link_state::pack(issuer, endpoint, &name, (inbound, outbound), |payload| {
            tell(channel, over, Kind::Link, Some(link.as_fd()), payload)
        })
    }

    /// Says that this was all, and waits until the successor has understood.
    ///
    /// # Errors
    ///
    /// [`HandOffError`]. What was given stays given.
    pub fn finish(mut self) -> Result<(), HandOffError> {
        self.tell(Kind::End, None, &[])
    }

    /// Whether an error has ended the transfer; other errors concern one link only.
    pub fn is_over(&self) -> bool {
        self.over
    }

    fn tell(
        &mut self,
        kind: Kind,
        descriptor: Option<BorrowedFd<'_>>,
        parts: &[&[u8]],
    ) -> Result<(), HandOffError> {
        tell(&self.channel, &mut self.over, kind, descriptor, parts)
    }
}

/// Sends one message, and waits for the answer. Whether the transfer is `over` then.
fn tell(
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

/// A link that is shut down when it is dropped, unless the successor has it.
struct Given {
    link: Link,
    is_taken: bool,
}

impl Drop for Given {
    fn drop(&mut self) {
        if !self.is_taken {
            self.link.shutdown();
        }
    }
}

impl fmt::Debug for Predecessor<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Predecessor").field("over", &self.over).finish_non_exhaustive()
    }
}
