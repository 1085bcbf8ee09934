//! [`Taken`]: what the receiver of a blocking link has returned, which the sender's goodbye confirms (C-7).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::proto::codec::GoodbyeKind;
use crate::proto::live::taking::Taking;

/// Only the receiver writes this. A value that the sender sees late confirms too little, which is safe.
#[derive(Default, Debug)]
pub(super) struct Taken {
    frames: AtomicU64,
    has_goodbye: AtomicBool,
}

impl Taken {
    #[inline]
    pub(super) fn handle_frame(&self) {
        self.frames.store(self.frames.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    pub(super) fn handle_goodbye(&self) {
        self.has_goodbye.store(true, Ordering::Relaxed);
    }

    /// Returns the kind of a goodbye that the sender writes now.
    pub(super) fn goodbye_kind(&self) -> GoodbyeKind {
        let taking = Taking { count: self.frames.load(Ordering::Relaxed), ..Taking::NOTHING };
        taking.goodbye_kind(self.has_goodbye.load(Ordering::Relaxed))
    }
}
