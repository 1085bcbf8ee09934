//! Operations are begun, and carried out once that is possible.

use std::io::{self, IoSlice};

use replink_transport::driver::Token;
use replink_transport::memory::{BLOCK_SIZE, ReceiveMemory, SendBatch};

use super::account::hash;
use super::{Kind, OperationId, Receive, Resource, Send, happens};
use crate::defects::Defect;
use crate::network::event::NetEvent;
use crate::network::{DriverId, EndId, State};
use crate::rules::CONTRACT;

impl State {
    /// Accepts up to `at_most` connections from now on.
    pub(crate) fn begin_accept(&mut self, driver: DriverId, token: Token, at_most: usize) {
        let Resource::Listener(listening) = &mut self.table(driver).find(token).resource else {
            panic!("{CONTRACT}: accept on {token:?}, which is not a listener");
        };
        let continues = listening.accepted < listening.wanted;
        (listening.wanted, listening.accepted) = (at_most, 0);
        // An accept that is already in flight only takes the new limit.
        if at_most > 0 && !continues {
            self.begin(driver, token, Kind::Accept);
        }
    }

    pub(crate) fn begin_receive(
        &mut self,
        driver: DriverId,
        token: Token,
        memory: Option<ReceiveMemory>,
        at_most: usize,
    ) {
        assert!(at_most > 0, "{CONTRACT}: a receive of zero bytes on {token:?}");
        assert!(
            memory.as_ref().is_none_or(|memory| memory.room() > 0),
            "{CONTRACT}: a receive into an empty buffer on {token:?}"
        );
        let table = self.table(driver);
        let Resource::Connection { receive, .. } = &mut table.find(token).resource else {
            panic!("{CONTRACT}: a receive on {token:?}, which is not a connection");
        };
        assert!(receive.is_none(), "{CONTRACT}: a second receive was started on {token:?}");
        let provided = memory.is_none();
        *receive = Some(Receive { memory, provided, at_most, result: None });
        table.account.begun += 1;
        self.begin(driver, token, Kind::Receive);
    }

    pub(crate) fn begin_send(&mut self, driver: DriverId, token: Token, batch: SendBatch) {
        assert!(batch.iter().next().is_some() && !batch.is_empty(), "{CONTRACT}: an empty send on {token:?}");
        let table = self.table(driver);
        let Resource::Connection { send, .. } = &mut table.find(token).resource else {
            panic!("{CONTRACT}: a send on {token:?}, which is not a connection");
        };
        assert!(send.is_none(), "{CONTRACT}: a second send was started on {token:?}");
        let hash = hash(&batch);
        *send = Some(Send { batch, hash, result: None });
        table.account.begun += 1;
        self.begin(driver, token, Kind::Send);
    }

    fn begin(&mut self, driver: DriverId, token: Token, kind: Kind) {
        let times = self.table(driver).profile.tries_at_once;
        let Some(operation) = self.waiting(driver, token, kind) else { return };
        if self.defer_receive(operation) {
            // The receive is attempted in `next_received`.
        } else if happens(&mut self.random, times) {
            self.execute(operation);
        } else {
            self.table(driver).to_try.insert(operation);
        }
    }

    /// Whether a send is in flight on `end`.
    pub(in crate::network) fn is_sending(&self, end: EndId) -> bool {
        let registered_as =
            self.connections.get(&end.connection).and_then(|found| found.ends[end.side].registered_as);
        let on = registered_as.and_then(|(driver, token)| self.tables.get(&driver)?.registered.get(&token));
        on.is_some_and(|on| matches!(&on.resource, Resource::Connection { send: Some(_), .. }))
    }

    fn waiting(&mut self, driver: DriverId, token: Token, kind: Kind) -> Option<OperationId> {
        let registered = self.tables.get(&driver)?.registered.get(&token)?;
        let registration = registered.number;
        registered.is_pending(kind).then_some(OperationId { driver, token, registration, kind })
    }

    /// Handles readiness of the socket registered as `token`.
    pub(in crate::network) fn becomes_ready(
        &mut self,
        driver: DriverId,
        token: Token,
        readable: bool,
        writable: bool,
    ) {
        let table = self.table(driver);
        let on = table.registered.get(&token).map(|registered| &registered.resource);
        if let Some(Resource::Connection { receive, .. }) = on
            && readable
            && (receive.is_some() || table.profile.sees_unread)
        {
            table.arrived.insert(token);
        }
        let kinds = [
            (Kind::Accept, readable),
            (Kind::Connect, true),
            (Kind::Receive, readable),
            (Kind::Send, writable),
        ];
        for (kind, _) in kinds.into_iter().filter(|&(_, ready)| ready) {
            if let Some(operation) = self.waiting(driver, token, kind) {
                self.operation_ready(operation);
            }
        }
    }

    fn operation_ready(&mut self, operation: OperationId) {
        let times = self.table(operation.driver).profile.executes_in_background;
        if self.defer_receive(operation) {
            return;
        }
        if !happens(&mut self.random, times) {
            self.table(operation.driver).to_try.insert(operation);
        } else if happens(&mut self.random, self.conditions.lateness.0) {
            self.trace.count("operation executed late");
            let at = self.after_lateness();
            self.schedule(at, NetEvent::Execute(operation));
        } else {
            self.execute(operation);
        }
    }

    /// Randomly defers a long receive until the shard calls `next_received`. Returns whether it did.
    fn defer_receive(&mut self, operation: OperationId) -> bool {
        let table = self.table(operation.driver);
        let times = if table.is_long(operation) { table.profile.defers_receives } else { 0 };
        let is_left = happens(&mut self.random, times);
        if is_left {
            self.table(operation.driver).to_receive.insert(operation);
        }
        is_left
    }

    pub(super) fn after_lateness(&mut self) -> u64 {
        self.now + 1 + self.random.below(self.conditions.lateness.1) as u64
    }

    /// Executes `operation` if it is still pending and would not block.
    pub(in crate::network) fn execute(&mut self, operation: OperationId) {
        if self.waiting(operation.driver, operation.token, operation.kind) != Some(operation) {
            return;
        }
        let table = self.table(operation.driver);
        table.to_try.remove(&operation);
        table.to_receive.remove(&operation);
        match operation.kind {
            Kind::Accept => self.execute_accept(operation),
            Kind::Connect => self.execute_connect(operation),
            Kind::Receive => self.execute_receive(operation),
            Kind::Send => self.execute_send(operation),
        }
    }

    fn execute_accept(&mut self, operation: OperationId) {
        let Some(Resource::Listener(listening)) = self.table(operation.driver).resource(operation) else {
            return;
        };
        let (host, number, room) = (listening.host, listening.number, listening.wanted - listening.accepted);
        if self.listeners.get(&host).is_none_or(|listener| listener.number != number) {
            return;
        }
        let most = self.random.between(1, room.min(ACCEPTS_AT_ONCE));
        let process = self.table(operation.driver).process;
        for _ in 0..most {
            let result = self.accept(host, Some(process));
            if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
                return;
            }
            let Some(Resource::Listener(listening)) = self.table(operation.driver).resource(operation) else {
                return;
            };
            listening.results.push_back(result);
            listening.accepted += 1;
            assert!(
                listening.accepted <= listening.wanted,
                "{CONTRACT}: accepted more connections than requested"
            );
            self.complete(operation);
        }
        if room > most {
            self.operation_ready(operation);
        } else if self.listeners.get(&host).is_some_and(|listener| !listener.backlog.is_empty()) {
            self.trace.count("accept: limit reached with a backlog");
        }
    }

    fn execute_connect(&mut self, operation: OperationId) {
        let Some(&mut Resource::Connecting { end, .. }) = self.table(operation.driver).resource(operation)
        else {
            return;
        };
        let outcome = self.connected(end);
        if outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return;
        }
        if let Some(Resource::Connecting { result, .. }) = self.table(operation.driver).resource(operation) {
            *result = Some(outcome);
        }
        self.complete(operation);
    }

    fn execute_receive(&mut self, operation: OperationId) {
        let table = self.table(operation.driver);
        let Some(Resource::Connection { end, receive, .. }) = table.resource(operation) else { return };
        let (end, Some(mut receive)) = (*end, receive.take()) else { return };
        receive.result = self.try_receive(operation.driver, end, &mut receive);
        let is_done = receive.result.is_some();
        let back = Some(receive);
        if let Some(Resource::Connection { receive, .. }) = self.table(operation.driver).resource(operation) {
            *receive = back;
        }
        if is_done {
            self.complete(operation);
        }
    }

    pub(super) fn try_receive(
        &mut self,
        driver: DriverId,
        end: EndId,
        receive: &mut Receive,
    ) -> Option<io::Result<usize>> {
        let room = receive.memory.as_ref().map_or(BLOCK_SIZE, ReceiveMemory::room);
        let len = match self.readable(end, room.min(receive.at_most)) {
            Ok(0) => return Some(Ok(0)),
            Ok(len) => len,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
            Err(error) => return Some(Err(error)),
        };
        let table = self.table(driver);
        let memory = receive.memory.get_or_insert_with(|| table.blocks.pop().unwrap_or_default().into());
        self.read(end, len, |bytes| {
            let [first, second] = memory.slices();
            let (head, tail) = bytes.split_at(bytes.len().min(first.len()));
            first[..head.len()].copy_from_slice(head);
            second[..tail.len()].copy_from_slice(tail);
            len
        });
        if len < room {
            self.trace.count("receive did not fill its buffer");
        }
        Some(Ok(len))
    }

    fn execute_send(&mut self, operation: OperationId) {
        let table = self.table(operation.driver);
        let Some(Resource::Connection { end, send, .. }) = table.resource(operation) else { return };
        let (end, Some(mut send)) = (*end, send.take()) else { return };
        send.result = self.try_send(end, &send);
        let is_done = send.result.is_some();
        let back = Some(send);
        if let Some(Resource::Connection { send, .. }) = self.table(operation.driver).resource(operation) {
            *send = back;
        }
        if is_done {
            self.complete(operation);
        }
    }

    pub(super) fn try_send(&mut self, end: EndId, send: &Send) -> Option<io::Result<usize>> {
        let slices: Vec<IoSlice<'_>> = send.batch.iter().map(IoSlice::new).collect();
        match self.write(end, &slices) {
            Ok(taken) => {
                if taken < send.batch.len() {
                    self.trace.count("batch partly sent");
                }
                let again = taken > 1 && self.path.has_records(end) && self.has(Defect::BytesSentAgain);
                Some(Ok(taken - usize::from(again)))
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
            Err(error) => Some(Err(error)),
        }
    }
}

/// The most connections accepted in one step, so that other operations can interleave.
const ACCEPTS_AT_ONCE: usize = 8;
