//! Tests that call simulated drivers directly, without a node. Most run over many seeds, each of which gives
//! the drivers different behaviour.

mod accept;
mod cancellation;
mod connect;
mod contract;
mod release;
mod transfer;

use std::assert_matches;
use std::io;
use std::mem::DropGuard;
use std::net::SocketAddr;

use replink_transport::driver::{Completion, Driver, Registration, Token};
use replink_transport::memory::ReceiveMemory;

use super::{SimDriver, SimListener, SimSocket};
use crate::Random;
use crate::internals::network::{HostId, MILLISECOND, Network, ProcessId, SECOND, address_of};
use crate::internals::trace::{Coverage, Trace};

/// Driver indexes: `NEAR` dials and `FAR` accepts.
const NEAR: usize = 0;
const FAR: usize = 1;

/// The tokens of a connection that [`World::connect`] makes, and of its listener.
const CONNECTION: Token = Token(1);
const LISTENER: Token = Token(2);

type Ended = Completion<SimSocket>;

/// Some drivers, their network and its clock.
struct World {
    network: Network,
    drivers: Vec<SimDriver>,
    random: Random,
}

/// One end of a connection: its registration and its socket.
struct Held {
    registration: Registration,
    socket: SimSocket,
}

impl World {
    /// One driver on the near host, another on the far one.
    fn new(seed: u64) -> Self {
        let network = Network::new(seed, Trace::new(false));
        let drivers = [NEAR, FAR].map(|host| SimDriver::new(&network, host_id(host), process_of(host)));
        Self { network, drivers: drivers.into(), random: Random::new(!seed) }
    }

    fn listen(&mut self, at_most: usize) -> (SimListener, Registration) {
        let listener = SimListener::new(&self.network, host_id(FAR), process_of(FAR));
        let registration = self.drivers[FAR].listen(LISTENER, &listener).unwrap();
        self.drivers[FAR].accept(LISTENER, at_most);
        (listener, registration)
    }

    /// Establishes a connection that is registered at both ends.
    fn connect(&mut self) -> [Held; 2] {
        let _listening = self.listen(1);
        let near = self.drivers[NEAR].connect(CONNECTION, far(), None).unwrap();
        let (mut connected, mut accepted) = (None, None);
        for (_, ended) in self.run(10 * SECOND) {
            match ended {
                Completion::Connected { result, .. } => connected = Some(result.unwrap()),
                Completion::Accepted { result, .. } => accepted = Some(result.unwrap().0),
                other => panic!("{other:?}"),
            }
        }
        let (connected, accepted) = (connected.unwrap(), accepted.unwrap());
        let far = self.drivers[FAR].register(CONNECTION, &accepted).unwrap();
        [Held { registration: near, socket: connected }, Held { registration: far, socket: accepted }]
    }

    /// Runs for `nanos` and returns the completions with their driver indexes.
    fn run(&mut self, nanos: u64) -> Vec<(usize, Ended)> {
        let mut all = Vec::new();
        self.run_with(nanos, |world, index, ended| {
            let _ = world;
            all.push((index, ended));
        });
        all
    }

    /// Runs for `nanos` and passes each completion to `then`.
    fn run_with(&mut self, nanos: u64, mut then: impl FnMut(&mut Self, usize, Ended)) {
        let until = self.network.lock().now() + nanos;
        loop {
            while self.turn(&mut then) {}
            let mut state = self.network.lock();
            if state.now() == until {
                return;
            }
            let next = state.next().map_or(until, |next| next.clamp(state.now(), until));
            state.advance(next);
        }
    }

    /// Polls each driver that has work, and returns whether any had.
    fn turn(&mut self, then: &mut impl FnMut(&mut Self, usize, Ended)) -> bool {
        let mut any = false;
        for index in 0..self.drivers.len() {
            let id = self.drivers[index].id();
            if !self.drivers[index].is_busy() && !self.network.lock().is_due(id) {
                continue;
            }
            any = true;
            self.drivers[index].wait(None, &mut Vec::new()).unwrap();
            while let Some(ended) = self.drivers[index].next() {
                then(self, index, ended);
            }
            while let Some(ended) = self.drivers[index].next_received() {
                assert_matches!(ended, Completion::Received { .. });
                then(self, index, ended);
            }
        }
        any
    }

    /// Starts a receive with a random limit and kind of memory.
    fn receive(&mut self, index: usize, token: Token) {
        let at_most = self.random.pick(&[1, 100, 5_000, 1_000_000]);
        let memory = match self.random.below(3) {
            0 => None,
            1 => Some(ReceiveMemory::with_len(self.random.between(1, 300))),
            _ => Some(ReceiveMemory::with_len(self.random.between(1, 60_000))),
        };
        self.drivers[index].receive(token, memory, at_most);
    }
}

/// Returns the received bytes and recycles the block, if there is one.
fn take(driver: &mut SimDriver, memory: ReceiveMemory, received: usize) -> Vec<u8> {
    let bytes = memory.received(received).collect::<Vec<_>>().concat();
    assert_eq!(bytes.len(), received);
    if let Some(block) = memory.into_block() {
        driver.recycle(block);
    }
    bytes
}

fn host_id(host: usize) -> HostId {
    HostId(u8::try_from(host).unwrap())
}

fn process_of(host: usize) -> ProcessId {
    ProcessId(u32::try_from(host).unwrap() + 1)
}

fn far() -> SocketAddr {
    address_of(host_id(FAR))
}

/// Runs `test` with `count` seeds. Every coverage label in `to_meet` must occur in at least one run.
#[expect(clippy::print_stderr, reason = "prints the seed of a failing test")]
fn for_seeds(count: u64, to_meet: &[&str], mut test: impl FnMut(&mut World)) {
    let mut met = Coverage::new();
    for seed in 0..count {
        let mut world = World::new(seed);
        let on_panic = DropGuard::new(seed, |seed| eprintln!("the seed was {seed}"));
        test(&mut world);
        DropGuard::dismiss(on_panic);
        let state = world.network.lock();
        state.trace.coverage().iter().for_each(|(what, times)| *met.entry(what).or_default() += times);
    }
    for what in to_meet {
        assert!(met.contains_key(what), "no seed met {what:?}: {met:#?}");
    }
}

fn kind_of<T>(result: &io::Result<T>) -> Option<io::ErrorKind> {
    result.as_ref().err().map(io::Error::kind)
}
