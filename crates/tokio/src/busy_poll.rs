//! [`Spinner`]: keeps a runtime awake for a while after a shard has had work, as `cluster.link.busy_poll`
//! asks.
//!
//! Waking a thread takes longer than everything else in a small round trip. A task that yields makes the
//! runtime check its sockets without sleeping, after every other task has run.

use std::pin::pin;
use std::task::Context;
use std::thread;
use std::time::{Duration, Instant};

use replink_transport::internals::BusyPoll;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::yield_now;

/// After another thread has kept the core, the shard does not spin for this many times as long. Such threads
/// then cost a spinning shard at most a twentieth of its time.
const PAUSE_FACTOR: u32 = 20;

/// The longest such pause. A stopped process or a paused virtual machine looks like a thread that has kept
/// the core.
const PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Spinner {
    budget: BusyPoll,
    state: State,
    paused_until: Option<Instant>,
}

/// Each time is when the shard ran out of work.
#[derive(Clone, Copy, Debug)]
enum State {
    Working,
    Spinning(Instant),
    Sleeping(Instant),
}

impl Spinner {
    /// A `limit` of zero disables spinning.
    pub(crate) fn new(limit: Duration) -> Self {
        Self { budget: BusyPoll::new(limit), state: State::Working, paused_until: None }
    }

    /// Records that the shard has work.
    #[inline]
    pub(crate) fn handle_work(&mut self) {
        if let State::Spinning(since) | State::Sleeping(since) = self.state {
            self.state = State::Working;
            self.budget.adapt(Some(since.elapsed()));
        }
    }

    /// Makes the runtime poll the current task again without sleeping, unless that is unlikely to pay.
    #[inline]
    pub(crate) fn keep_awake(&mut self, context: &mut Context<'_>) {
        if !self.budget.is_off() {
            self.spin(context);
        }
    }

    #[inline(never)]
    fn spin(&mut self, context: &mut Context<'_>) {
        // A task that yields there keeps waking the other workers, which halves the rate.
        if Handle::current().runtime_flavor() != RuntimeFlavor::CurrentThread {
            *self = Self::new(Duration::ZERO);
            return tracing::warn!("cluster.link.busy_poll has no effect in a multi-thread runtime");
        }
        let now = Instant::now();
        if self.may_spin(now) {
            // Another replica on this core may have the very work that this one waits for.
            thread::yield_now();
            self.handle_yield(now, Instant::now());
            let _ = pin!(yield_now()).poll(context);
        }
    }

    fn may_spin(&mut self, now: Instant) -> bool {
        let since = match self.state {
            State::Working => now,
            State::Spinning(since) => since,
            // The task has woken without input. It has most likely just written a request, whose reply is
            // worth a spin.
            State::Sleeping(_) => {
                self.budget.adapt(None);
                now
            }
        };
        let may_spin =
            now - since < self.budget.current() && self.paused_until.is_none_or(|until| until <= now);
        self.state = if may_spin { State::Spinning(since) } else { State::Sleeping(since) };
        may_spin
    }

    /// Pauses the spinning if the thread was away from its core for longer than a whole spin. A sleeping
    /// thread would have got the core back as soon as its data arrived.
    fn handle_yield(&mut self, began: Instant, ended: Instant) {
        let away = ended - began;
        if away > self.budget.limit() {
            self.paused_until = Some(ended + away.saturating_mul(PAUSE_FACTOR).min(PAUSE_MAX));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_millis(1);

    #[test]
    fn a_shard_spins_for_the_limit_after_it_ran_out_of_work() {
        let mut spinner = Spinner::new(LIMIT);
        let start = Instant::now();
        assert!(spinner.may_spin(start));
        assert!(spinner.may_spin(start + LIMIT / 2));
        assert!(!spinner.may_spin(start + LIMIT));
        spinner.handle_work();
        assert!(spinner.may_spin(start + LIMIT));
    }

    #[test]
    fn a_send_after_a_sleep_starts_a_shorter_spin() {
        let mut spinner = Spinner::new(LIMIT);
        let start = Instant::now();
        assert!(spinner.may_spin(start) && !spinner.may_spin(start + LIMIT));
        let sent = start + LIMIT * 10;
        assert!(spinner.may_spin(sent) && spinner.may_spin(sent + LIMIT / 4));
        assert!(!spinner.may_spin(sent + LIMIT / 2));
    }

    #[test]
    fn a_shard_that_has_lost_its_core_pauses_for_a_bounded_time() {
        let start = Instant::now();
        let may_spin_after = |away: Duration, later: Duration| {
            let mut spinner = Spinner::new(LIMIT);
            spinner.handle_yield(start, start + away);
            spinner.may_spin(start + away + later)
        };
        assert!(may_spin_after(LIMIT, Duration::ZERO));
        assert!(!may_spin_after(LIMIT * 2, LIMIT * 39));
        assert!(may_spin_after(LIMIT * 2, LIMIT * 40));
        assert!(may_spin_after(Duration::from_secs(3600), PAUSE_MAX));
    }
}
