//! [`Scheduler`]: decides what runs next, and advances the clock when nothing can.

use std::fmt::Debug;

use super::LIVELOCK;
use super::network::Network;

/// More turns per task than this at one instant count as a livelock.
const TURNS_MAX: usize = 10_000;

/// The scheduler of every simulation. `T` names a task, such as the poll of one shard.
///
/// The caller owns the tasks and performs them:
///
/// ```text
/// while let Some(task) = scheduler.next(deadline, |agenda| /* add each task with its time */) {
///     perform(task);
/// }
/// ```
#[derive(Debug)]
pub struct Scheduler<T> {
    network: Network,
    agenda: Agenda<T>,
    /// The time of the last turn.
    turn_at: u64,
    /// The number of turns at that time.
    turns: usize,
}

/// The tasks that could run, as listed at one instant. Times are in nanoseconds since the start of the
/// simulation.
#[derive(Debug)]
pub struct Agenda<T> {
    now: u64,
    due: Vec<T>,
    /// The earliest time of the tasks that are not due.
    next_at: u64,
    /// The number of tasks, due or not.
    len: usize,
}

impl<T: Copy + Debug> Scheduler<T> {
    pub fn new(network: &Network) -> Self {
        let agenda = Agenda { now: 0, due: Vec::new(), next_at: u64::MAX, len: 0 };
        Self { network: network.clone(), agenda, turn_at: 0, turns: 0 }
    }

    /// Returns the next task, and advances the clock to its time. The seed chooses among tasks that are due
    /// together.
    ///
    /// `list` adds all tasks to the agenda. It is called again whenever the clock has advanced, because the
    /// network may have woken a shard. Returns `None` once the clock has reached `deadline` and no task
    /// is due.
    ///
    /// # Panics
    ///
    /// Panics if tasks keep each other busy, so that time cannot pass.
    pub fn next(&mut self, deadline: u64, mut list: impl FnMut(&mut Agenda<T>)) -> Option<T> {
        loop {
            let now = self.network.lock().now();
            self.agenda.reset(now);
            list(&mut self.agenda);
            if !self.agenda.is_idle() {
                self.count_turn(now);
                return Some(self.network.lock().random.pick(&self.agenda.due));
            }
            if now >= deadline {
                return None;
            }
            self.advance(self.agenda.next_at.min(deadline));
        }
    }

    fn count_turn(&mut self, now: u64) {
        self.turns = if self.turn_at == now { self.turns + 1 } else { 1 };
        self.turn_at = now;
        assert!(
            self.turns <= TURNS_MAX * self.agenda.len,
            "{LIVELOCK}: {} steps ran while no time passed, and {:?} can still run; does each event cause another?",
            self.turns,
            self.agenda.due
        );
    }

    /// Advances the clock to the network's next event, or to `limit` if that is earlier.
    fn advance(&self, limit: u64) {
        let mut state = self.network.lock();
        let next = state.next().map_or(limit, |event| event.clamp(state.now(), limit));
        state.advance(next);
        let answers = state.names.take_answers();
        // An answer wakes a shard, which locks the network.
        drop(state);
        for (answer, found) in answers {
            answer(found);
        }
    }
}

impl<T> Agenda<T> {
    /// Returns the present time.
    pub fn now(&self) -> u64 {
        self.now
    }

    /// Adds a task that can run from the time `at` on. `u64::MAX` means never.
    pub fn add(&mut self, task: T, at: u64) {
        self.len += 1;
        if at <= self.now {
            self.due.push(task);
        } else {
            self.next_at = self.next_at.min(at);
        }
    }

    /// Returns whether none of the tasks added so far is due.
    pub fn is_idle(&self) -> bool {
        self.due.is_empty()
    }

    fn reset(&mut self, now: u64) {
        self.now = now;
        self.due.clear();
        self.next_at = u64::MAX;
        self.len = 0;
    }
}
