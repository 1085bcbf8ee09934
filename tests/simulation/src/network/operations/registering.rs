//! What is registered with a driver, until it is not any more.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};

use replink_transport::driver::Token;

use super::{DriverProfile, DriverTable, Listening, Receive, Registered, Resource};
use crate::network::{DriverId, EndId, HostId, ProcessId, State};
use crate::rules::CONTRACT;

impl State {
    /// Adds a driver for a shard of `process`.
    pub(crate) fn add_driver(&mut self, process: ProcessId) -> DriverId {
        let profile = DriverProfile::draw(&mut self.random);
        self.note(format_args!("a driver of process {}: {profile:?}", process.0));
        self.drivers += 1;
        let driver = DriverId(self.drivers);
        self.tables.insert(driver, DriverTable::new(process, profile));
        driver
    }

    /// Removes a driver and all its registrations.
    pub(crate) fn remove_driver(&mut self, driver: DriverId) {
        let tokens: Vec<Token> = self.table(driver).registered.keys().copied().collect();
        for token in tokens {
            self.unregister(driver, token);
        }
        let table = self.table(driver);
        table.account.check(0);
        self.tables.remove(&driver);
    }

    pub(crate) fn register_listener(
        &mut self,
        driver: DriverId,
        token: Token,
        (host, number): (HostId, u64),
    ) {
        let process = self.table(driver).process;
        let listening = Listening { host, number, wanted: 0, accepted: 0, results: VecDeque::new() };
        self.add_registration(driver, token, Resource::Listener(listening));
        let listener = self.listeners.get_mut(&host).filter(|listener| listener.number == number);
        if let Some(listener) = listener {
            // During a hand-off the previous process may still have the listener registered.
            let before = listener.registered_as.replace((driver, token));
            let before = before.and_then(|(driver, _)| self.tables.get(&driver)).map(|table| table.process);
            assert!(before != Some(process), "{CONTRACT}: a listener is registered twice");
        }
    }

    /// Starts connecting. A host has one address, so binding to any other `source` fails.
    pub(crate) fn register_connect(
        &mut self,
        driver: DriverId,
        token: Token,
        (from, source): (HostId, Option<IpAddr>),
        to: SocketAddr,
    ) -> io::Result<()> {
        if source.is_some_and(|source| source != self.address_now(from).ip()) {
            return Err(Self::error(io::ErrorKind::AddrNotAvailable));
        }
        let process = self.table(driver).process;
        let end = self.connect(Some(process), from, to)?;
        self.add_registration(driver, token, Resource::Connecting { end, result: None, taken: false });
        self.set_registration(driver, token, end);
        Ok(())
    }

    pub(crate) fn register_connection(
        &mut self,
        driver: DriverId,
        token: Token,
        end: EndId,
    ) -> io::Result<()> {
        if super::happens(&mut self.random, self.conditions.register_errors) {
            self.trace.count("registration fails");
            self.registration_failed.insert(end);
            let process = self.table(driver).process;
            self.tokens.insert((process, token), end);
            return Err(io::Error::from_raw_os_error(ENOSPC));
        }
        self.add_registration(driver, token, Resource::Connection { end, receive: None, send: None });
        self.set_registration(driver, token, end);
        Ok(())
    }

    fn add_registration(&mut self, driver: DriverId, token: Token, resource: Resource) {
        self.registrations += 1;
        let number = self.registrations;
        let before = self.table(driver).registered.insert(token, Registered { number, resource });
        assert!(before.is_none(), "{CONTRACT}: {token:?} is registered twice");
    }

    fn set_registration(&mut self, driver: DriverId, token: Token, end: EndId) {
        let process = self.table(driver).process;
        self.tokens.insert((process, token), end);
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        let registered_as = connection.ends[end.side].registered_as.replace((driver, token));
        assert!(
            registered_as.is_none(),
            "{CONTRACT}: {end:?} is registered twice, the first time as {registered_as:?}"
        );
    }

    /// Queues dropped registrations for removal.
    pub(crate) fn depart(&mut self, driver: DriverId, tokens: Vec<Token>) {
        self.table(driver).departed.extend(tokens);
    }

    pub(crate) fn unregister_departed(&mut self, driver: DriverId) {
        for token in std::mem::take(&mut self.table(driver).departed) {
            self.unregister(driver, token);
        }
    }

    pub(crate) fn is_busy(&mut self, driver: DriverId) -> bool {
        self.table(driver).is_busy()
    }

    /// Removes the registration for `token` and discards its operations.
    pub(crate) fn unregister(&mut self, driver: DriverId, token: Token) {
        let Some(resource) = self.remove_registration(driver, token) else { return };
        match resource {
            Resource::Listener(listening) => {
                for (end, _) in listening.results.into_iter().flatten() {
                    self.trace.count("accepted and not taken");
                    self.close(end);
                }
            }
            Resource::Connecting { end, .. } => self.close(end),
            Resource::Connection { end, receive, send } => {
                if receive.is_some() || send.is_some() {
                    self.trace.count("dropped with operations in flight");
                }
                let table = self.table(driver);
                table.account.dropped += u64::from(receive.is_some()) + u64::from(send.is_some());
                if let Some(Receive { memory: Some(memory), provided, .. }) = receive {
                    self.keep_block(driver, memory, provided);
                }
                self.close_if_dropped(end);
            }
        }
    }

    /// Removes `token` from the driver's table and returns what was registered.
    pub(super) fn remove_registration(&mut self, driver: DriverId, token: Token) -> Option<Resource> {
        let table = self.table(driver);
        let registered = table.registered.remove(&token)?;
        table.to_try.retain(|operation| operation.token != token);
        table.to_receive.retain(|operation| operation.token != token);
        table.ended.retain(|operation| operation.token != token);
        table.arrived.remove(&token);
        match &registered.resource {
            Resource::Listener(listening) => {
                let registered_as = Some((driver, token));
                let listener = self.listeners.get_mut(&listening.host);
                if let Some(listener) = listener.filter(|listener| listener.registered_as == registered_as) {
                    listener.registered_as = None;
                }
            }
            Resource::Connecting { end, .. } | Resource::Connection { end, .. } => {
                if let Some(connection) = self.connections.get_mut(&end.connection) {
                    connection.ends[end.side].registered_as = None;
                }
            }
        }
        Some(registered.resource)
    }

    /// Handles `process` dropping a socket. The end closes once it has neither a socket nor a registration.
    pub(crate) fn drop_socket(&mut self, end: EndId, process: ProcessId) {
        let Some(connection) = self.connections.get_mut(&end.connection) else { return };
        let this = &mut connection.ends[end.side];
        if this.process != Some(process) && !this.others.is_empty() {
            return this.others.retain(|&other| other != process);
        }
        // If the successor refuses a link, ownership reverts to the previous process.
        if let Some(other) = this.others.pop() {
            this.process = Some(other);
            return;
        }
        this.dropped = true;
        if this.registered_as.is_none() {
            self.close(end);
        }
    }

    pub(super) fn close_if_dropped(&mut self, end: EndId) {
        let connection = self.connections.get(&end.connection);
        if connection.is_some_and(|connection| connection.ends[end.side].dropped) {
            self.close(end);
        }
    }

    pub(super) fn table(&mut self, driver: DriverId) -> &mut DriverTable {
        self.tables.get_mut(&driver).expect("the driver exists")
    }
}

/// The error that `epoll_ctl` returns when too many descriptors are registered.
const ENOSPC: i32 = 28;
