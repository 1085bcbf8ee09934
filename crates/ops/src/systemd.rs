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

use replink_transport::internals::in_one_line;
use replink_transport::internals::start_thread;
use replink_transport::node::Handle;
use rustix::time::{ClockId, clock_gettime};

use crate::healthy;
use crate::notify_socket::NotifySocket;

/// How often a successor feeds the watchdog if its environment does not give the timeout.
const SUCCESSOR_WATCHDOG_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait for a busy manager to take `MAINPID=`. Without it, the unit ends when the predecessor
/// exits.
const MAIN_PROCESS_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a busy manager may delay a shutdown.
const STOPPING_TIMEOUT: Duration = Duration::from_secs(1);

/// The notification socket of the service manager. Outside a `Type=notify` unit, every method does nothing.
///
/// Call [`Self::start`] once the server is ready, and [`Self::stopping`] when it begins to shut down.
///
/// If the manager is too busy to read, a thread delivers the notifications later, in order. Only the methods
/// that precede an exit wait for that.
#[derive(Clone, Debug)]
pub struct Systemd(Option<Arc<NotifySocket>>);

impl Systemd {
    /// Connects to `NOTIFY_SOCKET`. A failure is only logged, because the replica works without it.
    pub fn from_environment() -> Self {
        let Some(path) = env::var_os("NOTIFY_SOCKET") else { return Self(None) };
        let connected = connect(&path).map(NotifySocket::new);
        if let Err(error) = &connected {
            tracing::warn!("can't notify the service manager at NOTIFY_SOCKET {}: {error}", path.display());
        }
        Self(connected.ok())
    }

    /// Reports that startup has succeeded. If the unit has a watchdog, also starts a thread that feeds it
    /// while the node is [`healthy`], until the node stops.
    ///
    /// # Errors
    ///
    /// Fails if the thread cannot be started.
    pub fn start(&self, handle: &Handle) -> io::Result<()> {
        let is_for_us = variable("WATCHDOG_PID").is_none_or(|process| process == u64::from(process::id()));
        if let Some(interval) = watchdog_interval().filter(|_| is_for_us) {
            self.start_watchdog(interval, handle)?;
        }
        self.ready();
        Ok(())
    }

    /// Like [`Self::start`], for the successor in a hot upgrade: first makes this the unit's main process.
    ///
    /// The successor must run inside the unit, for example from `ExecReload=`, and the unit needs
    /// `NotifyAccess=all`. Call this before the predecessor exits. The predecessor must not call
    /// [`Self::stopping`].
    ///
    /// # Errors
    ///
    /// Fails if the watchdog's thread cannot be started.
    pub fn take_over(&self, handle: &Handle) -> io::Result<()> {
        self.set_main_process(process::id());
        // systemd describes the watchdog only to the first main process, but applies it to the successor too.
        self.start_watchdog(watchdog_interval().unwrap_or(SUCCESSOR_WATCHDOG_INTERVAL), handle)?;
        self.ready();
        Ok(())
    }

    /// Makes `pid` the unit's main process. A predecessor that knows its successor's ID can call this before
    /// it exits, and need not wait for [`Self::take_over`]. Waits up to 10 seconds for a busy manager.
    ///
    /// Does nothing for the ID 0, which a socket reports for a process in another PID namespace.
    pub fn set_main_process(&self, pid: u32) {
        if pid == 0 {
            return;
        }
        self.notify(&format!("MAINPID={pid}"));
        self.flush(MAIN_PROCESS_TIMEOUT);
    }

    /// Reports that a reload has begun. Follow it with [`Self::ready`] or [`Self::not_reloaded`]. A
    /// `Reloader` calls all three itself.
    pub fn reloading(&self) {
        // `Type=notify-reload` requires the timestamp.
        let now = clock_gettime(ClockId::Monotonic);
        let micros = now.tv_sec * 1_000_000 + now.tv_nsec / 1000;
        self.notify(&format!("RELOADING=1\nMONOTONIC_USEC={micros}"));
    }

    /// Reports that a reload has succeeded.
    pub fn ready(&self) {
        self.notify("READY=1\nSTATUS=");
    }

    /// Reports that a reload failed. The status text is the only way for `systemctl` to show the `problem`.
    /// It is cut to fit systemd's limit of 4096 bytes.
    pub fn not_reloaded(&self, problem: &str) {
        self.notify(&format!("READY=1\nSTATUS={}", in_one_line(problem)));
    }

    /// Reports that shutdown has begun. Waits up to a second for a busy manager.
    pub fn stopping(&self) {
        self.notify("STOPPING=1");
        self.flush(STOPPING_TIMEOUT);
    }

    fn start_watchdog(&self, interval: Duration, handle: &Handle) -> io::Result<()> {
        if self.0.is_none() {
            return Ok(());
        }
        let (systemd, handle) = (self.clone(), handle.clone());
        let feed = move || systemd.feed_watchdog(interval, &handle);
        start_thread("watchdog", feed).map(drop)
    }

    fn feed_watchdog(&self, interval: Duration, handle: &Handle) {
        let mut was_healthy = true;
        while !handle.is_stopped() {
            let found = healthy(handle);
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
        if let Some(socket) = &self.0 {
            socket.send(state);
        }
    }

    fn flush(&self, timeout: Duration) {
        if let Some(socket) = &self.0 {
            socket.flush(timeout);
        }
    }
}

fn connect(path: &OsStr) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.connect_addr(&address(path)?)?;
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

/// Returns how often to feed the watchdog: four times within the timeout after which systemd restarts the
/// unit.
fn watchdog_interval() -> Option<Duration> {
    variable("WATCHDOG_USEC").filter(|&micros| micros > 0).map(|micros| Duration::from_micros(micros) / 4)
}

fn variable(name: &str) -> Option<u64> {
    env::var(name).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::fixtures::{LONE_TIMEOUT, lone_shard};

    #[test]
    #[cfg(target_os = "linux")]
    fn abstract_socket_address_is_supported() {
        let name = format!("@replink-systemd-{}", process::id());
        let manager = UnixDatagram::bind_addr(&address(OsStr::new(&name)).unwrap()).unwrap();
        manager.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        Systemd(Some(NotifySocket::new(connect(OsStr::new(&name)).unwrap()))).stopping();
        let mut message = [0; 64];
        let length = manager.recv(&mut message).unwrap();
        assert_eq!(&message[..length], b"STOPPING=1");
    }

    /// Returns a connected manager, and a function that reads its next notification.
    fn manager() -> (Systemd, impl Fn() -> String) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        manager.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        let receive = move || {
            let mut message = vec![0; 1 << 16];
            let length = manager.recv(&mut message).unwrap();
            String::from_utf8(message[..length].to_vec()).unwrap()
        };
        (Systemd(Some(NotifySocket::new(connect(path.as_os_str()).unwrap()))), receive)
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Unix datagrams of 4 KiB")]
    fn long_status_is_cut_to_what_systemd_accepts() {
        let (systemd, receive) = manager();
        for start in ["", "a", "ab"] {
            systemd.not_reloaded(&format!("{start}{}", "€".repeat(2000)));
            let message = receive();
            assert!((4090..=4096).contains(&message.len()), "{} bytes", message.len());
            assert!(message.starts_with("READY=1\nSTATUS=") && message.ends_with("€..."), "{message}");
        }
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Unix datagrams of 4 KiB")]
    fn busy_manager_gets_every_notification_in_order() {
        let (systemd, receive) = manager();
        // More than a socket holds, both in number and in bytes.
        let problems: Vec<_> = (0..200).map(|count| format!("{count:4000}")).collect();
        for _ in 0..2 {
            for problem in &problems {
                systemd.not_reloaded(problem);
            }
            for problem in &problems {
                assert_eq!(receive(), format!("READY=1\nSTATUS={problem}"));
            }
        }
    }

    #[test]
    fn successor_claims_the_unit_and_feeds_the_watchdog() {
        let (systemd, manager) = UnixDatagram::pair().unwrap();
        manager.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        let mut shard = lone_shard();
        Systemd(Some(NotifySocket::new(systemd))).take_over(&shard.handle()).unwrap();
        let mut messages = Vec::new();
        let has = |messages: &[String], start| messages.iter().any(|message| message.starts_with(start));
        while !(has(&messages, "READY=1") && has(&messages, "WATCHDOG=1")) {
            assert!(messages.len() < 20, "{messages:?}");
            while shard.poll(Some(Duration::ZERO)).unwrap().next().is_some() {}
            let mut message = [0; 256];
            match manager.recv(&mut message) {
                Ok(length) => messages.push(String::from_utf8(message[..length].to_vec()).unwrap()),
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::Interrupted),
            }
        }
        assert_eq!(messages[0], format!("MAINPID={}", process::id()));
    }

    #[test]
    fn a_process_in_another_pid_namespace_is_not_named() {
        let (systemd, manager) = UnixDatagram::pair().unwrap();
        let systemd = Systemd(Some(NotifySocket::new(systemd)));
        systemd.set_main_process(0);
        systemd.set_main_process(7);
        manager.set_nonblocking(true).unwrap();
        let mut message = [0; 256];
        let length = manager.recv(&mut message).unwrap();
        assert_eq!(&message[..length], b"MAINPID=7");
    }

    /// The test thread runs the shard, so the shard stalls whenever the test stops polling.
    #[test]
    fn stalled_shard_stops_the_watchdog_keepalives() {
        let (systemd, manager) = UnixDatagram::pair().unwrap();
        manager.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        let systemd = Systemd(Some(NotifySocket::new(systemd)));
        let mut shard = lone_shard();
        let handle = shard.handle();
        thread::spawn(move || systemd.feed_watchdog(LONE_TIMEOUT / 20, &handle));
        let deadline = Instant::now() + Duration::from_secs(120);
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
            assert!(first.starts_with("STATUS=shard 0 has been stalled for "), "{first}");
            for _ in 0..10 {
                let message = receive();
                assert!(!message.contains("WATCHDOG"), "{message}");
            }
        }
    }
}
