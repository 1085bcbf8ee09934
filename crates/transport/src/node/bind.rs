//! Opening the port.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::thread;
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;

/// For how long it is tried again where the port is in use. A process that was killed may hold it for a moment: its
/// `io_uring` is taken down by the system after it.
const IN_USE_MAX: Duration = Duration::from_secs(2);

/// The time between two attempts.
const WAIT: Duration = Duration::from_millis(20);

/// Opens the first of `addresses` that can be opened.
pub(super) fn bind(addresses: &[SocketAddr], replica: ReplicaId) -> io::Result<TcpListener> {
    let until = Instant::now() + IN_USE_MAX;
    let mut said = false;
    loop {
        match bind_first(addresses) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < until => {
                if !std::mem::replace(&mut said, true) {
                    let seconds = IN_USE_MAX.as_secs();
                    tracing::warn!(%replica, ?addresses, "the port is in use; trying again for {seconds} seconds");
                }
                thread::sleep(WAIT);
            }
            result => return result,
        }
    }
}

/// One that is in use may be so by another process of this replica: then the next one is no way out.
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
    fn a_port_that_becomes_free_is_opened_and_one_that_does_not_is_given_up() {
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
    fn another_address_is_no_way_around_a_port_that_is_in_use() {
        let held = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = held.local_addr().unwrap().port();
        let [nobodys, ours, other] =
            [[192, 0, 2, 1], [127, 0, 0, 1], [127, 0, 0, 2]].map(|ip| (ip, port).into());
        assert_eq!(bind_first(&[ours, other]).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert_eq!(bind_first(&[nobodys, other]).unwrap().local_addr().unwrap(), other);
    }
}
