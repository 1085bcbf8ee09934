//! Notifies systemd of startup, reloads and shutdown, and feeds its watchdog. See `man 3 sd_notify`.

use std::ffi::OsStr;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt;
#[cfg(target_os = "linux")]
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;
use std::{env, io, process, thread};

use replink_transport::node::Handle;
use rustix::time::{ClockId, clock_gettime};

use crate::metrics::{SharedConfig, healthy};
use crate::output::{Text, in_one_line};

/// The notification socket of the service manager. Without one, every method does nothing.
#[derive(Clone)]
pub(super) struct Supervisor(Option<Arc<UnixDatagram>>);

impl Supervisor {
    /// Connects to `NOTIFY_SOCKET`. A failure is only logged, because the replica works without it.
    pub(super) fn from_environment() -> Self {
        let Some(path) = env::var_os("NOTIFY_SOCKET") else { return Self(None) };
        let connected = connect(&path).map(Arc::new);
        if let Err(error) = &connected {
            tracing::warn!("can't notify the service manager at NOTIFY_SOCKET {}: {error}", path.display());
        }
        Self(connected.ok())
    }

    /// Reports that startup or a reload has succeeded.
    pub(super) fn ready(&self) {
        self.notify("READY=1\nSTATUS=");
    }

    /// Reports that a reload failed. The status text is the only way for `systemctl` to show the `problem`.
    pub(super) fn not_reloaded(&self, problem: &str) {
        self.notify(&format!("READY=1\nSTATUS={}", Text::line(in_one_line(problem))));
    }

    /// Reports that a reload has begun.
    pub(super) fn reloading(&self) {
        // `Type=notify-reload` requires the timestamp.
        let now = clock_gettime(ClockId::Monotonic);
        let micros = now.tv_sec * 1_000_000 + now.tv_nsec / 1000;
        self.notify(&format!("RELOADING=1\nMONOTONIC_USEC={micros}"));
    }

    /// Reports that shutdown has begun.
    pub(super) fn stopping(&self) {
        self.notify("STOPPING=1");
    }

    /// If the unit has a watchdog, starts a thread that feeds it while the replica is healthy.
    pub(super) fn watch(&self, handle: Handle, shared_config: SharedConfig) -> io::Result<()> {
        let Some(timeout) = watchdog_timeout().filter(|_| self.0.is_some()) else { return Ok(()) };
        let supervisor = self.clone();
        let watch = move || supervisor.feed_watchdog(timeout / 4, &handle, &shared_config);
        thread::Builder::new().name("watchdog".to_owned()).spawn(watch).map(drop)
    }

    fn feed_watchdog(&self, interval: Duration, handle: &Handle, shared_config: &SharedConfig) {
        let mut was_healthy = true;
        loop {
            let found = healthy(&handle.stats(), &shared_config.get());
            match &found {
                Ok(()) if was_healthy => self.notify("WATCHDOG=1"),
                Ok(()) => self.notify("WATCHDOG=1\nSTATUS="),
                Err(problem) => self.notify(&format!("STATUS={problem}")),
            }
            was_healthy = found.is_ok();
            thread::sleep(interval);
        }
    }

    fn notify(&self, state: &str) {
        if let Some(socket) = &self.0
            && let Err(error) = socket.send(state.as_bytes())
        {
            tracing::warn!("can't send {state:?} to the service manager: {error}");
        }
    }
}

fn connect(path: &OsStr) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.connect_addr(&address(path)?)?;
    // A service manager that does not read must not block the replica.
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Parses a socket address. A leading `@` selects Linux's abstract namespace, which containers often use.
fn address(path: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = path.as_bytes().strip_prefix(b"@") {
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(path)
}

/// Returns how long systemd waits for a keepalive before it restarts this process.
fn watchdog_timeout() -> Option<Duration> {
    let number = |name: &str| env::var(name).ok()?.parse::<u64>().ok();
    let is_for_us = number("WATCHDOG_PID").is_none_or(|process| process == u64::from(process::id()));
    number("WATCHDOG_USEC").filter(|micros| is_for_us && *micros > 0).map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::metrics::fixtures::{LONE_TIMEOUT, lone_shard};

    #[test]
    #[cfg(target_os = "linux")]
    fn abstract_socket_address_is_supported() {
        let name = format!("@replink-supervisor-{}", process::id());
        let manager = UnixDatagram::bind_addr(&address(OsStr::new(&name)).unwrap()).unwrap();
        manager.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        Supervisor(Some(Arc::new(connect(OsStr::new(&name)).unwrap()))).stopping();
        let mut message = [0; 64];
        let length = manager.recv(&mut message).unwrap();
        assert_eq!(&message[..length], b"STOPPING=1");
    }

    /// The test thread runs the shard, so the shard stalls whenever the test stops polling.
    #[test]
    fn stalled_shard_stops_the_watchdog_keepalives() {
        let (supervisor, manager) = UnixDatagram::pair().unwrap();
        manager.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let supervisor = Supervisor(Some(Arc::new(supervisor)));
        let (mut shard, shared_config) = lone_shard();
        let handle = shard.handle();
        thread::spawn(move || supervisor.feed_watchdog(LONE_TIMEOUT / 20, &handle, &shared_config));
        let deadline = Instant::now() + Duration::from_secs(20);
        let receive = || {
            let mut message = [0; 256];
            loop {
                assert!(Instant::now() < deadline, "the expected notification did not arrive");
                match manager.recv(&mut message) {
                    Ok(length) => return String::from_utf8(message[..length].to_vec()).unwrap(),
                    // The shard's `io_uring` interrupted this thread.
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => panic!("no notification: {error}"),
                }
            }
        };
        for _ in 0..2 {
            while shard.poll(Some(Duration::ZERO)).unwrap().next().is_some() {}
            while !receive().starts_with("WATCHDOG=1") {}
            // The shard is not polled from here on.
            let first = loop {
                let message = receive();
                if !message.starts_with("WATCHDOG=1") {
                    break message;
                }
            };
            assert!(first.starts_with("STATUS=shard 0 has been stalled for 1."), "{first}");
            for _ in 0..10 {
                let message = receive();
                assert!(!message.contains("WATCHDOG"), "{message}");
            }
        }
    }
}
