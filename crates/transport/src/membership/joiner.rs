//! The joiner's side of a join: whom to ask, when to ask again, and when to give up (I-8).

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};
use std::{fmt, io};

use bytes::Bytes;
use replink_frame::{ReplicaId, Status};
use replink_handshake::{DialError, Peer};
use thiserror::Error;

use super::caller::{Caller, Contact};
use super::request_stage::CallError;
use super::wire::{JOIN_DATA_MAX, Reply, Request};
use super::{CommittedRoster, Member};
use crate::DURATION_MAX;
use crate::config::{Address, Config};
use crate::debug::debug_as_display;
use crate::proto::backoff::Backoff;
use crate::proto::endpoint::Endpoint;
use crate::proto::exchange::DialFailure;
use crate::security::SecurityStatus;

/// The id in the Hello of a joiner that has none yet, and that it expects of a member that it does not know
/// (I-2).
const NO_ID: ReplicaId = ReplicaId(u8::MAX);

/// The most distinct failures that a joiner reports while it waits.
const NOTICES_MAX: usize = 16;

/// A new replica's request for an id. Repeating it, also after a crash, yields the same member, unless the
/// leader's embedder refuses that, as the openraft adapters do.
#[derive(Clone)]
pub struct Join {
    address: Address,
    member: Address,
    member_id: Option<ReplicaId>,
    data: Bytes,
    timeout: Duration,
    checks_address: bool,
}

impl Join {
    /// Creates the request of the replica that will listen at `address`. `member` is the address of any
    /// member.
    pub fn new(address: impl Into<Address>, member: impl Into<Address>) -> Self {
        let (data, timeout) = (Bytes::new(), Duration::from_secs(30));
        Self {
            address: address.into(),
            member: member.into(),
            member_id: None,
            data,
            timeout,
            checks_address: false,
        }
    }

    /// Names the member at that address. Only pair secrets need it.
    pub fn member_id(self, id: ReplicaId) -> Self {
        Self { member_id: Some(id), ..self }
    }

    /// Adds up to 1 KiB for the member's embedder, such as a name or a ticket.
    pub fn data(self, data: impl Into<Bytes>) -> Self {
        Self { data: data.into(), ..self }
    }

    /// Makes the join fail before it asks, if this replica cannot listen at `cluster.listen` or else at its
    /// address. The log then gets no entry for a replica that cannot start. Leave this out if the
    /// listener is open already.
    pub fn check_address(self) -> Self {
        Self { checks_address: true, ..self }
    }

    /// Sets how long to keep trying. The default is 30 seconds.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }
}

/// Omits the [data](Join::data), which may be a secret ticket.
impl fmt::Debug for Join {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Join")
            .field("address", &self.address)
            .field("member", &self.member)
            .field("member_id", &self.member_id)
            .field("timeout", &self.timeout)
            .field("checks_address", &self.checks_address)
            .finish_non_exhaustive()
    }
}

/// The result of a [`Join`]. Turn it into an `Identity`, and store that before the replica starts.
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Joined {
    /// The new replica's entry.
    pub member: Member,
    /// A committed roster that has it. The replica needs it at every start.
    pub roster: CommittedRoster,
}

/// The reason why a [`Join`] has failed.
#[derive(Error, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum JoinError {
    /// A member has refused the replica, for this reason. The text is the member's.
    #[error("the cluster refused this replica: {}", .0.escape_debug())]
    Refused(String),
    /// No member has decided in time. The text describes the last attempt. The replica may have been added;
    /// join again to find out.
    #[error("timed out joining the cluster; {0}")]
    TimedOut(String),
    /// The request or the configuration cannot work, for this reason.
    #[error("can't join the cluster: {0}")]
    Unusable(String),
}

debug_as_display!(JoinError);

/// The attempts of one [`Join`].
///
/// The driver resolves [`Joiner::address`], drives [`Joiner::call`], and passes its result to
/// [`Joiner::handle`].
#[derive(Debug)]
pub struct Joiner {
    endpoint: Endpoint,
    address: Address,
    /// Where the driver must try to listen before the first attempt.
    listen: Option<Address>,
    request: Request,
    /// The member that the embedder named, and the one to ask next.
    first: Contact,
    next: Contact,
    backoff: Backoff,
    attempt_timeout: Duration,
    deadline: Instant,
    last_failure: Option<String>,
    /// The distinct failures so far, and how many of them [`Joiner::poll_notice`] has returned.
    notices: Vec<String>,
    notices_taken: usize,
}

impl Joiner {
    /// Checks the request. `incarnation` is a nonzero random number.
    ///
    /// # Errors
    ///
    /// Returns [`JoinError::Unusable`].
    pub fn new(config: &Config, join: Join, incarnation: u64, now: Instant) -> Result<Self, JoinError> {
        let Join { address, member, member_id, data, timeout, checks_address } = join;
        let unusable = |reason: String| Err(JoinError::Unusable(reason));
        if let Some(address) = [&address, &member].into_iter().find(|address| !address.is_dialable()) {
            return unusable(format!("{address} has a wildcard address or port 0, which cannot be dialed"));
        }
        if address.canonical() == member.canonical() {
            return unusable(format!(
                "{member} is this replica's own address; name a replica that is a member"
            ));
        }
        if data.len() > JOIN_DATA_MAX {
            return unusable(format!("the data has {} bytes, and the limit is {JOIN_DATA_MAX}", data.len()));
        }
        let endpoint = Self::endpoint_of(config, incarnation)?;
        let replica = member_id.unwrap_or(NO_ID);
        if endpoint.key_count(replica) == 0 {
            return unusable(match member_id {
                Some(id) => format!("the pair file has no secret for replica {id}"),
                None => format!("pair secrets need the id of the member at {member}"),
            });
        }
        let first = Contact { replica, address: member };
        Ok(Self {
            endpoint,
            listen: checks_address.then(|| config.listen.as_ref().unwrap_or(&address).clone()),
            request: Request::Join { address: address.clone(), data },
            address,
            next: first.clone(),
            first,
            backoff: Backoff::new(config.link.reconnect_min, config.link.reconnect_max),
            attempt_timeout: config.auth.handshake_timeout,
            deadline: now + timeout.min(DURATION_MAX),
            last_failure: None,
            notices: Vec::new(),
            notices_taken: 0,
        })
    }

    /// Returns where the driver must try to listen before the first attempt.
    pub fn address_to_check(&self) -> Option<&Address> {
        self.listen.as_ref()
    }

    /// Returns the error for a replica that has failed to listen at `address`.
    pub fn cannot_listen(address: &Address, error: &io::Error) -> JoinError {
        JoinError::Unusable(format!("this replica can't listen at {address}: {error}"))
    }

    /// Returns the endpoint of a client that holds the keys of `config` and need not be in its roster. Logs
    /// the configuration's warnings.
    ///
    /// # Errors
    ///
    /// Returns [`JoinError::Unusable`].
    pub fn endpoint_of(config: &Config, incarnation: u64) -> Result<Endpoint, JoinError> {
        if !config.auth.enabled {
            return Err(JoinError::Unusable("introductions need a key, and cluster.auth is disabled".into()));
        }
        for warning in SecurityStatus::of(config, None).warnings() {
            tracing::warn!("{warning}");
        }
        let replica = config.auth.pairwise.as_ref().map_or(NO_ID, |pairwise| pairwise.replica);
        config.endpoint_alone(replica, incarnation).map_err(|error| JoinError::Unusable(error.to_string()))
    }

    /// Returns the endpoint, for its source address and socket options.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Returns the address to ask next.
    pub fn address(&self) -> &Address {
        &self.next.address
    }

    /// Returns when the join gives up.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Starts an attempt at the `addresses` that [`Joiner::address`] resolves to.
    pub fn call<L>(&self, addresses: Vec<SocketAddr>, now: Instant) -> Caller<L> {
        let Self { endpoint, next, request, attempt_timeout, deadline, .. } = self;
        Caller::new(endpoint, next.replica, addresses, request, *attempt_timeout, *deadline, now)
    }

    /// Handles the result of an attempt. Returns the outcome, or how long to wait before the next attempt.
    pub fn handle(
        &mut self,
        result: Result<(Peer, Reply), CallError>,
        now: Instant,
        random: u64,
    ) -> ControlFlow<Result<Joined, JoinError>, Duration> {
        let asked = std::mem::replace(&mut self.next, self.first.clone()).address;
        let is_redirect = matches!(result, Ok((_, Reply::Redirect(..))));
        let failure = match result.map(|(_, reply)| reply) {
            // I-4: a peer's roster is checked before it is used.
            Ok(Reply::Joined(_, roster)) if roster.check().is_err() => "its roster is invalid".to_owned(),
            Ok(Reply::Joined(id, roster)) => match roster.get(id).cloned() {
                Some(member) if member.address.canonical() == self.address.canonical() => {
                    return ControlFlow::Break(Ok(Joined { member, roster }));
                }
                _ => "its roster does not have this replica".to_owned(),
            },
            Ok(Reply::Refused(reason)) => return ControlFlow::Break(Err(JoinError::Refused(reason))),
            Ok(Reply::Redirect(replica, address)) => {
                self.next = Contact { replica, address };
                format!("it referred to replica {replica}")
            }
            Ok(Reply::Retry) => "its application has not decided".to_owned(),
            Ok(Reply::Roster(_) | Reply::Confirmed(_)) => "it did not answer the request".to_owned(),
            Err(error) if is_final(&error) => {
                return ControlFlow::Break(Err(JoinError::Unusable(format!("{asked}: {error}"))));
            }
            Err(error) => error.to_string(),
        };
        // An attempt that the deadline has cut short says less than the one before it.
        if now < self.deadline || self.last_failure.is_none() {
            self.last_failure = Some(format!("last asked {asked}: {failure}"));
        }
        if now >= self.deadline {
            return ControlFlow::Break(Err(JoinError::TimedOut(
                self.last_failure.take().unwrap_or_default(),
            )));
        }
        let notice = format!("waiting to join the cluster; asked {asked}: {failure}");
        if !is_redirect && self.notices.len() < NOTICES_MAX && !self.notices.contains(&notice) {
            self.notices.push(notice);
        }
        ControlFlow::Continue(self.backoff.next_wait(random).min(self.deadline - now))
    }

    /// Returns a new reason why the join is waiting, for the driver to log.
    pub fn poll_notice(&mut self) -> Option<&str> {
        let notice = self.notices.get(self.notices_taken)?;
        self.notices_taken += 1;
        Some(notice)
    }
}

/// Whether a holder of the key has shown that the configurations do not match.
fn is_final(error: &CallError) -> bool {
    match error {
        CallError::Dial(DialFailure::Handshake(DialError::Rejected(reject))) => {
            reject.authenticated
                && matches!(reject.status, Status::CLUSTER_MISMATCH | Status::RELEASE_MISMATCH)
        }
        CallError::Dial(DialFailure::Handshake(DialError::Release { .. })) => true,
        _ => false,
    }
}
