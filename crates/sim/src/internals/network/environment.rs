//! What surrounds the simulated kernels: the clock, the seed's randomness, the faults, DNS and the trace.

use replink_transport::config::Address;
use replink_transport::node::ResolverAnswer;

use super::conditions::{Conditions, draw_delay};
use super::durations::RESEND;
use super::event::NetEvent;
use super::names::{NameServer, Names};
use super::timeline::Timeline;
use crate::Random;
use crate::internals::hooks::Hooks;
use crate::internals::ids::{HostId, ProcessId};
use crate::internals::trace::Trace;

/// The clock and the public fields of [`State`](super::State), borrowed for one call into TCP or a driver.
pub(crate) struct Environment<'a> {
    pub(super) timeline: &'a mut Timeline,
    pub(super) random: &'a mut Random,
    pub(super) conditions: &'a Conditions,
    pub(super) down_hosts: &'a [HostId],
    pub(super) names: &'a mut Names,
    pub(super) hooks: &'a mut dyn Hooks,
    pub(super) trace: &'a mut Trace,
    pub(super) captured: &'a mut Vec<[Vec<u8>; 2]>,
}

impl Environment<'_> {
    pub(super) fn now(&self) -> u64 {
        self.timeline.now()
    }

    pub(super) fn note(&mut self, what: std::fmt::Arguments<'_>) {
        self.trace.note(self.timeline.now(), what);
    }

    pub(super) fn schedule(&mut self, at: u64, event: impl Into<NetEvent>) {
        self.timeline.schedule(at, event.into());
    }

    pub(super) fn after_lateness(&mut self) -> u64 {
        self.timeline.now() + 1 + self.random.below(self.conditions.lateness.1) as u64
    }

    /// Starts resolving `name` for `process`.
    pub(super) fn look_up(&mut self, process: ProcessId, name: &Address, answer: ResolverAnswer) {
        let query = self.names.add_query(process, name, answer);
        let at = self.timeline.now() + draw_delay(self.conditions.delay, self.random);
        self.schedule(at, NetEvent::DnsAnswer { query });
    }

    /// Answers query `number`, or retries later if the name server hangs.
    pub(super) fn answer_query(&mut self, number: u64) {
        if self.conditions.names == NameServer::Hangs {
            let again = self.timeline.now() + RESEND;
            return self.schedule(again, NetEvent::DnsAnswer { query: number });
        }
        let fails = self.conditions.names == NameServer::Fails;
        self.names.answer(number, fails, self.random, self.trace);
    }
}
