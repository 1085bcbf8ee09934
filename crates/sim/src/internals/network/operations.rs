//! The kernel's record of each driver's I/O operations.
//!
//! An operation is started, executed once it would not block, and then reported as a completion. The seed may
//! delay and reorder the last two steps. A shard that breaks the `Driver` contract causes a panic, which
//! fails the run.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;

use crate::Random;
use replink_transport::driver::{SHORT_RECEIVE_MAX, Token};
use replink_transport::memory::{Block, ReceiveMemory, SendBatch};

use super::accounting::OperationCounts;
use crate::internals::CONTRACT;
use crate::internals::ids::{DriverId, EndId, HostId, ProcessId};

/// The parts from which the driver builds a socket: its end and its peer's address.
pub(crate) type SocketParts = (EndId, SocketAddr);

/// The batch of a cancelled send, and how many of its bytes were written.
pub(super) type SentSoFar = (SendBatch, io::Result<usize>);

/// One driver's registrations and operations in flight.
#[derive(Debug)]
pub(super) struct DriverTable {
    pub(super) process: ProcessId,
    pub(super) profile: DriverProfile,
    pub(super) registered: BTreeMap<Token, Registered>,
    /// Operations that the next wait attempts.
    pub(super) to_try: BTreeSet<OperationId>,
    /// Long receives that are deferred until the shard calls `next_received`.
    pub(super) to_receive: BTreeSet<OperationId>,
    /// Completions that the shard has not taken yet.
    pub(super) ended: Vec<OperationId>,
    /// Tokens that received data since the last wait.
    pub(super) arrived: BTreeSet<Token>,
    pub(super) woken: bool,
    /// Dropped registrations that have not been removed yet.
    pub(super) departed: Vec<Token>,
    /// Free blocks.
    pub(super) blocks: Vec<Block>,
    pub(super) account: OperationCounts,
}

/// Identifies an operation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct OperationId {
    pub(super) driver: DriverId,
    pub(super) token: Token,
    /// Distinguishes registrations that reuse a token.
    pub(super) registration: u64,
    pub(super) kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Kind {
    Accept,
    Connect,
    Receive,
    Send,
}

/// One driver's choices among the behaviours that the contract allows. For the numeric fields, 0 means never
/// and `n` means once in `n` times.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct DriverProfile {
    /// Attempts an operation as soon as it starts, like a readiness-based driver, rather than in the next
    /// wait.
    pub(super) tries_at_once: usize,
    /// Executes a ready operation in the background, rather than in the next wait.
    pub(super) executes_in_background: usize,
    /// Defers a long receive until `next_received`. Handshake receives are short and never deferred.
    pub(super) defers_receives: usize,
    /// Returns no completion although one is available.
    pub(super) pauses: usize,
    /// Reports arrivals on connections that have no receive in flight.
    pub(super) sees_unread: bool,
}

impl DriverProfile {
    pub(super) fn draw(random: &mut Random) -> Self {
        Self {
            tries_at_once: random.pick(&[0, 1, 2]),
            executes_in_background: random.pick(&[0, 1, 2]),
            defers_receives: random.pick(&[0, 1, 2]),
            pauses: random.pick(&[0, 4, 20]),
            sees_unread: random.once_in(2),
        }
    }
}

#[derive(Debug)]
pub(super) struct Registered {
    /// Unique across all registrations.
    pub(super) number: u64,
    pub(super) resource: Resource,
}

#[derive(Debug)]
pub(super) enum Resource {
    Listener(Listening),
    /// A connection attempt, until the shard takes a successful result. A failed attempt stays in this state.
    Connecting {
        end: EndId,
        result: Option<io::Result<()>>,
        taken: bool,
    },
    Connection {
        end: EndId,
        receive: Option<Receive>,
        send: Option<Send>,
    },
}

#[derive(Debug)]
pub(super) struct Listening {
    pub(super) host: HostId,
    pub(super) number: u64,
    /// The number of connections requested by the shard. `accepted` counts those delivered so far.
    pub(super) wanted: usize,
    pub(super) accepted: usize,
    pub(super) results: VecDeque<io::Result<(EndId, SocketAddr)>>,
}

/// A receive that is in flight, or complete but not yet taken.
#[derive(Debug)]
pub(super) struct Receive {
    pub(super) memory: Option<ReceiveMemory>,
    /// Whether the driver supplies the memory.
    pub(super) provided: bool,
    pub(super) at_most: usize,
    pub(super) result: Option<io::Result<usize>>,
}

/// A send that is in flight, or complete but not yet taken.
#[derive(Debug)]
pub(super) struct Send {
    pub(super) batch: SendBatch,
    /// The hash of the batch when the send started.
    pub(super) hash: u64,
    pub(super) result: Option<io::Result<usize>>,
}

impl DriverTable {
    pub(super) fn new(process: ProcessId, profile: DriverProfile) -> Self {
        Self {
            process,
            profile,
            registered: BTreeMap::new(),
            to_try: BTreeSet::new(),
            to_receive: BTreeSet::new(),
            ended: Vec::new(),
            arrived: BTreeSet::new(),
            woken: false,
            departed: Vec::new(),
            blocks: Vec::new(),
            account: OperationCounts::default(),
        }
    }

    pub(super) fn wake(&mut self) {
        self.woken = true;
    }

    /// Whether the driver has pending work.
    pub(super) fn is_busy(&self) -> bool {
        !(self.to_try.is_empty()
            && self.to_receive.is_empty()
            && self.ended.is_empty()
            && self.departed.is_empty())
    }

    /// Whether a wait would return immediately.
    pub(super) fn is_due(&self) -> bool {
        self.woken || self.is_busy()
    }

    /// Returns the registration for `token`, and panics if there is none.
    pub(super) fn find(&mut self, token: Token) -> &mut Registered {
        let found = self.registered.get_mut(&token);
        found.unwrap_or_else(|| panic!("{CONTRACT}: an operation on {token:?}, which is not registered"))
    }

    /// Returns the target of `operation`, if it is still registered.
    pub(super) fn resource(&mut self, operation: OperationId) -> Option<&mut Resource> {
        let registered = self.registered.get_mut(&operation.token)?;
        (registered.number == operation.registration).then_some(&mut registered.resource)
    }

    /// Whether `operation` is a long receive, which completes through `next_received`.
    pub(super) fn is_long(&mut self, operation: OperationId) -> bool {
        match self.resource(operation) {
            Some(Resource::Connection { receive: Some(receive), .. }) if operation.kind == Kind::Receive => {
                receive.at_most > SHORT_RECEIVE_MAX
            }
            _ => false,
        }
    }

    /// Counts the receives and sends that are in flight, or complete but not yet taken.
    pub(super) fn in_flight(&self) -> usize {
        let of = |registered: &Registered| match &registered.resource {
            Resource::Connection { receive, send, .. } => {
                usize::from(receive.is_some()) + usize::from(send.is_some())
            }
            Resource::Listener(_) | Resource::Connecting { .. } => 0,
        };
        self.registered.values().map(of).sum()
    }
}

impl Registered {
    /// Whether an operation of this kind has started and not finished.
    pub(super) fn is_pending(&self, kind: Kind) -> bool {
        match (&self.resource, kind) {
            (Resource::Listener(listening), Kind::Accept) => listening.accepted < listening.wanted,
            (Resource::Connecting { result, taken, .. }, Kind::Connect) => result.is_none() && !taken,
            (Resource::Connection { receive, .. }, Kind::Receive) => {
                receive.as_ref().is_some_and(|receive| receive.result.is_none())
            }
            (Resource::Connection { send, .. }, Kind::Send) => {
                send.as_ref().is_some_and(|send| send.result.is_none())
            }
            _ => false,
        }
    }
}

/// Returns true once in `times` calls on average, or never if `times` is 0.
pub(super) fn happens(random: &mut Random, times: usize) -> bool {
    times > 0 && random.once_in(times)
}
