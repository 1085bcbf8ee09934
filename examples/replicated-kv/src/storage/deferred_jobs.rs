//! Holds back log writes that must wait for the state machine.

use std::mem;
use std::time::Duration;

use super::log_job::Job;
use super::state::DurableState;

/// How often the writer checks whether the state machine has caught up. Installing a snapshot can take any
/// length of time.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Log jobs that cannot run yet, in submission order.
///
/// A purge waits until the state machine is durable that far. If the purge became durable first, a crash at
/// that moment would leave the replica with neither the entries nor their effects.
pub(super) struct DeferredJobs {
    state: DurableState,
    /// The first job is always a purge.
    jobs: Vec<Job>,
    /// The index after the last entry on disk.
    end: u64,
}

impl DeferredJobs {
    pub(super) fn new(state: DurableState, end: u64) -> Self {
        Self { state, jobs: Vec::new(), end }
    }

    /// Returns how soon to call [`Self::schedule`] again, or `None` if no job is deferred.
    pub(super) fn retry_interval(&self) -> Option<Duration> {
        (!self.jobs.is_empty()).then_some(RETRY_INTERVAL)
    }

    /// Defers those of `jobs` that must wait, and adds the deferred jobs that can now run.
    pub(super) fn schedule(&mut self, jobs: &mut Vec<Job>) {
        let waited = mem::take(&mut self.jobs);
        for job in waited.into_iter().chain(mem::take(jobs)) {
            if self.must_wait(&job) {
                self.jobs.push(job);
                continue;
            }
            match &job {
                Job::Append { entries, .. } => {
                    self.end = entries.last().map_or(self.end, |&(index, _)| index + 1);
                }
                Job::Truncate { since, .. } => self.end = self.end.min(*since),
                Job::Purge { upto } => self.end = self.end.max(upto.index + 1),
                Job::Vote { .. } => {}
            }
            jobs.push(job);
        }
    }

    fn must_wait(&self, job: &Job) -> bool {
        let after_deferred_write = self.jobs.iter().any(|job| !matches!(job, Job::Purge { .. }));
        match job {
            Job::Purge { upto } => !self.jobs.is_empty() || !self.state.reaches(*upto),
            // An append that would leave a gap waits for the purge: a restarted replica cannot use such a
            // log.
            Job::Append { entries, .. } => {
                let leaves_gap = entries.first().is_some_and(|&(first, _)| first > self.end);
                after_deferred_write || (leaves_gap && !self.jobs.is_empty())
            }
            // openraft takes a saved vote as proof that every earlier append is on disk.
            Job::Vote { .. } | Job::Truncate { .. } => after_deferred_write,
        }
    }

    /// Removes and returns the jobs that can never run because the state machine has closed. Purges stay,
    /// since no caller waits for them.
    pub(super) fn take_orphans(&mut self) -> Vec<Job> {
        if self.jobs.is_empty() || self.state.is_open() {
            return Vec::new();
        }
        let (purges, orphans) =
            mem::take(&mut self.jobs).into_iter().partition(|job| matches!(job, Job::Purge { .. }));
        self.jobs = purges;
        orphans
    }
}
