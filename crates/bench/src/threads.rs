//! Runs the threads of one measurement window.

use std::fmt;
use std::panic::resume_unwind;
use std::thread;

use crate::placement::{Cores, End, Placement, pin_current_thread};
use crate::run::{Run, Window};
use crate::{Counted, Failure};

type Work<'a, T> = Box<dyn FnOnce(&Run) -> Result<T, Failure> + Send + 'a>;

/// One thread's work during a window. The closure should run until the [`Run`] is over.
pub(crate) struct Task<'a, T = Counted> {
    end: End,
    work: Work<'a, T>,
}

impl<'a, T> Task<'a, T> {
    /// Creates the task for an end that sends, dials, or starts a round trip.
    pub(crate) fn sending(work: impl FnOnce(&Run) -> Result<T, Failure> + Send + 'a) -> Self {
        Self { end: End::Sender, work: Box::new(work) }
    }

    /// Creates the task for an end that receives, accepts, or replies.
    pub(crate) fn receiving(work: impl FnOnce(&Run) -> Result<T, Failure> + Send + 'a) -> Self {
        Self { end: End::Receiver, work: Box::new(work) }
    }
}

impl<T> fmt::Debug for Task<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Task").field("end", &self.end).finish_non_exhaustive()
    }
}

/// Runs each task on its own thread for `window`, and returns the results in task order. The calling thread
/// sleeps meanwhile.
///
/// # Errors
///
/// Returns the error of the first task that failed, in task order. Also fails if a thread cannot be spawned
/// or pinned.
pub(crate) fn on_threads<T: Send>(window: Window, tasks: Vec<Task<'_, T>>) -> Result<Vec<T>, Failure> {
    let run = Run::default();
    let cores = match window.placement {
        Placement::Pinned => Some(Cores::allowed()?),
        Placement::Floating => None,
    };
    // For pinning, the nth sender and the nth receiver belong to the same connection.
    let (mut senders, mut receivers) = (0, 0);
    thread::scope(|scope| {
        let mut spawned = Vec::new();
        for (index, Task { end, work }) in tasks.into_iter().enumerate() {
            let (run, cores) = (&run, cores.as_ref());
            let count = if end == End::Sender { &mut senders } else { &mut receivers };
            let connection = *count;
            *count += 1;
            // Name the threads so that a profiler can distinguish them.
            let named = thread::Builder::new().name(format!("end {index}"));
            spawned.push(named.spawn_scoped(scope, move || {
                run.thread_started();
                if let Some(cores) = cores {
                    pin_current_thread(cores, end, connection)?;
                }
                work(run)
            }));
        }
        if spawned.iter().all(Result::is_ok) {
            run.await_threads(spawned.len());
            run.run_phases(window);
        } else {
            run.end();
        }
        let join = |thread: thread::ScopedJoinHandle<'_, _>| {
            thread.join().unwrap_or_else(|panic| resume_unwind(panic))
        };
        spawned.into_iter().map(|thread| join(thread?)).collect()
    })
}
