//! Limits how many tests run a cluster at once.

use std::sync::{Condvar, Mutex};

/// How many idle clusters run at once.
const SLOTS: usize = 4;

static FREE: Mutex<usize> = Mutex::new(SLOTS);
static RELEASED: Condvar = Condvar::new();

/// Waits until the test may run a cluster that mostly waits for timers.
pub(crate) fn shared() -> Slots {
    Slots::wait_for(1)
}

/// Waits until no other test runs a cluster. Busy clusters on two cores starve each other into constant
/// elections.
pub(crate) fn exclusive() -> Slots {
    Slots::wait_for(SLOTS)
}

/// A test's share of the machine. Dropping it lets other tests start.
pub(crate) struct Slots(usize);

impl Slots {
    fn wait_for(count: usize) -> Self {
        // Without this lock, the tests that need one slot would keep overtaking one that needs all.
        static NEXT_IN_LINE: Mutex<()> = Mutex::new(());
        let _next = NEXT_IN_LINE.lock().unwrap();
        *RELEASED.wait_while(FREE.lock().unwrap(), |free| *free < count).unwrap() -= count;
        Self(count)
    }
}

impl Drop for Slots {
    fn drop(&mut self) {
        *FREE.lock().unwrap() += self.0;
        RELEASED.notify_all();
    }
}
