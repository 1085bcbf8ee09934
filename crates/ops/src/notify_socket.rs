//! Delivers notifications to the service manager in order, without blocking their senders.
//!
//! The manager's socket holds only a few datagrams, and all services share it. While it is full,
//! notifications wait in a backlog, which a temporary thread sends.

use std::collections::VecDeque;
use std::io;
use std::os::unix::net::UnixDatagram;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use replink_transport::internals::start_thread;
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{SendFlags, send};

/// The longest notification in bytes. systemd ignores all of a longer one.
const NOTIFICATION_LEN_MAX: usize = 4096;

/// Ends a notification that was shortened.
const ELLIPSIS: &str = "...";

/// The length of the backlog from which a new notification replaces an older one of its kind.
const BACKLOG_MAX: usize = 256;

/// A connection to the service manager.
#[derive(Debug)]
pub(crate) struct NotifySocket {
    socket: UnixDatagram,
    backlog: Mutex<Backlog>,
    /// Signalled when the thread has sent the whole backlog.
    drained: Condvar,
}

#[derive(Default, Debug)]
struct Backlog {
    notifications: VecDeque<String>,
    /// Whether the thread is running. It holds one more notification while it waits for the manager.
    has_thread: bool,
}

impl NotifySocket {
    /// Wraps a connected socket in blocking mode.
    pub(crate) fn new(socket: UnixDatagram) -> Arc<Self> {
        Arc::new(Self { socket, backlog: Mutex::default(), drained: Condvar::new() })
    }

    /// Sends `notification`, or queues it if the manager is busy. A long one loses its end, so free text must
    /// come last.
    pub(crate) fn send(self: &Arc<Self>, notification: &str) {
        let notification = shortened(notification);
        let mut backlog = self.backlog();
        let is_next = !backlog.has_thread && backlog.notifications.is_empty();
        if is_next {
            match self.write(&notification, SendFlags::DONTWAIT) {
                // The BSDs report a full socket as `ENOBUFS`.
                Err(Errno::AGAIN | Errno::NOBUFS) => {}
                result => return log_failure(&notification, result),
            }
        }
        backlog.push(notification);
        if !backlog.has_thread {
            let socket = Arc::clone(self);
            match start_thread("notify", move || socket.drain()) {
                Ok(_) => backlog.has_thread = true,
                // The next notification tries again.
                Err(error) => tracing::warn!("can't start a thread to notify the service manager: {error}"),
            }
        }
    }

    /// Waits up to `timeout` until the backlog has been sent.
    pub(crate) fn flush(&self, timeout: Duration) {
        drop(self.drained.wait_timeout_while(self.backlog(), timeout, |backlog| backlog.has_thread));
    }

    fn drain(&self) {
        loop {
            let mut backlog = self.backlog();
            let Some(notification) = backlog.notifications.pop_front() else {
                backlog.has_thread = false;
                return self.drained.notify_all();
            };
            drop(backlog);
            log_failure(&notification, self.write(&notification, SendFlags::empty()));
        }
    }

    fn write(&self, notification: &str, flags: SendFlags) -> Result<usize, Errno> {
        retry_on_intr(|| send(&self.socket, notification.as_bytes(), flags))
    }

    fn backlog(&self) -> MutexGuard<'_, Backlog> {
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Backlog {
    /// Appends `new`. A full backlog drops its oldest notification that sets the same variables, so the
    /// manager still ends up with the latest value of each.
    fn push(&mut self, new: String) {
        if self.notifications.len() >= BACKLOG_MAX
            && let Some(index) = self.notifications.iter().position(|old| variables(old).eq(variables(&new)))
        {
            self.notifications.remove(index);
        }
        self.notifications.push_back(new);
    }
}

/// Returns the names of the variables that `notification` sets.
fn variables(notification: &str) -> impl Iterator<Item = &str> {
    notification.lines().filter_map(|line| line.split('=').next())
}

/// Cuts `notification` to [`NOTIFICATION_LEN_MAX`] between two characters, because systemd refuses a status
/// that is not UTF-8.
fn shortened(notification: &str) -> String {
    if notification.len() <= NOTIFICATION_LEN_MAX {
        return notification.to_owned();
    }
    let end = notification.floor_char_boundary(NOTIFICATION_LEN_MAX - ELLIPSIS.len());
    format!("{}{ELLIPSIS}", &notification[..end])
}

fn log_failure(notification: &str, result: Result<usize, Errno>) {
    if let Err(error) = result {
        tracing::warn!("can't send {notification:?} to the service manager: {}", io::Error::from(error));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_backlog_keeps_the_latest_notification_of_each_kind() {
        let mut backlog = Backlog::default();
        backlog.push("READY=1\nSTATUS=".to_owned());
        for count in 0..=2 * BACKLOG_MAX {
            backlog.push(format!("STATUS={count}"));
        }
        assert_eq!(backlog.notifications.len(), BACKLOG_MAX);
        assert_eq!(backlog.notifications[0], "READY=1\nSTATUS=");
        assert_eq!(backlog.notifications[BACKLOG_MAX - 1], format!("STATUS={}", 2 * BACKLOG_MAX));
    }
}
