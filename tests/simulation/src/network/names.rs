//! The simulated name server's state, and the current address of each host.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use replink_transport::config::Address;
use replink_transport::node::ResolverAnswer;

use super::event::NetEvent;
use super::{HostId, ProcessId, State, address_of};

/// The name server's current behaviour.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NameServer {
    Answers,
    /// Queries stay pending until the behaviour changes.
    Hangs,
    /// Queries fail with "not found".
    Fails,
}

/// Pending DNS queries and answers, and the hosts' locations.
#[derive(Default)]
pub(super) struct Names {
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
pub(crate) type Answered = (ResolverAnswer, io::Result<Vec<SocketAddr>>);

/// Returns the DNS name of `host`.
pub(crate) fn name_of(host: HostId) -> Address {
    format!("replica-{}.example:7400", host.0).parse().unwrap()
}

/// A move count that no host reaches, used to build an address that never answers.
const UNUSED_LOCATION: u8 = 99;

impl State {
    /// Returns the current address of `host`.
    pub(crate) fn address_now(&self, host: HostId) -> SocketAddr {
        moved(host, self.names.moves.get(&host).copied().unwrap_or(0))
    }

    /// Gives `host` a new address.
    pub(crate) fn move_host(&mut self, host: HostId) {
        *self.names.moves.entry(host).or_default() += 1;
    }

    /// Starts resolving `name` for `process`.
    pub(crate) fn look_up(&mut self, process: ProcessId, name: &Address, answer: ResolverAnswer) {
        let host = (0..=u8::MAX).map(HostId).find(|&host| name_of(host) == *name).unwrap();
        self.names.next += 1;
        let number = self.names.next;
        self.names.pending.insert(number, Query { process, host, answer });
        let at = self.after_delay();
        self.schedule(at, NetEvent::DnsAnswer { query: number });
    }

    /// Answers query `number`, or retries later if the name server hangs.
    pub(super) fn answer_query(&mut self, number: u64) {
        if self.conditions.names == NameServer::Hangs {
            let again = self.now + super::RESEND;
            return self.schedule(again, NetEvent::DnsAnswer { query: number });
        }
        let Some(Query { host, answer, .. }) = self.names.pending.remove(&number) else { return };
        let mut found = vec![self.address_now(host)];
        // Sometimes add a dead address to the answer.
        if self.random.once_in(4) {
            self.trace.count("dns: answer includes a dead address");
            found.insert(self.random.below(2), moved(host, UNUSED_LOCATION));
        }
        let fails = self.conditions.names == NameServer::Fails;
        self.trace.count(if fails { "dns: not found" } else { "dns: answer" });
        let result = if fails { Err(Self::error(io::ErrorKind::NotFound)) } else { Ok(found) };
        self.names.answered.push((answer, result));
    }

    /// Takes the answers produced since the last call.
    pub(crate) fn take_answers(&mut self) -> Vec<Answered> {
        std::mem::take(&mut self.names.answered)
    }

    /// Cancels the queries of `process`. Returns their callbacks, which must not be dropped while the network
    /// is locked.
    pub(crate) fn cancel_queries(&mut self, process: ProcessId) -> Vec<ResolverAnswer> {
        let pending = std::mem::take(&mut self.names.pending).into_iter();
        let (cancelled, others): (Vec<_>, Vec<_>) = pending.partition(|(_, query)| query.process == process);
        self.names.pending = others.into_iter().collect();
        cancelled.into_iter().map(|(_, query)| query.answer).collect()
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
