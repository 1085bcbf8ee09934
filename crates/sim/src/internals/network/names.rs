//! The simulated name server's state, and the current address of each host.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use crate::Random;
use replink_transport::config::Address;
use replink_transport::node::ResolverAnswer;

use crate::internals::ids::{HostId, ProcessId, address_of};
use crate::internals::trace::Trace;

/// The name server's current behaviour.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NameServer {
    Answers,
    /// Queries stay pending until the behaviour changes.
    Hangs,
    /// Queries fail with "not found".
    Fails,
}

/// Pending DNS queries and answers, and the hosts' locations.
#[derive(Default)]
pub struct Names {
    /// How many times each host has changed address.
    moves: BTreeMap<HostId, u8>,
    pending: BTreeMap<u64, Query>,
    next: u64,
    answered: Vec<Answered>,
}

struct Query {
    process: ProcessId,
    host: HostId,
    answer: ResolverAnswer,
}

/// A callback and its result. The callback must not run while the network is locked.
pub type Answered = (ResolverAnswer, io::Result<Vec<SocketAddr>>);

/// Returns the DNS name of `host`.
pub fn name_of(host: HostId) -> Address {
    format!("replica-{}.example:7400", host.0).parse().expect("the name is valid")
}

/// A move count that no host reaches, used to build an address that never answers.
const UNUSED_LOCATION: u8 = 99;

impl Names {
    /// Returns the current address of `host`.
    pub fn address_now(&self, host: HostId) -> SocketAddr {
        moved(host, self.moves.get(&host).copied().unwrap_or(0))
    }

    /// Gives `host` a new address.
    pub fn move_host(&mut self, host: HostId) {
        *self.moves.entry(host).or_default() += 1;
    }

    /// Takes the answers produced since the last call.
    pub fn take_answers(&mut self) -> Vec<Answered> {
        std::mem::take(&mut self.answered)
    }

    /// Cancels the queries of `process`. Returns their callbacks, which must not be dropped while the network
    /// is locked.
    pub fn cancel_queries(&mut self, process: ProcessId) -> Vec<ResolverAnswer> {
        let pending = std::mem::take(&mut self.pending).into_iter();
        let (cancelled, others): (Vec<_>, Vec<_>) = pending.partition(|(_, query)| query.process == process);
        self.pending = others.into_iter().collect();
        cancelled.into_iter().map(|(_, query)| query.answer).collect()
    }

    /// Records a query by `process` and returns its number.
    pub(super) fn add_query(&mut self, process: ProcessId, name: &Address, answer: ResolverAnswer) -> u64 {
        let host = (0..=u8::MAX).map(HostId).find(|&host| name_of(host) == *name);
        let host = host.expect("only names from `name_of` are looked up");
        self.next += 1;
        self.pending.insert(self.next, Query { process, host, answer });
        self.next
    }

    /// Produces the answer to query `number`, unless it was cancelled.
    pub(super) fn answer(&mut self, number: u64, fails: bool, random: &mut Random, trace: &mut Trace) {
        let Some(Query { host, answer, .. }) = self.pending.remove(&number) else { return };
        let mut found = vec![self.address_now(host)];
        // Sometimes add a dead address to the answer.
        if random.once_in(4) {
            trace.count("dns: answer includes a dead address");
            found.insert(random.below(2), moved(host, UNUSED_LOCATION));
        }
        trace.count(if fails { "dns: not found" } else { "dns: answer" });
        let result = if fails { Err(io::ErrorKind::NotFound.into()) } else { Ok(found) };
        self.answered.push((answer, result));
    }
}

fn moved(host: HostId, times: u8) -> SocketAddr {
    let SocketAddr::V4(address) = address_of(host) else { return address_of(host) };
    let [a, b, _, d] = address.ip().octets();
    (Ipv4Addr::new(a, b, times, d), address.port()).into()
}

impl fmt::Debug for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Names").field("moves", &self.moves).finish_non_exhaustive()
    }
}
