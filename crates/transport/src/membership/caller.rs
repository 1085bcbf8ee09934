//! [`Caller`]: the dialer's side of one introduction, from the connect to the reply.
//!
//! An [introduction](super) has two stages: the handshake ([`Dialing`]), and then one request and its reply
//! ([`RequestStage`]).

use std::net::SocketAddr;
use std::time::{Duration, Instant};
use std::{fmt, io, mem};

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_handshake::{ChannelBinding, DialTarget, Fresh, Peer};

use super::request_stage::{CallError, RequestStage};
use super::wire::{Reply, Request};
use crate::config::Address;
use crate::proto::endpoint::Endpoint;
use crate::proto::exchange::{DialFailure, Dialing, Exchange, Want};
use crate::proto::mesh::PROBE_LANE;

/// Where to send an introduction.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_structs, reason = "the other crates construct it")]
pub struct Contact {
    /// The replica that is expected there. It selects the pair secret. With a shared key, any replica may
    /// answer.
    pub replica: ReplicaId,
    /// The address to dial.
    pub address: Address,
}

/// One introduction that this end dials. Drive it like a [`Dialing`].
#[must_use = "an exchange does nothing unless it is driven"]
pub struct Caller<L> {
    state: State<L>,
    request: Bytes,
    /// The time limit of the handshake, and again of the reply.
    timeout: Duration,
    deadline: Instant,
}

enum State<L> {
    Dialing(Box<Dialing<L>>),
    Requesting(Box<RequestStage<L>>),
    Failed(DialFailure),
}

impl<L> Caller<L> {
    /// Starts to send `request` to `replica`, trying its `addresses` in order. The handshake may take
    /// `timeout`, and so may the reply, but nothing continues after `deadline`.
    pub fn new(
        endpoint: &Endpoint,
        replica: ReplicaId,
        addresses: Vec<SocketAddr>,
        request: &Request,
        timeout: Duration,
        deadline: Instant,
        now: Instant,
    ) -> Self {
        let target = DialTarget::new(replica).lane(PROBE_LANE);
        let dialing = Dialing::introduction(endpoint, target, addresses, deadline.min(now + timeout), now);
        let state =
            dialing.map_or(State::Failed(DialFailure::NoAddress), |dialing| State::Dialing(dialing.into()));
        Self { state, request: request.encode(), timeout, deadline }
    }

    /// Reports that a [`Want::Connect`] succeeded.
    pub fn connected(&mut self, link: L, fresh: Fresh, now: Instant) {
        if let State::Dialing(dialing) = &mut self.state {
            dialing.connected(link, ChannelBinding::None, fresh, now);
        }
    }

    /// Returns the replica that has answered, and its reply.
    ///
    /// # Errors
    ///
    /// Returns why there is no reply. An unfinished introduction counts as timed out.
    pub fn finish(self) -> Result<(Peer, Reply), CallError> {
        let error = match self.state {
            State::Dialing(dialing) => dialing.finish().err().map(CallError::from),
            State::Requesting(stage) => match stage.body() {
                Some(body) => return Ok((*stage.peer(), Reply::decode(body)?)),
                None => stage.into_error(),
            },
            State::Failed(failure) => Some(failure.into()),
        };
        Err(error.unwrap_or_else(|| io::Error::from(io::ErrorKind::TimedOut).into()))
    }

    /// Passes a report to the current stage, and sends the request once the handshake is complete.
    fn report(&mut self, now: Instant, report: impl FnOnce(&mut dyn Exchange<Link = L>)) {
        match &mut self.state {
            State::Dialing(dialing) => {
                report(&mut **dialing);
                if !matches!(dialing.want(), Want::Done) {
                    return;
                }
            }
            State::Requesting(stage) => return report(&mut **stage),
            State::Failed(_) => return,
        }
        if let State::Dialing(dialing) = mem::replace(&mut self.state, State::Failed(DialFailure::NoAddress))
        {
            self.state = dialing.finish().map_or_else(State::Failed, |link| {
                let mut stage = RequestStage::new(link, self.deadline.min(now + self.timeout));
                stage.send(mem::take(&mut self.request));
                State::Requesting(stage.into())
            });
        }
    }
}

impl<L> Exchange for Caller<L> {
    type Link = L;

    fn want(&mut self) -> Want<'_, L> {
        match &mut self.state {
            State::Dialing(dialing) => dialing.want(),
            State::Requesting(stage) => stage.want(),
            State::Failed(_) => Want::Done,
        }
    }

    fn until(&self) -> Instant {
        match &self.state {
            State::Dialing(dialing) => dialing.until(),
            State::Requesting(stage) => stage.until(),
            State::Failed(_) => self.deadline,
        }
    }

    fn written(&mut self, count: usize, now: Instant) {
        self.report(now, |exchange| exchange.written(count, now));
    }

    fn received(&mut self, bytes: &[u8], now: Instant) {
        self.report(now, |exchange| exchange.received(bytes, now));
    }

    fn sending_ended(&mut self) {}

    fn failed(&mut self, error: io::Error, now: Instant) {
        self.report(now, |exchange| exchange.failed(error, now));
    }

    fn timed_out(&mut self, now: Instant) {
        self.report(now, |exchange| exchange.timed_out(now));
    }
}

impl<L> fmt::Debug for Caller<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Caller").finish_non_exhaustive()
    }
}
