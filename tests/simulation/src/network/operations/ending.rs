//! Operations have ended, and are taken.

use std::io;
use std::net::SocketAddr;

use replink_transport::driver::{Completion, Token};
use replink_transport::memory::ReceiveMemory;

use super::account::hash;
use super::{Kind, OperationId, Resource, happens};
use crate::defects::Defect;
use crate::network::event::NetEvent;
use crate::network::{DriverId, EndId, State};
use crate::rules::CONTRACT;

/// The parts from which the driver builds a socket: its end and its peer's address.
pub(crate) type SocketParts = (EndId, SocketAddr);

impl State {
    /// Queues the completion of an executed operation, now or after a delay.
    pub(super) fn complete(&mut self, operation: OperationId) {
        if happens(&mut self.random, self.conditions.lateness.0) {
            self.trace.count("completion comes late");
            let at = self.after_lateness();
            self.schedule(at, NetEvent::Complete(operation));
        } else {
            self.push_completion(operation);
        }
    }

    pub(in crate::network) fn push_completion(&mut self, operation: OperationId) {
        let Some(table) = self.tables.get_mut(&operation.driver) else { return };
        if table.resource(operation).is_none() {
            return;
        }
        table.ended.push(operation);
        if operation.kind == Kind::Receive {
            table.arrived.insert(operation.token);
        }
    }

    /// Runs one `Driver::wait`, which takes no virtual time. Adds the tokens that received data to `arrived`.
    pub(crate) fn wait(&mut self, driver: DriverId, arrived: &mut Vec<Token>) {
        let table = self.table(driver);
        table.woken = false;
        let mut to_try: Vec<_> = std::mem::take(&mut table.to_try).into_iter().collect();
        while !to_try.is_empty() {
            let which = self.random.below(to_try.len());
            self.execute(to_try.swap_remove(which));
        }
        if happens(&mut self.random, SPURIOUS_WAKE_ODDS) {
            self.trace.count("spurious wake-up");
            let at = self.after_lateness();
            self.schedule(at, NetEvent::SpuriousWake(driver));
        }
        let is_made_up = self.has(Defect::PhantomArrivals);
        arrived.extend(self.readable_deferred(driver));
        let in_flight = self.table(driver).in_flight();
        let table = self.table(driver);
        table.account.check(in_flight);
        arrived.extend(std::mem::take(&mut table.arrived));
        if is_made_up {
            arrived.extend(table.registered.keys());
        }
        let ended = table.ended.len() as u64;
        self.trace.mix(ended);
    }

    /// Returns the readable connections that have a deferred receive.
    fn readable_deferred(&self, driver: DriverId) -> Vec<Token> {
        let Some(table) = self.tables.get(&driver) else { return Vec::new() };
        let has_something = |operation: &&OperationId| {
            let on = table.registered.get(&operation.token).map(|registered| &registered.resource);
            let Some(Resource::Connection { end, .. }) = on else { return false };
            self.connections.get(&end.connection).is_some_and(|connection| connection.is_readable(end.side))
        };
        table.to_receive.iter().filter(has_something).map(|operation| operation.token).collect()
    }

    /// Returns any one completion other than a long receive.
    pub(crate) fn next_completion(&mut self, driver: DriverId) -> Option<Completion<SocketParts>> {
        self.next_ended(driver, false)
    }

    /// Returns the next completed long receive, executing deferred receives as needed.
    pub(crate) fn next_received(&mut self, driver: DriverId) -> Option<Completion<SocketParts>> {
        loop {
            if let Some(completion) = self.next_ended(driver, true) {
                return Some(completion);
            }
            let waiting: Vec<_> = self.table(driver).to_receive.iter().copied().collect();
            if waiting.is_empty() {
                return None;
            }
            self.trace.count("deferred receive");
            let which = self.random.below(waiting.len());
            self.execute(waiting[which]);
        }
    }

    fn next_ended(&mut self, driver: DriverId, long: bool) -> Option<Completion<SocketParts>> {
        let table = self.table(driver);
        let (ended, pauses) = (table.ended.clone(), table.profile.pauses);
        let ended: Vec<_> = ended.into_iter().filter(|&operation| table.is_long(operation) == long).collect();
        if ended.is_empty() || happens(&mut self.random, pauses) {
            return None;
        }
        let which = self.random.below(ended.len());
        if which > 0 {
            self.trace.count("completion out of order");
        }
        let operation = ended[which];
        let table = self.table(driver);
        let index = table.ended.iter().position(|&other| other == operation);
        index.map(|index| table.ended.remove(index));
        self.trace.mix(operation.token.0 << 8 | operation.kind as u64);
        Some(self.take(operation))
    }

    fn take(&mut self, operation: OperationId) -> Completion<SocketParts> {
        let (driver, token) = (operation.driver, operation.token);
        let table = self.table(driver);
        let process = table.process;
        let on = table.resource(operation).expect("a completed operation is still registered");
        match (operation.kind, on) {
            (Kind::Accept, Resource::Listener(listening)) => {
                let result = listening.results.pop_front().expect("each accept completion has a result");
                let result = result.map(|(end, peer)| ((end, peer), peer));
                if result.is_ok() {
                    self.count_socket(process);
                }
                Completion::Accepted { token, result }
            }
            (Kind::Connect, Resource::Connecting { end, result, taken }) => {
                let (end, result) = (*end, result.take().expect("a completed connect has a result"));
                *taken = true;
                Completion::Connected { token, result: self.make_connection(operation, end, result) }
            }
            (Kind::Receive, Resource::Connection { receive, .. }) => {
                let receive = receive.take().expect("a receive completes once");
                table.account.taken += 1;
                table.arrived.remove(&token);
                let result = receive.result.expect("a completed receive has a result");
                let memory = match receive.memory {
                    Some(memory) => memory,
                    None => self.memory_for_empty_receive(driver),
                };
                if receive.provided {
                    self.give_block(process, &memory);
                }
                Completion::Received { token, memory, result }
            }
            (Kind::Send, Resource::Connection { send, .. }) => {
                let send = send.take().expect("a send completes once");
                table.account.taken += 1;
                assert!(
                    hash(&send.batch) == send.hash,
                    "{CONTRACT}: the batch of {token:?} changed while in flight"
                );
                let result = send.result.expect("a completed send has a result");
                assert!(!matches!(result, Ok(0)), "{CONTRACT}: a send completed with zero bytes");
                Completion::Sent { token, batch: send.batch, result }
            }
            (kind, resource) => panic!("{CONTRACT}: {kind:?} on {resource:?}"),
        }
    }

    fn make_connection(
        &mut self,
        operation: OperationId,
        end: EndId,
        result: io::Result<()>,
    ) -> io::Result<SocketParts> {
        result?;
        let process = self.table(operation.driver).process;
        if let Some(resource) = self.table(operation.driver).resource(operation) {
            *resource = Resource::Connection { end, receive: None, send: None };
        }
        self.count_socket(process);
        Ok((end, self.address_at(end.peer())))
    }

    /// Returns the memory for a receive that got no data. A driver may or may not supply a block.
    fn memory_for_empty_receive(&mut self, driver: DriverId) -> ReceiveMemory {
        if self.random.once_in(2) {
            return ReceiveMemory::with_len(0);
        }
        self.table(driver).blocks.pop().unwrap_or_default().into()
    }
}

/// One in this many waits is followed by a spurious wake-up.
const SPURIOUS_WAKE_ODDS: usize = 40;
