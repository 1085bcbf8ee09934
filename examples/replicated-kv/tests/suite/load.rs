//! Background clients that put, get and delete continuously, and record a history.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use replink_tests::random::Random;

use super::{
    Action, Cluster, Failure, History, Operation, Outcome, Response, TIMEOUT, Verdict, check, request,
    wait_for,
};

const CLIENTS: u64 = 8;
const KEYS: u64 = 12;

/// A short request timeout, because the chosen replica may be frozen.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause between a client's operations, which keeps the history small enough to check.
const PAUSE: Duration = Duration::from_millis(4);

pub(crate) struct Load {
    pub(crate) history: Arc<History>,
    addresses: Arc<Mutex<Vec<SocketAddr>>>,
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts the clients, which spread their requests over all replicas.
    pub(crate) fn start(cluster: &Cluster) -> Self {
        let mut load = Self {
            history: Arc::default(),
            addresses: Arc::new(Mutex::new(cluster.addresses())),
            stop: Arc::default(),
            clients: Vec::new(),
        };
        let values = Arc::new(AtomicU64::new(1));
        for client in 0..CLIENTS {
            let (history, addresses) = (Arc::clone(&load.history), Arc::clone(&load.addresses));
            let (stop, values) = (Arc::clone(&load.stop), Arc::clone(&values));
            load.clients.push(thread::spawn(move || run(client, &history, &addresses, &stop, &values)));
        }
        load.wait_for_writes(30);
        load
    }

    /// Updates the clients' address list after a replica was restarted, added or removed.
    pub(crate) fn update_addresses(&self, cluster: &Cluster) {
        *self.addresses.lock().unwrap_or_else(PoisonError::into_inner) = cluster.addresses();
    }

    /// Waits until `count` writes that started after this call have been acknowledged.
    pub(crate) fn wait_for_writes(&self, count: usize) {
        let now = Instant::now();
        wait_for("acknowledged writes", TIMEOUT, || (self.history.written_since(now) >= count).then_some(()));
    }

    /// Stops the clients, reads every key at every replica, and asserts that the history is linearizable.
    pub(crate) fn finish(mut self, cluster: &Cluster) {
        self.wait_for_writes(30);
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            client.join().unwrap();
        }
        for key in 0..KEYS {
            for &address in &cluster.addresses() {
                let read = wait_for("a final read", TIMEOUT, || {
                    perform(address, key, Action::Get).filter(|read| read.outcome != Outcome::Unknown)
                });
                self.history.add(read);
            }
        }
        let operations = self.history.operations();
        let unknown = operations.iter().filter(|done| done.outcome == Outcome::Unknown).count();
        println!("{} operations, {unknown} with an unknown outcome", operations.len());
        let begun = Instant::now();
        match check(&operations) {
            Verdict::Linearizable => println!("checked in {:?}", begun.elapsed()),
            verdict => panic!("{verdict:#?}"),
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn run(
    client: u64,
    history: &History,
    addresses: &Mutex<Vec<SocketAddr>>,
    stop: &AtomicBool,
    values: &AtomicU64,
) {
    let mut random = Random::new(client);
    while !stop.load(Ordering::Relaxed) {
        let key = random.number() % KEYS;
        let action = match random.below(10) {
            0..4 => Action::Put(values.fetch_add(1, Ordering::Relaxed)),
            4 => Action::Delete,
            _ => Action::Get,
        };
        let address = random.pick(&addresses.lock().unwrap_or_else(PoisonError::into_inner));
        if let Some(operation) = perform(address, key, action) {
            history.add(operation);
        }
        thread::sleep(PAUSE);
    }
}

/// Performs one operation. Returns `None` if it certainly had no effect.
fn perform(address: SocketAddr, key: u64, action: Action) -> Option<Operation> {
    let path = format!("/kv/key-{key}");
    let from = Instant::now();
    let response = match action {
        Action::Put(value) => request(address, "PUT", &path, value.to_string().as_bytes(), REQUEST_TIMEOUT),
        Action::Delete => request(address, "DELETE", &path, b"", REQUEST_TIMEOUT),
        Action::Get => request(address, "GET", &path, b"", REQUEST_TIMEOUT),
    };
    let to = Instant::now();
    let outcome = match (action, response) {
        (_, Err(Failure::NotSent)) => return None,
        (Action::Get, Ok(Response { status: 200, body, .. })) => {
            Outcome::Read(Some(String::from_utf8(body).unwrap().parse().unwrap()))
        }
        (Action::Get, Ok(Response { status: 404, .. })) => Outcome::Read(None),
        (Action::Put(_) | Action::Delete, Ok(Response { status: 204, .. })) => Outcome::Written,
        (_, Err(Failure::Unknown) | Ok(Response { status: 503, .. })) => Outcome::Unknown,
        (action, Ok(response)) => panic!("{action:?} at {address}: {response:?}"),
    };
    Some(Operation { key: u32::try_from(key).unwrap(), action, outcome, from, to })
}
