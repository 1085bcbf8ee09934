//! Captures the warnings that are logged through `tracing`.

use std::fmt::{Debug, Write};
use std::sync::{Arc, LazyLock, Mutex};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber};

/// A subscriber that records the text of each warning, in order.
#[derive(Clone, Debug)]
pub struct Warnings {
    texts: Arc<Mutex<Vec<String>>>,
    after_each: Option<fn(&str)>,
}

impl Default for Warnings {
    fn default() -> Self {
        // While only one subscriber exists, `tracing` asks the current thread's subscriber whether a call
        // site is enabled and caches the answer. Another test's thread could then disable a warning
        // for this test.
        static SECOND: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(Warnings::empty()));
        LazyLock::force(&SECOND);
        Self::empty()
    }
}

impl Warnings {
    fn empty() -> Self {
        Self { texts: Arc::default(), after_each: None }
    }

    /// Returns a subscriber that also passes each recorded warning to `fault`, which may block or panic.
    pub fn with_fault(fault: fn(&str)) -> Self {
        Self { after_each: Some(fault), ..Self::default() }
    }

    /// Runs `work`, and returns the warnings that it logs on this thread.
    pub fn of(work: impl FnOnce()) -> Vec<String> {
        let warnings = Self::default();
        tracing::subscriber::with_default(warnings.clone(), work);
        warnings.all()
    }

    /// Returns the warnings recorded so far.
    pub fn all(&self) -> Vec<String> {
        self.texts.lock().unwrap().clone()
    }
}

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        struct Text(String);
        impl Visit for Text {
            fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
                let _ = write!(self.0, "{field}={value:?} ");
            }
        }
        let mut text = Text(String::new());
        event.record(&mut text);
        self.texts.lock().unwrap().push(text.0.clone());
        if let Some(after_each) = self.after_each {
            after_each(&text.0);
        }
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
