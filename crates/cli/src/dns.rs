//! DNS resolution with a timeout, which the system resolver does not offer.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use replink_transport::config::Address;

/// The time allowed for all lookups together. It covers one retry by the resolver.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The stack size of a lookup thread. With the default size, a full roster would reserve half a gigabyte.
const STACK_SIZE: usize = 256 * 1024;

/// Resolves `address` to at least one socket address.
pub(crate) fn resolve(address: &Address) -> io::Result<Vec<SocketAddr>> {
    resolve_all(std::slice::from_ref(address)).swap_remove(0)
}

/// Resolves `addresses` concurrently and returns one result for each. A successful result is never empty.
///
/// Each host name gets a thread, which is abandoned if it hangs in the resolver.
pub(crate) fn resolve_all(addresses: &[Address]) -> Vec<io::Result<Vec<SocketAddr>>> {
    let (sender, answers) = channel();
    let start = |(index, address): (usize, &Address)| {
        if let Address::Ip(address) = address {
            return Ok(vec![*address]);
        }
        let (name, sender) = (address.clone(), sender.clone());
        thread::Builder::new().name("dns".to_owned()).stack_size(STACK_SIZE).spawn(move || {
            let _ = sender.send((index, resolve_blocking(&name)));
        })?;
        // This result stands unless the thread replaces it in time.
        Err(io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {} s", TIMEOUT.as_secs())))
    };
    let mut results: Vec<_> = addresses.iter().enumerate().map(start).collect();
    drop(sender);
    let deadline = Instant::now() + TIMEOUT;
    while let Ok((index, answer)) = answers.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
        results[index] = answer;
    }
    results
}

fn resolve_blocking(name: &Address) -> io::Result<Vec<SocketAddr>> {
    let addresses: Vec<_> = name.to_socket_addrs()?.collect();
    if addresses.is_empty() { Err(io::Error::other("the name has no address")) } else { Ok(addresses) }
}
