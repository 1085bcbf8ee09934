//! [`Pauses`]: whether a lane may deliver frames.
//!
//! Control does not know of pauses. It sees only a frame that waits for the embedder (C-2), so a pause
//! extends no time limit.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use crate::sync::{AtomicUsize, Mutex, MutexGuard};

/// Makes the owner of a link decode it again.
type Resume = Box<dyn FnOnce() + Send>;

/// Counts the pauses of a lane, and resumes its link after the last one.
#[derive(Default)]
pub(in crate::node) struct Pauses {
    count: AtomicUsize,
    /// Set while a link has stopped for a pause. The links of a lane deliver one after the other (C-3), so a
    /// later one replaces it.
    resume: Mutex<Option<Resume>>,
}

impl Pauses {
    pub(in crate::node) fn add(&self) {
        self.count.fetch_add(1, Ordering::AcqRel);
    }

    pub(in crate::node) fn remove(&self) {
        if self.count.fetch_sub(1, Ordering::AcqRel) == 1 {
            let resume = self.lock().take(); // The binding releases the lock before a waker can run.
            if let Some(resume) = resume {
                resume();
            }
        }
    }

    /// Returns whether the lane is paused. The owning shard asks for every frame.
    #[inline]
    pub(in crate::node) fn is_paused(&self) -> bool {
        self.count.load(Ordering::Acquire) > 0
    }

    /// Returns whether the lane is still paused. If so, the thread that ends the pause calls `resume`.
    pub(in crate::node) fn wait(&self, resume: impl FnOnce() + Send + 'static) -> bool {
        // The last pause takes this lock after its decrement. So either it finds `resume`, or this finds no
        // pause.
        let mut waiting = self.lock();
        let is_paused = self.is_paused();
        if is_paused {
            *waiting = Some(Box::new(resume));
        }
        is_paused
    }

    fn lock(&self) -> MutexGuard<'_, Option<Resume>> {
        self.resume.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
