//! Opens the listening socket.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::thread;
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;

/// How long to retry a port that is in use. A killed process may hold it briefly, because the kernel tears
/// down its `io_uring` asynchronously.
const IN_USE_MAX: Duration = Duration::from_secs(2);

/// The time between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Binds the first usable one of `addresses`.
pub(super) fn bind(addresses: &[SocketAddr], replica: ReplicaId) -> io::Result<TcpListener> {
    let until = Instant::now() + IN_USE_MAX;
    let mut warned = false;
    loop {
        match bind_first(addresses) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < until => {
                if !std::mem::replace(&mut warned, true) {
                    let seconds = IN_USE_MAX.as_secs();
                    tracing::warn!(%replica, ?addresses, "the port is in use; retrying for {seconds} seconds");
                }
                thread::sleep(RETRY_INTERVAL);
            }
            result => return result,
        }
    }
}

/// Tries each address once, but stops at one that is in use. Another process of this replica may hold it, and
/// binding a different address would let both run.
fn bind_first(addresses: &[SocketAddr]) -> io::Result<TcpListener> {
    let mut failed = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in addresses {
        match TcpListener::bind(address) {
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => failed = error,
            result => return result,
        }
    }
    Err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_retried_for_a_limited_time() {
        let held = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = held.local_addr().unwrap();
        thread::scope(|scope| {
            let began = Instant::now();
            let opening = scope.spawn(|| bind(&[address], ReplicaId(0)));
            thread::sleep(Duration::from_millis(200));
            drop(held);
            assert_eq!(opening.join().unwrap().unwrap().local_addr().unwrap(), address);
            assert!(began.elapsed() < IN_USE_MAX);
        });
        let _held = TcpListener::bind(address).unwrap();
        let began = Instant::now();
        assert_eq!(bind(&[address], ReplicaId(0)).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert!(began.elapsed() >= IN_USE_MAX);
    }

    #[test]
    fn a_port_in_use_is_not_bypassed_with_another_address() {
        let held = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = held.local_addr().unwrap().port();
        let [foreign, ours, other] =
            [[192, 0, 2, 1], [127, 0, 0, 1], [127, 0, 0, 2]].map(|ip| (ip, port).into());
        assert_eq!(bind_first(&[ours, other]).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert_eq!(bind_first(&[foreign, other]).unwrap().local_addr().unwrap(), other);
    }
}
