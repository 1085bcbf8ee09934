//! Finds free listen addresses for processes that a test is about to start.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process;
use std::sync::atomic::{AtomicU32, Ordering};

/// The first port to try. It is below the ephemeral range, so outgoing connections do not take it.
const FIRST_PORT: u16 = 7400;

/// Returns `count` addresses that are free and will stay free until the caller uses them.
///
/// Each call uses a different loopback IP address, with ports outside the ephemeral range.
///
/// # Panics
///
/// If too few ports are free.
pub fn free_addresses(count: usize) -> Vec<SocketAddr> {
    free_addresses_at(own_loopback_address(), count)
}

/// Like [`free_addresses`], on an IP address that the caller has to itself.
///
/// # Panics
///
/// If too few ports are free.
pub fn free_addresses_at(address: Ipv4Addr, count: usize) -> Vec<SocketAddr> {
    let all = (FIRST_PORT..).map(|port| SocketAddr::from((address, port)));
    let free: Vec<_> = all.filter(|address| TcpListener::bind(address).is_ok()).take(count).collect();
    assert_eq!(free.len(), count, "no port is free");
    free
}

/// Returns a new address in 127.64.0.0/10, made of 16 bits of the process id and a 6-bit counter. The
/// addresses that tests hard-code are below this range.
fn own_loopback_address() -> Ipv4Addr {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    let given = GIVEN.fetch_add(1, Ordering::Relaxed) & 0x3f;
    Ipv4Addr::from_bits(0x7f40_0000 | (process::id() & 0xffff) << 6 | given)
}
