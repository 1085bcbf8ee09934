//! Finds free listen addresses for processes that a test is about to start.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process;
use std::sync::atomic::{AtomicU16, Ordering};

/// The first port to try. It is below the ephemeral range, so outgoing connections do not take it.
const FIRST_PORT: u16 = 7400;

/// The number of ports that each call on a reused IP address has to itself.
const PORTS_PER_CALL: u16 = 100;

/// Returns `count` addresses that are free and will stay free until the caller uses them.
///
/// The calls of a process take turns on 64 loopback IP addresses, with ports outside the ephemeral range. Each turn
/// has its own ports, because an earlier caller may still be restarting a process on its addresses.
///
/// # Panics
///
/// If too few ports are free.
pub fn free_addresses(count: usize) -> Vec<SocketAddr> {
    static CALLS: AtomicU16 = AtomicU16::new(0);
    let call = CALLS.fetch_add(1, Ordering::Relaxed);
    free_ports(own_loopback_address(call % 64), FIRST_PORT + call / 64 % 200 * PORTS_PER_CALL, count)
}

/// Like [`free_addresses`], on an IP address that the caller has to itself.
///
/// # Panics
///
/// If too few ports are free.
pub fn free_addresses_at(address: Ipv4Addr, count: usize) -> Vec<SocketAddr> {
    free_ports(address, FIRST_PORT, count)
}

fn free_ports(address: Ipv4Addr, first: u16, count: usize) -> Vec<SocketAddr> {
    let all = (first..).map(|port| SocketAddr::from((address, port)));
    let free: Vec<_> = all.filter(|address| TcpListener::bind(address).is_ok()).take(count).collect();
    assert_eq!(free.len(), count, "no port is free");
    free
}

/// Returns an address in 127.64.0.0/10, made of 16 bits of the process id and the 6 bits of `index`. The
/// addresses that tests hard-code are below this range.
fn own_loopback_address(index: u16) -> Ipv4Addr {
    Ipv4Addr::from_bits(0x7f40_0000 | (process::id() & 0xffff) << 6 | u32::from(index))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_address_is_given_twice() {
        let given: BTreeSet<_> = (0..200).flat_map(|_| free_addresses(2)).collect();
        assert_eq!(given.len(), 400);
    }
}
