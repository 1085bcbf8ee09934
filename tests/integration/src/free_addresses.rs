//! Finds free listen addresses for processes that a test is about to start.
//!
//! All addresses are on 127.0.0.1, the only IPv4 loopback address of macOS, so concurrent test processes must
//! divide its ports. A process claims a block of TCP ports by binding the UDP port with the block's first
//! number. That lock works between users, and the kernel releases it however the process ends.

use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::process;
use std::sync::Mutex;

/// The ports of all blocks. They are below the ephemeral range, so outgoing connections do not take them.
const PORTS: Range<u16> = 10_000..32_000;

/// The number of ports in a block. Each claimed block costs one descriptor.
const BLOCK_LEN: u16 = 100;

/// Returns `count` addresses that are free and will stay free until the caller uses them.
///
/// No address is given out again while this process lives, because its caller may be restarting a process on
/// it.
///
/// # Panics
///
/// If too few ports are free.
pub fn free_addresses(count: usize) -> Vec<SocketAddr> {
    static CLAIMED: Mutex<ClaimedPorts> = Mutex::new(ClaimedPorts::new());
    let mut claimed = CLAIMED.lock().unwrap();
    (0..count).map(|_| claimed.next_free()).collect()
}

/// The blocks of ports that one process has to itself.
struct ClaimedPorts {
    locks: Vec<UdpSocket>,
    /// The ports of the newest block that have not been given out.
    unused: Range<u16>,
}

impl ClaimedPorts {
    const fn new() -> Self {
        Self { locks: Vec::new(), unused: 0..0 }
    }

    fn next_free(&mut self) -> SocketAddr {
        loop {
            for port in &mut self.unused {
                let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
                // Programs other than tests know nothing of the locks.
                if let Ok(listener) = TcpListener::bind(address) {
                    release(listener);
                    return address;
                }
            }
            self.claim_block();
        }
    }

    fn claim_block(&mut self) {
        let mut first_ports: Vec<_> = PORTS.step_by(BLOCK_LEN.into()).collect();
        // Vary the first choice, because the children of a killed test process outlive its locks for a
        // moment.
        let first_choice = process::id() as usize % first_ports.len();
        first_ports.rotate_left(first_choice);
        for first in first_ports {
            if let Ok(lock) = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) {
                self.locks.push(lock);
                self.unused = first..first + BLOCK_LEN;
                return;
            }
        }
        panic!("cannot claim a block of the ports {PORTS:?} on 127.0.0.1");
    }
}

/// Frees the port of `listener` at once.
///
/// Closing it is not enough: a child that another thread is starting holds a copy of each descriptor until
/// its `exec`.
fn release(listener: TcpListener) {
    // macOS refuses to shut down a listener.
    let _ = TcpStream::from(OwnedFd::from(listener)).shutdown(Shutdown::Both);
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

    #[test]
    #[cfg(target_os = "linux")]
    fn a_port_is_free_although_a_child_has_a_copy_of_its_listener() {
        let address = free_addresses(1)[0];
        let listener = TcpListener::bind(address).unwrap();
        let _inherited = listener.try_clone().unwrap();
        release(listener);
        TcpListener::bind(address).unwrap();
    }

    /// Each `ClaimedPorts` stands in for a process.
    #[test]
    fn processes_with_the_same_first_choice_get_different_addresses() {
        let mut processes = [ClaimedPorts::new(), ClaimedPorts::new()];
        let given: BTreeSet<_> = (0..300).map(|turn| processes[turn % 2].next_free()).collect();
        assert_eq!(given.len(), 300);
    }
}
