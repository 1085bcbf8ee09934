//! The kernel's side of every driver: registrations, and the execution of their operations on [`Tcp`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};

use replink_transport::driver::{Completion, Released, Token};
use replink_transport::memory::{BLOCK_SIZE, Block, ReceiveMemory, SendBatch};

use super::accounting::{Blocks, FILLED, hash};
use super::environment::Environment;
use super::event::NetEvent;
use super::operations::{
    DriverProfile, DriverTable, Kind, Listening, OperationId, Receive, Registered, Resource, Send, SentSoFar,
    SocketParts, happens,
};
use super::tcp::{Readiness, Tcp};
use crate::internals::CONTRACT;
use crate::internals::ids::{DriverId, EndId, HostId, ProcessId};

/// The error that `epoll_ctl` returns when too many descriptors are registered.
const ENOSPC: i32 = 28;

/// The most connections accepted in one step, so that other operations can interleave.
const ACCEPTS_AT_ONCE: usize = 8;

/// One in this many waits is followed by a spurious wake-up.
const SPURIOUS_WAKE_ODDS: usize = 40;

/// The drivers of all shards.
#[derive(Debug, Default)]
pub(crate) struct Drivers {
    tables: BTreeMap<DriverId, DriverTable>,
    added: usize,
    registrations_added: u64,
    blocks: BTreeMap<ProcessId, Blocks>,
    /// The end registered under each token. A link's ID is its token.
    tokens: BTreeMap<(ProcessId, Token), EndId>,
    /// Ends that a driver failed to register.
    registration_failed: BTreeSet<EndId>,
}

impl Drivers {
    // Lookups.

    pub(crate) fn wake(&mut self, driver: DriverId) {
        if let Some(table) = self.tables.get_mut(&driver) {
            table.wake();
        }
    }

    /// Whether the shard of `driver` needs to be polled.
    pub(super) fn is_due(&self, driver: DriverId) -> bool {
        self.tables.get(&driver).is_some_and(DriverTable::is_due)
    }

    /// Returns the end that `process` last registered under `token`.
    pub(super) fn end_of(&self, process: ProcessId, token: Token) -> Option<EndId> {
        self.tokens.get(&(process, token)).copied()
    }

    /// Whether a driver failed to register `end`.
    pub(super) fn failed_to_register(&self, end: EndId) -> bool {
        self.registration_failed.contains(&end)
    }

    // Registration.

    /// Adds a driver for a shard of `process`.
    pub(crate) fn add_driver(&mut self, env: &mut Environment<'_>, process: ProcessId) -> DriverId {
        let profile = DriverProfile::draw(env.random);
        env.note(format_args!("a driver of process {}: {profile:?}", process.0));
        self.added += 1;
        let driver = DriverId(self.added);
        self.tables.insert(driver, DriverTable::new(process, profile));
        driver
    }

    /// Removes a driver and all its registrations.
    pub(crate) fn remove_driver(&mut self, tcp: &mut Tcp, env: &mut Environment<'_>, driver: DriverId) {
        let tokens: Vec<Token> = self.table(driver).registered.keys().copied().collect();
        for token in tokens {
            self.unregister(tcp, env, driver, token);
        }
        let table = self.table(driver);
        table.account.check(0);
        self.tables.remove(&driver);
    }

    pub(crate) fn register_listener(
        &mut self,
        tcp: &mut Tcp,
        driver: DriverId,
        token: Token,
        (host, number): (HostId, u64),
    ) {
        let process = self.table(driver).process;
        let listening = Listening { host, number, wanted: 0, accepted: 0, results: VecDeque::new() };
        self.add_registration(driver, token, Resource::Listener(listening));
        // During a hand-off the previous process may still have the listener registered.
        let before = tcp.listeners.register(host, number, (driver, token));
        let before = before.and_then(|(driver, _)| self.tables.get(&driver)).map(|table| table.process);
        assert!(before != Some(process), "{CONTRACT}: a listener is registered twice");
    }

    /// Starts connecting. A host has one address, so binding to any other `source` fails.
    pub(crate) fn register_connect(
        &mut self,
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
        driver: DriverId,
        token: Token,
        (from, source): (HostId, Option<IpAddr>),
        to: SocketAddr,
    ) -> io::Result<()> {
        if source.is_some_and(|source| source != env.names.address_now(from).ip()) {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }
        let process = self.table(driver).process;
        let end = tcp.connect(env, Some(process), from, to)?;
        self.add_registration(driver, token, Resource::Connecting { end, result: None, taken: false });
        self.set_registration(tcp, driver, token, end);
        Ok(())
    }

    pub(crate) fn register_connection(
        &mut self,
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
        driver: DriverId,
        token: Token,
        end: EndId,
    ) -> io::Result<()> {
        if happens(env.random, env.conditions.register_errors) {
            env.trace.count("registration fails");
            self.registration_failed.insert(end);
            let process = self.table(driver).process;
            self.tokens.insert((process, token), end);
            return Err(io::Error::from_raw_os_error(ENOSPC));
        }
        self.add_registration(driver, token, Resource::Connection { end, receive: None, send: None });
        self.set_registration(tcp, driver, token, end);
        Ok(())
    }

    fn add_registration(&mut self, driver: DriverId, token: Token, resource: Resource) {
        self.registrations_added += 1;
        let number = self.registrations_added;
        let before = self.table(driver).registered.insert(token, Registered { number, resource });
        assert!(before.is_none(), "{CONTRACT}: {token:?} is registered twice");
    }

    fn set_registration(&mut self, tcp: &mut Tcp, driver: DriverId, token: Token, end: EndId) {
        let process = self.table(driver).process;
        self.tokens.insert((process, token), end);
        let registered_as = tcp.register(end, (driver, token));
        assert!(
            registered_as.is_none(),
            "{CONTRACT}: {end:?} is registered twice, the first time as {registered_as:?}"
        );
    }

    /// Queues dropped registrations for removal.
    pub(crate) fn depart(&mut self, driver: DriverId, tokens: Vec<Token>) {
        self.table(driver).departed.extend(tokens);
    }

    pub(crate) fn unregister_departed(&mut self, tcp: &mut Tcp, env: &mut Environment<'_>, driver: DriverId) {
        for token in std::mem::take(&mut self.table(driver).departed) {
            self.unregister(tcp, env, driver, token);
        }
    }

    pub(crate) fn is_busy(&mut self, driver: DriverId) -> bool {
        self.table(driver).is_busy()
    }

    /// Removes the registration for `token` and discards its operations.
    pub(crate) fn unregister(
        &mut self,
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
        driver: DriverId,
        token: Token,
    ) {
        let Some(resource) = self.remove_registration(tcp, driver, token) else { return };
        match resource {
            Resource::Listener(listening) => {
                for (end, _) in listening.results.into_iter().flatten() {
                    env.trace.count("accepted and not taken");
                    tcp.close(env, self, end);
                }
            }
            Resource::Connecting { end, .. } => tcp.close(env, self, end),
            Resource::Connection { end, receive, send } => {
                if receive.is_some() || send.is_some() {
                    env.trace.count("dropped with operations in flight");
                }
                let table = self.table(driver);
                table.account.dropped += u64::from(receive.is_some()) + u64::from(send.is_some());
                if let Some(Receive { memory: Some(memory), provided, .. }) = receive {
                    self.keep_block(driver, memory, provided);
                }
                tcp.close_if_dropped(env, self, end);
            }
        }
    }

    /// Removes `token` from the driver's table and returns what was registered.
    fn remove_registration(&mut self, tcp: &mut Tcp, driver: DriverId, token: Token) -> Option<Resource> {
        let table = self.table(driver);
        let registered = table.registered.remove(&token)?;
        table.to_try.retain(|operation| operation.token != token);
        table.to_receive.retain(|operation| operation.token != token);
        table.ended.retain(|operation| operation.token != token);
        table.arrived.remove(&token);
        match &registered.resource {
            Resource::Listener(listening) => tcp.listeners.unregister(listening.host, (driver, token)),
            Resource::Connecting { end, .. } | Resource::Connection { end, .. } => {
                tcp.clear_registration(*end);
            }
        }
        Some(registered.resource)
    }

    fn table(&mut self, driver: DriverId) -> &mut DriverTable {
        self.tables.get_mut(&driver).expect("the driver exists")
    }

    // Starting and executing operations.

    /// Accepts up to `at_most` connections from now on.
    pub(crate) fn begin_accept(
        &mut self,
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
        driver: DriverId,
        token: Token,
        at_most: usize,
    ) {
        let Resource::Listener(listening) = &mut self.table(driver).find(token).resource else {
            panic!("{CONTRACT}: accept on {token:?}, which is not a listener");
        };
        let continues = listening.accepted < listening.wanted;
        (listening.wanted, listening.accepted) = (at_most, 0);
        // An accept that is already in flight only takes the new limit.
        if at_most > 0 && !continues {
            self.begin(tcp, env, driver, token, Kind::Accept);
        }
    }

    pub(crate) fn begin_receive(
        &mut self,
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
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
        self.begin(tcp, env, driver, token, Kind::Receive);
    }

    pub(crate) fn begin_send(
        &mut self,
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
        driver: DriverId,
        token: Token,
        batch: SendBatch,
    ) {
        assert!(batch.iter().next().is_some() && !batch.is_empty(), "{CONTRACT}: an empty send on {token:?}");
        let table = self.table(driver);
        let Resource::Connection { send, .. } = &mut table.find(token).resource else {
            panic!("{CONTRACT}: a send on {token:?}, which is not a connection");
        };
        assert!(send.is_none(), "{CONTRACT}: a second send was started on {token:?}");
        let hash = hash(&batch);
        *send = Some(Send { batch, hash, result: None });
        table.account.begun += 1;
        self.begin(tcp, env, driver, token, Kind::Send);
    }

    fn begin(
        &mut self,
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
        driver: DriverId,
        token: Token,
        kind: Kind,
    ) {
        let times = self.table(driver).profile.tries_at_once;
        let Some(operation) = self.waiting(driver, token, kind) else { return };
        if self.defer_receive(env, operation) {
            // The receive is attempted in `next_received`.
        } else if happens(env.random, times) {
            self.execute(tcp, env, operation);
        } else {
            self.table(driver).to_try.insert(operation);
        }
    }

    /// Whether a send is in flight on `end`.
    pub(super) fn is_sending(&self, tcp: &Tcp, end: EndId) -> bool {
        let registered_as = tcp.registration(end);
        let on = registered_as.and_then(|(driver, token)| self.tables.get(&driver)?.registered.get(&token));
        on.is_some_and(|on| matches!(&on.resource, Resource::Connection { send: Some(_), .. }))
    }

    fn waiting(&mut self, driver: DriverId, token: Token, kind: Kind) -> Option<OperationId> {
        let registered = self.tables.get(&driver)?.registered.get(&token)?;
        let registration = registered.number;
        registered.is_pending(kind).then_some(OperationId { driver, token, registration, kind })
    }

    fn operation_ready(&mut self, tcp: &mut Tcp, env: &mut Environment<'_>, operation: OperationId) {
        let times = self.table(operation.driver).profile.executes_in_background;
        if self.defer_receive(env, operation) {
            return;
        }
        if !happens(env.random, times) {
            self.table(operation.driver).to_try.insert(operation);
        } else if happens(env.random, env.conditions.lateness.0) {
            env.trace.count("operation executed late");
            let at = env.after_lateness();
            env.schedule(at, NetEvent::Execute(operation));
        } else {
            self.execute(tcp, env, operation);
        }
    }

    /// Randomly defers a long receive until the shard calls `next_received`. Returns whether it did.
    fn defer_receive(&mut self, env: &mut Environment<'_>, operation: OperationId) -> bool {
        let table = self.table(operation.driver);
        let is_deferred = table.is_long(operation)
            && (env.conditions.receives_on_demand || happens(env.random, table.profile.defers_receives));
        if is_deferred {
            self.table(operation.driver).to_receive.insert(operation);
        }
        is_deferred
    }

    /// Executes `operation` if it is still pending and would not block.
    pub(super) fn execute(&mut self, tcp: &mut Tcp, env: &mut Environment<'_>, operation: OperationId) {
        if self.waiting(operation.driver, operation.token, operation.kind) != Some(operation) {
            return;
        }
        let table = self.table(operation.driver);
        table.to_try.remove(&operation);
        table.to_receive.remove(&operation);
        match operation.kind {
            Kind::Accept => self.execute_accept(tcp, env, operation),
            Kind::Connect => self.execute_connect(tcp, env, operation),
            Kind::Receive => self.execute_receive(tcp, env, operation),
            Kind::Send => self.execute_send(tcp, env, operation),
        }
    }

    fn execute_accept(&mut self, tcp: &mut Tcp, env: &mut Environment<'_>, operation: OperationId) {
        let Some(Resource::Listener(listening)) = self.table(operation.driver).resource(operation) else {
            return;
        };
        let (host, number, room) = (listening.host, listening.number, listening.wanted - listening.accepted);
        if !tcp.listeners.is_open(host, number) {
            return;
        }
        let most = env.random.between(1, room.min(ACCEPTS_AT_ONCE));
        let process = self.table(operation.driver).process;
        for _ in 0..most {
            let result = tcp.accept(env, self, host, Some(process));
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
            self.complete(env, operation);
        }
        if room > most {
            self.operation_ready(tcp, env, operation);
        } else if tcp.listeners.has_backlog(host) {
            env.trace.count("accept: limit reached with a backlog");
        }
    }

    fn execute_connect(&mut self, tcp: &Tcp, env: &mut Environment<'_>, operation: OperationId) {
        let Some(&mut Resource::Connecting { end, .. }) = self.table(operation.driver).resource(operation)
        else {
            return;
        };
        let outcome = tcp.connected(end);
        if outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return;
        }
        if let Some(Resource::Connecting { result, .. }) = self.table(operation.driver).resource(operation) {
            *result = Some(outcome);
        }
        self.complete(env, operation);
    }

    fn execute_receive(&mut self, tcp: &mut Tcp, env: &mut Environment<'_>, operation: OperationId) {
        let table = self.table(operation.driver);
        let Some(Resource::Connection { end, receive, .. }) = table.resource(operation) else { return };
        let (end, Some(mut receive)) = (*end, receive.take()) else { return };
        receive.result = self.try_receive(tcp, env, operation.driver, end, &mut receive);
        let is_done = receive.result.is_some();
        let back = Some(receive);
        if let Some(Resource::Connection { receive, .. }) = self.table(operation.driver).resource(operation) {
            *receive = back;
        }
        if is_done {
            self.complete(env, operation);
        }
    }

    fn try_receive(
        &mut self,
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
        driver: DriverId,
        end: EndId,
        receive: &mut Receive,
    ) -> Option<io::Result<usize>> {
        let room = receive.memory.as_ref().map_or(BLOCK_SIZE, ReceiveMemory::room);
        let len = match tcp.readable(env, end, room.min(receive.at_most)) {
            Ok(0) => return Some(Ok(0)),
            Ok(len) => len,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
            Err(error) => return Some(Err(error)),
        };
        let table = self.table(driver);
        let memory = receive.memory.get_or_insert_with(|| table.blocks.pop().unwrap_or_default().into());
        tcp.read(env, end, len, |bytes| {
            let [first, second] = memory.slices();
            let (head, tail) = bytes.split_at(bytes.len().min(first.len()));
            first[..head.len()].copy_from_slice(head);
            second[..tail.len()].copy_from_slice(tail);
            len
        });
        if len < room {
            env.trace.count("receive did not fill its buffer");
        }
        Some(Ok(len))
    }

    fn execute_send(&mut self, tcp: &mut Tcp, env: &mut Environment<'_>, operation: OperationId) {
        let table = self.table(operation.driver);
        let Some(Resource::Connection { end, send, .. }) = table.resource(operation) else { return };
        let (end, Some(mut send)) = (*end, send.take()) else { return };
        send.result = Self::try_send(tcp, env, end, &send);
        let is_done = send.result.is_some();
        let back = Some(send);
        if let Some(Resource::Connection { send, .. }) = self.table(operation.driver).resource(operation) {
            *send = back;
        }
        if is_done {
            self.complete(env, operation);
        }
    }

    fn try_send(
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
        end: EndId,
        send: &Send,
    ) -> Option<io::Result<usize>> {
        let slices: Vec<IoSlice<'_>> = send.batch.iter().map(IoSlice::new).collect();
        match tcp.write(env, end, &slices) {
            Ok(taken) => {
                if taken < send.batch.len() {
                    env.trace.count("batch partly sent");
                }
                Some(Ok(env.hooks.reported_len(end, taken)))
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
            Err(error) => Some(Err(error)),
        }
    }

    // Completions.

    /// Queues the completion of an executed operation, now or after a delay.
    fn complete(&mut self, env: &mut Environment<'_>, operation: OperationId) {
        if happens(env.random, env.conditions.lateness.0) {
            env.trace.count("completion comes late");
            let at = env.after_lateness();
            env.schedule(at, NetEvent::Complete(operation));
        } else {
            self.push_completion(operation);
        }
    }

    pub(super) fn push_completion(&mut self, operation: OperationId) {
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
    pub(crate) fn wait(
        &mut self,
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
        driver: DriverId,
        arrived: &mut Vec<Token>,
    ) {
        let table = self.table(driver);
        table.woken = false;
        let mut to_try: Vec<_> = std::mem::take(&mut table.to_try).into_iter().collect();
        while !to_try.is_empty() {
            let which = env.random.below(to_try.len());
            self.execute(tcp, env, to_try.swap_remove(which));
        }
        if happens(env.random, SPURIOUS_WAKE_ODDS) {
            env.trace.count("spurious wake-up");
            let at = env.after_lateness();
            env.schedule(at, NetEvent::SpuriousWake(driver));
        }
        let invents_arrivals = env.hooks.invents_arrivals();
        arrived.extend(self.readable_deferred(tcp, driver));
        let in_flight = self.table(driver).in_flight();
        let table = self.table(driver);
        table.account.check(in_flight);
        arrived.extend(std::mem::take(&mut table.arrived));
        if invents_arrivals {
            arrived.extend(table.registered.keys());
        }
        let ended = table.ended.len() as u64;
        env.trace.mix(ended);
    }

    /// Returns the readable connections that have a deferred receive.
    fn readable_deferred(&self, tcp: &Tcp, driver: DriverId) -> Vec<Token> {
        let Some(table) = self.tables.get(&driver) else { return Vec::new() };
        let has_something = |operation: &&OperationId| {
            let on = table.registered.get(&operation.token).map(|registered| &registered.resource);
            let Some(Resource::Connection { end, .. }) = on else { return false };
            tcp.is_readable(*end)
        };
        table.to_receive.iter().filter(has_something).map(|operation| operation.token).collect()
    }

    /// Returns any one completion other than a long receive.
    pub(crate) fn next_completion(
        &mut self,
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
        driver: DriverId,
    ) -> Option<Completion<SocketParts>> {
        self.next_ended(tcp, env, driver, false)
    }

    /// Returns the next completed long receive, executing deferred receives as needed.
    pub(crate) fn next_received(
        &mut self,
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
        driver: DriverId,
    ) -> Option<Completion<SocketParts>> {
        loop {
            if let Some(completion) = self.next_ended(tcp, env, driver, true) {
                return Some(completion);
            }
            let waiting: Vec<_> = self.table(driver).to_receive.iter().copied().collect();
            if waiting.is_empty() {
                return None;
            }
            env.trace.count("deferred receive");
            let which = env.random.below(waiting.len());
            self.execute(tcp, env, waiting[which]);
        }
    }

    fn next_ended(
        &mut self,
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
        driver: DriverId,
        long: bool,
    ) -> Option<Completion<SocketParts>> {
        let table = self.table(driver);
        let (ended, pauses) = (table.ended.clone(), table.profile.pauses);
        let ended: Vec<_> = ended.into_iter().filter(|&operation| table.is_long(operation) == long).collect();
        if ended.is_empty() || (env.conditions.drivers_pause && happens(env.random, pauses)) {
            return None;
        }
        let which = env.random.below(ended.len());
        if which > 0 {
            env.trace.count("completion out of order");
        }
        let operation = ended[which];
        let table = self.table(driver);
        let index = table.ended.iter().position(|&other| other == operation);
        index.map(|index| table.ended.remove(index));
        env.trace.mix(operation.token.0 << 8 | operation.kind as u64);
        Some(self.take(tcp, env, operation))
    }

    fn take(
        &mut self,
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
        operation: OperationId,
    ) -> Completion<SocketParts> {
        let (driver, token) = (operation.driver, operation.token);
        let table = self.table(driver);
        let process = table.process;
        let on = table.resource(operation).expect("a completed operation is still registered");
        match (operation.kind, on) {
            (Kind::Accept, Resource::Listener(listening)) => {
                let result = listening.results.pop_front().expect("each accept completion has a result");
                let result = result.map(|(end, peer)| ((end, peer), peer));
                if result.is_ok() {
                    self.count_socket(tcp, process);
                }
                Completion::Accepted { token, result }
            }
            (Kind::Connect, Resource::Connecting { end, result, taken }) => {
                let (end, result) = (*end, result.take().expect("a completed connect has a result"));
                *taken = true;
                Completion::Connected { token, result: self.make_connection(tcp, operation, end, result) }
            }
            (Kind::Receive, Resource::Connection { receive, .. }) => {
                let receive = receive.take().expect("a receive completes once");
                table.account.taken += 1;
                table.arrived.remove(&token);
                let result = receive.result.expect("a completed receive has a result");
                let memory = match receive.memory {
                    Some(memory) => memory,
                    None => self.memory_for_empty_receive(env, driver),
                };
                if receive.provided {
                    self.give_block(env, process, &memory);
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
        tcp: &mut Tcp,
        operation: OperationId,
        end: EndId,
        result: io::Result<()>,
    ) -> io::Result<SocketParts> {
        result?;
        let process = self.table(operation.driver).process;
        if let Some(resource) = self.table(operation.driver).resource(operation) {
            *resource = Resource::Connection { end, receive: None, send: None };
        }
        self.count_socket(tcp, process);
        Ok((end, tcp.address_at(end.peer())))
    }

    /// Returns the memory for a receive that got no data. A driver may or may not supply a block.
    fn memory_for_empty_receive(&mut self, env: &mut Environment<'_>, driver: DriverId) -> ReceiveMemory {
        if env.random.once_in(2) {
            return ReceiveMemory::with_len(0);
        }
        self.table(driver).blocks.pop().unwrap_or_default().into()
    }

    // Releasing a connection to another shard.

    /// Cancels the operations on `token`, unregisters it, and returns their memory and progress.
    pub(crate) fn release(
        &mut self,
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
        driver: DriverId,
        token: Token,
    ) -> Released {
        self.table(driver).find(token);
        let is_connection = matches!(self.table(driver).find(token).resource, Resource::Connection { .. });
        if !is_connection {
            // A listener or a connection attempt has nothing to pass on.
            self.unregister(tcp, env, driver, token);
            return Released::default();
        }
        let Some(Resource::Connection { end, receive, send }) = self.remove_registration(tcp, driver, token)
        else {
            return Released::default();
        };
        if receive.is_some() || send.is_some() {
            env.trace.count("released with operations in flight");
        }
        self.table(driver).account.released += u64::from(receive.is_some()) + u64::from(send.is_some());
        let received = receive.map(|receive| self.cancel_receive(tcp, env, driver, end, receive));
        let sent = send.map(|send| Self::cancel_send(tcp, env, token, end, send));
        tcp.close_if_dropped(env, self, end);
        let received = received.and_then(|receive| {
            let len = receive.result.and_then(Result::ok).unwrap_or(0);
            if receive.provided {
                let process = self.table(driver).process;
                receive.memory.iter().for_each(|memory| self.give_block(env, process, memory));
            }
            if len > 0 {
                env.trace.count("released with received bytes");
            }
            receive.memory.map(|memory| (memory, len))
        });
        Released { received, sent }
    }

    /// Cancels a receive, which may still complete first.
    fn cancel_receive(
        &mut self,
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
        driver: DriverId,
        end: EndId,
        mut receive: Receive,
    ) -> Receive {
        if receive.result.is_none() && env.random.once_in(2) {
            receive.result = self.try_receive(tcp, env, driver, end, &mut receive);
        }
        receive
    }

    /// Cancels a send, which may still write some bytes first.
    fn cancel_send(
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
        token: Token,
        end: EndId,
        mut send: Send,
    ) -> SentSoFar {
        if send.result.is_none() && env.random.once_in(2) {
            send.result = Self::try_send(tcp, env, end, &send);
        }
        assert!(hash(&send.batch) == send.hash, "{CONTRACT}: the batch of {token:?} changed while in flight");
        (send.batch, send.result.unwrap_or(Ok(0)))
    }

    // Receive blocks.

    /// Counts a driver's block lent to a shard of `process`, and checks that blocks are not leaking.
    fn give_block(&mut self, env: &mut Environment<'_>, process: ProcessId, memory: &ReceiveMemory) {
        if memory.room() == 0 {
            return;
        }
        env.trace.count("block provided");
        self.blocks.entry(process).or_default().lend();
    }

    /// Takes back a block from a shard.
    pub(crate) fn recycle(&mut self, env: &mut Environment<'_>, driver: DriverId, mut block: Block) {
        env.trace.count("block recycled");
        // Poison the block to expose reads after recycling. Filling all of it every time would be too slow.
        let len = if env.random.once_in(32) { block.len() } else { FILLED };
        block[..len].fill(0xa5);
        let table = self.table(driver);
        table.blocks.push(block);
        let process = table.process;
        self.blocks.entry(process).or_default().back += 1;
    }

    /// Returns the block of a dropped receive to the pool. It counts as recycled if the shard had supplied
    /// it.
    fn keep_block(&mut self, driver: DriverId, memory: ReceiveMemory, provided: bool) {
        let Some(block) = memory.into_block() else { return };
        let table = self.table(driver);
        table.blocks.push(block);
        let process = table.process;
        self.blocks.entry(process).or_default().back += u64::from(!provided);
    }

    /// Counts a new socket of `process`, which allows it to keep one more block.
    fn count_socket(&mut self, tcp: &mut Tcp, process: ProcessId) {
        self.blocks.entry(process).or_default().sockets += 1;
        tcp.add_held(process);
    }
}

impl Readiness for Drivers {
    fn becomes_ready(
        &mut self,
        tcp: &mut Tcp,
        env: &mut Environment<'_>,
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
                self.operation_ready(tcp, env, operation);
            }
        }
    }
}
