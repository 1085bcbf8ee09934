//! [`Sighup`], which tells whether the server has a use of its own for that signal.
//!
//! `signal-hook` installs one handler, once. That handler calls the one that it has replaced, and then the
//! action of each library that has registered through the crate. Those actions cannot be listed, so they are
//! assumed to be harmless.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use std::{fs, process, thread};

use replink_transport::internals::{SignalHandler, signal_handler};
use signal_hook::SigId;
use signal_hook::consts::SIGHUP;
use signal_hook::low_level::unregister;

use crate::sys::{Owner, write_on_signal};

/// How often the main thread must be seen to block the signal. Any thread blocks it for a moment while it
/// runs the handler, or starts another thread.
const BLOCKED_CHECKS: u32 = 20;

const BLOCKED_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Whether `signal-hook` has replaced another handler. Only the first registration of a process can see that.
static HAS_EARLIER_HANDLER: AtomicBool = AtomicBool::new(false);

/// A registration for SIGHUP. Dropping it ends the registration.
#[derive(Debug)]
pub(crate) struct Sighup {
    id: SigId,
    /// The process that reloads.
    owner: Arc<Owner>,
    /// The handler of `signal-hook`, or `None` if another one had already replaced it.
    handler: Option<SignalHandler>,
    /// Whether the thread that registered had blocked the signal.
    was_blocked: bool,
    /// Whether the last check found a conflict, which has then been logged.
    has_conflict: AtomicBool,
}

impl Sighup {
    /// Makes every SIGHUP write a byte to `socket`.
    pub(crate) fn register(socket: UnixStream) -> io::Result<Self> {
        let before = signal_handler(SIGHUP);
        let owner =
            Arc::new(Owner { id: AtomicU32::new(process::id()), has_missed_signal: AtomicBool::new(false) });
        let id = write_on_signal(SIGHUP, socket, Arc::clone(&owner))?;
        let after = signal_handler(SIGHUP);
        HAS_EARLIER_HANDLER.fetch_or(before.is_some() && before != after, Ordering::Relaxed);
        Ok(Self {
            id,
            owner,
            // `signal-hook` does not reveal its handler's address, but it always asks for the signal's
            // details.
            handler: after.filter(|handler| handler.takes_info),
            was_blocked: is_blocked_in("/proc/thread-self/status"),
            has_conflict: AtomicBool::new(false),
        })
    }

    /// Makes this process the one that reloads. A daemon forks between the registration and the start.
    ///
    /// Returns whether a signal has arrived since that fork.
    pub(crate) fn claim(&self) -> bool {
        self.owner.id.store(process::id(), Ordering::SeqCst);
        self.owner.has_missed_signal.swap(false, Ordering::SeqCst)
    }

    /// Returns whether the signal only reloads, as far as can be seen. Logs a warning when that ceases to
    /// hold.
    pub(crate) fn check(&self) -> bool {
        let conflict = self.conflict();
        let had_conflict = self.has_conflict.swap(conflict.is_some(), Ordering::Relaxed);
        if let Some(conflict) = conflict.filter(|_| !had_conflict) {
            tracing::warn!(
                "this server {conflict}, so that signal may stop it or fail to reload it, and replink rotate will not \
                 send it; turn off on_sighup, and watch the file instead"
            );
        }
        conflict.is_none()
    }

    fn conflict(&self) -> Option<&'static str> {
        let is_installed = self.handler.is_some() && self.handler == signal_handler(SIGHUP);
        if !is_installed || HAS_EARLIER_HANDLER.load(Ordering::Relaxed) {
            Some("handles SIGHUP itself")
        } else if self.was_blocked || self.is_blocked_in_main_thread() {
            Some("blocks SIGHUP")
        } else {
            None
        }
    }

    fn is_blocked_in_main_thread(&self) -> bool {
        for _ in 0..BLOCKED_CHECKS {
            if !is_blocked_in("/proc/self/status") {
                return false;
            }
            if self.has_conflict.load(Ordering::Relaxed) {
                break; // An earlier check has already waited.
            }
            thread::sleep(BLOCKED_CHECK_INTERVAL);
        }
        true
    }
}

impl Drop for Sighup {
    fn drop(&mut self) {
        unregister(self.id);
    }
}

/// Returns whether the thread with this status file blocks SIGHUP. Without /proc, `replink rotate` sends no
/// signal anyway.
fn is_blocked_in(status_file: &str) -> bool {
    let status = fs::read_to_string(status_file).unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigBlk:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (SIGHUP - 1)) != 0)
}
