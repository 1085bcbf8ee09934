//! Forwards the library's `tracing` events to a C callback, or to stderr.

use std::cell::Cell;
use std::ffi::{c_char, c_void};
use std::fmt::{self, Write as _};
use std::io::Write as _;
use std::sync::{Once, PoisonError, RwLock};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::status::{Failure, ReplinkStatus, c_string, guarded};

/// The severity of a log message.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub enum ReplinkLogLevel {
    /// An operation failed.
    Error = 1,
    /// A condition that an operator should check.
    Warn = 2,
    /// Normal operation.
    Info = 3,
    /// Details for debugging.
    Debug = 4,
    /// The most verbose level.
    Trace = 5,
}

/// Receives a log message: its level, the module that logged it, and its text with any fields. The strings
/// are valid until the callback returns.
///
/// Any thread may call it, and several may do so at once. Warnings and errors that the callback itself causes
/// go to stderr.
pub type ReplinkLogCallback = Option<
    unsafe extern "C" fn(
        user: *mut c_void,
        level: ReplinkLogLevel,
        target: *const c_char,
        message: *const c_char,
    ),
>;

struct Hook {
    max: ReplinkLogLevel,
    call: unsafe extern "C" fn(*mut c_void, ReplinkLogLevel, *const c_char, *const c_char),
    user: *mut c_void,
}

// SAFETY: the contract of `ReplinkLogCallback` lets any thread call `call` with `user`.
unsafe impl Send for Hook {}
// SAFETY: that contract also allows concurrent calls.
unsafe impl Sync for Hook {}

/// Read-locked during each call, so that `replink_set_log` waits until the old callback has returned.
static HOOK: RwLock<Option<Hook>> = RwLock::new(None);

thread_local! {
    /// Whether this thread is inside the callback.
    static IN_HOOK: Cell<bool> = const { Cell::new(false) };
}

/// Sends log messages up to `level`, a `ReplinkLogLevel` value, to `callback` with `user`. If `callback` is
/// null, which is the default, warnings and errors go to stderr. After this returns, the previous callback is
/// never called again.
///
/// Returns `BUSY` if called from the log callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn replink_set_log(
    level: i32,
    callback: ReplinkLogCallback,
    user: *mut c_void,
) -> ReplinkStatus {
    guarded(|| {
        install_subscriber();
        let max = match level {
            // Without a callback the level is unused, so any value is accepted.
            _ if callback.is_none() => ReplinkLogLevel::Error,
            1 => ReplinkLogLevel::Error,
            2 => ReplinkLogLevel::Warn,
            3 => ReplinkLogLevel::Info,
            4 => ReplinkLogLevel::Debug,
            5 => ReplinkLogLevel::Trace,
            _ => return Err(Failure::new(ReplinkStatus::InvalidArgument, "the log level must be 1 to 5")),
        };
        if IN_HOOK.get() {
            return Err(Failure::new(
                ReplinkStatus::Busy,
                "replink_set_log cannot be called from the log callback",
            ));
        }
        let hook = callback.map(|call| Hook { max, call, user });
        *HOOK.write().unwrap_or_else(PoisonError::into_inner) = hook;
        Ok(())
    })
}

/// Installs the global `tracing` subscriber, once. If the host program already has one, that one gets the
/// messages.
pub(crate) fn install_subscriber() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let _ = tracing::subscriber::set_global_default(LogSubscriber);
    });
}

struct LogSubscriber;

impl Subscriber for LogSubscriber {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true // The level can change at any time, so filter in `event`.
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1) // the library has no spans
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let level = level_of(*event.metadata().level());
        if IN_HOOK.get() {
            return to_stderr(level, event);
        }
        let hook = HOOK.read().unwrap_or_else(PoisonError::into_inner);
        match &*hook {
            Some(hook) if level <= hook.max => {
                let (target, message) = (c_string(event.metadata().target()), c_string(text(event)));
                IN_HOOK.set(true);
                // SAFETY: the callback stays valid until it is replaced, and replacing it waits for the lock
                // held here.
                unsafe { (hook.call)(hook.user, level, target.as_ptr(), message.as_ptr()) };
                IN_HOOK.set(false);
            }
            Some(_) => {}
            None => to_stderr(level, event),
        }
    }
}

fn level_of(level: Level) -> ReplinkLogLevel {
    match level {
        Level::ERROR => ReplinkLogLevel::Error,
        Level::WARN => ReplinkLogLevel::Warn,
        Level::INFO => ReplinkLogLevel::Info,
        Level::DEBUG => ReplinkLogLevel::Debug,
        Level::TRACE => ReplinkLogLevel::Trace,
    }
}

fn to_stderr(level: ReplinkLogLevel, event: &Event<'_>) {
    if level <= ReplinkLogLevel::Warn {
        let word = if level == ReplinkLogLevel::Error { "error" } else { "warning" };
        // If stderr is closed, there is nowhere else to report.
        let _ = writeln!(std::io::stderr(), "replink: {word}: {}", text(event));
    }
}

fn text(event: &Event<'_>) -> String {
    let mut text = Text::default();
    event.record(&mut text);
    text.message + &text.fields
}

/// Collects an event's message and its other fields.
#[derive(Default)]
struct Text {
    message: String,
    fields: String,
}

impl Visit for Text {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" { self.message += value } else { self.field(field, &value) }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            // Writing to a `String` cannot fail.
            let _ = write!(self.message, "{value:?}");
        } else {
            self.field(field, &format_args!("{value:?}"));
        }
    }
}

impl Text {
    fn field(&mut self, field: &Field, value: &dyn fmt::Display) {
        let _ = write!(self.fields, " {}={value}", field.name());
    }
}
