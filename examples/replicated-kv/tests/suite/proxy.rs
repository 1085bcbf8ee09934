//! A TCP proxy between replicas that can block or delay traffic in either direction.
//!
//! Every replica is reached through a proxy, which identifies the dialer by its source address. Blocked data
//! is held rather than dropped, as with TCP retransmission: it arrives after the partition heals if the
//! connection is still open.

use std::collections::{HashMap, HashSet};
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// How often the proxy's threads check whether the test has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The blocked directions and the latency, shared by all proxies of a cluster.
#[derive(Clone, Default)]
pub(crate) struct Partitions(Arc<(Mutex<State>, Condvar)>);

#[derive(Default)]
struct State {
    held: HashSet<(u8, u8)>,
    latency: Duration,
    /// For each direction, when data last passed, and the longest time without any.
    silences: HashMap<(u8, u8), (Instant, Duration)>,
    stop: bool,
}

impl Partitions {
    /// Blocks traffic from replica `from` to replica `to`.
    pub(crate) fn hold(&self, from: u8, to: u8) {
        self.state().held.insert((from, to));
    }

    /// Unblocks all traffic and delivers the held data.
    pub(crate) fn heal(&self) {
        self.state().held.clear();
        self.0.1.notify_all();
    }

    /// Delays all later traffic by `latency`.
    pub(crate) fn slow_down(&self, latency: Duration) {
        self.state().latency = latency;
    }

    /// Returns the longest time for which replica `from` has sent nothing to replica `to`, and starts to
    /// measure anew.
    #[cfg(target_os = "linux")]
    pub(crate) fn take_longest_silence(&self, from: u8, to: u8) -> Duration {
        let silence = self.state().silences.insert((from, to), (Instant::now(), Duration::ZERO));
        silence.map_or(Duration::ZERO, |(last, longest)| longest.max(last.elapsed()))
    }

    /// Stops the proxies.
    pub(crate) fn end(&self) {
        self.state().stop = true;
        self.0.1.notify_all();
    }

    /// Waits until traffic from `from` to `to` may pass. Returns `false` if the test has ended.
    fn pass(&self, from: u8, to: u8) -> bool {
        let latency = self.state().latency;
        thread::sleep(latency);
        let mut state = self.state();
        while !state.stop && state.held.contains(&(from, to)) {
            state = self.0.1.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        if let Some((last, longest)) = state.silences.get_mut(&(from, to)) {
            *longest = last.elapsed().max(*longest);
            *last = Instant::now();
        }
        !state.stop
    }

    fn is_over(&self) -> bool {
        self.state().stop
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Starts a proxy that forwards to replica `to` at `target`. `replica_of` maps a source address to the
/// dialing replica.
pub(crate) fn start(
    listener: TcpListener,
    to: u8,
    target: SocketAddr,
    partitions: Partitions,
    replica_of: impl Fn(IpAddr) -> Option<u8> + Send + 'static,
) {
    listener.set_nonblocking(true).unwrap();
    thread::spawn(move || {
        while !partitions.is_over() {
            match listener.accept() {
                Ok((stream, from)) => {
                    let from = replica_of(from.ip()).expect("only replicas connect");
                    let partitions = partitions.clone();
                    thread::spawn(move || connect(stream, from, to, target, &partitions));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(POLL_INTERVAL / 10),
                Err(error) => panic!("{error}"),
            }
        }
    });
}

fn connect(near: TcpStream, from: u8, to: u8, target: SocketAddr, partitions: &Partitions) {
    near.set_nonblocking(false).unwrap();
    let Ok(far) = TcpStream::connect(target) else { return };
    for stream in [&near, &far] {
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(POLL_INTERVAL)).unwrap();
    }
    let (near_again, far_again) = (near.try_clone().unwrap(), far.try_clone().unwrap());
    let back = partitions.clone();
    thread::spawn(move || relay(far_again, near_again, to, from, &back));
    relay(near, far, from, to, partitions);
}

fn relay(mut source: TcpStream, mut sink: TcpStream, from: u8, to: u8, partitions: &Partitions) {
    let mut bytes = vec![0; 64 * 1024];
    loop {
        let count = match source.read(&mut bytes) {
            Ok(0) => break,
            Ok(count) => count,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                if partitions.is_over() {
                    break;
                }
                continue;
            }
            Err(_) => break,
        };
        if !partitions.pass(from, to) || sink.write_all(&bytes[..count]).is_err() {
            break;
        }
    }
    // A partition holds back the FIN too.
    partitions.pass(from, to);
    let _ = sink.shutdown(Shutdown::Write);
    let _ = source.shutdown(Shutdown::Read);
}
