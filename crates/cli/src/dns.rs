//! DNS resolution with a timeout, which the system resolver does not offer.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use replink_transport::config::Address;

/// The time allowed for all lookups together. It covers one retry by the resolver.
pub(crate) const LOOK_UP_MAX: Duration = Duration::from_secs(10);

/// Resolves `names` concurrently and returns one result per name, or `None` for a lookup that timed out. A
/// thread that hangs in the resolver is abandoned.
pub(crate) fn look_up(names: &[Address]) -> Vec<Option<io::Result<Vec<SocketAddr>>>> {
    let mut found: Vec<_> = names.iter().map(|_| None).collect();
    let (answers, answered) = channel();
    for (index, name) in names.iter().enumerate() {
        let (name, answers) = (name.clone(), answers.clone());
        let spawned = thread::Builder::new().name("look-up".to_owned()).spawn(move || {
            let _ = answers.send((index, name.to_socket_addrs().map(Iterator::collect)));
        });
        found[index] = spawned.err().map(Err);
    }
    drop(answers);
    let deadline = Instant::now() + LOOK_UP_MAX;
    while let Ok((index, answer)) = answered.recv_timeout(deadline.saturating_duration_since(Instant::now()))
    {
        found[index] = Some(answer);
    }
    found
}
