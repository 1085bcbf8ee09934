//! Purges the log behind each snapshot, but keeps the entries that a follower is catching up to.
//!
//! openraft would purge the entries after a snapshot that it is still sending. Under steady writes, the
//! follower would then get one snapshot after another. So its own purging is turned off.

use std::collections::VecDeque;
use std::time::Duration;

use openraft::LogIdOptionExt;
use openraft::async_runtime::WatchReceiver;
use tokio::time::sleep;

use crate::peers::Peers;
use crate::storage::LogProgress;
use crate::types::Raft;

/// How much of the log always stays behind the last snapshot, in snapshot intervals. It serves a follower
/// that was away for a moment.
const SNAPSHOT_INTERVALS_KEPT: u64 = 2;

/// By how many bytes the log may grow while a purge waits for a follower.
const WAITING_BYTES_MAX: u64 = 1 << 30;

/// How often the task looks for a new snapshot. openraft's metrics would wake it for every entry.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The purges that are due, oldest first. This does no I/O.
#[derive(Default)]
struct Schedule {
    due: VecDeque<Purge>,
    /// The last index of the newest purge so far.
    newest: Option<u64>,
}

struct Purge {
    last_index: u64,
    /// The bytes that the log had taken when this purge became due.
    appended_bytes: u64,
}

/// A follower that has a link with this leader.
#[derive(Clone, Copy)]
struct Follower {
    id: u64,
    /// The last entry that it has acknowledged.
    stored: Option<u64>,
}

/// A purge to make now.
#[derive(PartialEq, Eq, Debug)]
struct Release {
    last_index: u64,
    /// The follower for which the purge cannot wait any longer.
    overtaken: Option<u64>,
}

impl Schedule {
    /// Takes the last index that the snapshots allow to purge, and the `slowest` follower.
    fn next(
        &mut self,
        allowed: Option<u64>,
        appended_bytes: u64,
        slowest: Option<Follower>,
    ) -> Option<Release> {
        if let Some(last_index) = allowed.filter(|_| allowed > self.newest) {
            self.newest = allowed;
            self.due.push_back(Purge { last_index, appended_bytes });
        }
        let lagging = |purge: &Purge| slowest.filter(|follower| follower.stored < Some(purge.last_index));
        let is_overdue = |purge: &Purge| appended_bytes - purge.appended_bytes > WAITING_BYTES_MAX;
        let count = self.due.iter().take_while(|purge| lagging(purge).is_none() || is_overdue(purge)).count();
        let last = self.due.drain(..count).next_back()?;
        Some(Release { last_index: last.last_index, overtaken: lagging(&last).map(|follower| follower.id) })
    }
}

/// Purges the log of `raft` until that stops.
pub(crate) async fn purge_log(raft: Raft, peers: Peers, log: LogProgress, snapshot_entries: u64) {
    let kept = snapshot_entries.saturating_mul(SNAPSHOT_INTERVALS_KEPT);
    let mut schedule = Schedule::default();
    let mut reported = None;
    while let Some(appended_bytes) = log.appended_bytes() {
        let metrics = raft.metrics().borrow_watched().clone();
        if metrics.running_state.is_err() {
            return;
        }
        let linked = peers.peers().into_iter().filter(|peer| peer.is_up).map(|peer| u64::from(peer.id.0));
        let followers = linked
            .filter_map(|id| Some(Follower { id, stored: metrics.replication.as_ref()?.get(&id)?.index() }));
        let slowest = followers.min_by_key(|follower| follower.stored);
        let allowed = metrics.snapshot.index().and_then(|index| index.checked_sub(kept));
        if let Some(Release { last_index, overtaken }) = schedule.next(allowed, appended_bytes, slowest) {
            if let Some(id) = overtaken.filter(|_| overtaken != reported) {
                tracing::warn!(
                    "replica {id} has not caught up while the log grew by {} MiB, so the leader purges entries that it \
                     needs; check its disk and its link, and raise cluster.link.bulk_rate or store.snapshot_entries",
                    WAITING_BYTES_MAX >> 20
                );
            }
            reported = overtaken;
            if raft.trigger().purge_log(last_index).await.is_err() {
                return;
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn follower(stored: u64) -> Follower {
        Follower { id: 7, stored: Some(stored) }
    }

    #[test]
    fn a_purge_waits_until_the_slowest_follower_has_its_entries_or_has_no_link() {
        let mut schedule = Schedule::default();
        for allowed in [100, 200, 300] {
            assert_eq!(schedule.next(Some(allowed), allowed, Some(follower(99))), None);
        }
        let release = |last_index| Some(Release { last_index, overtaken: None });
        assert_eq!(schedule.next(Some(300), 400, Some(follower(200))), release(200));
        assert_eq!(schedule.next(Some(300), 400, None), release(300));
        assert_eq!(schedule.next(Some(300), 400, None), None);
    }

    #[test]
    fn a_purge_waits_for_a_bounded_number_of_bytes() {
        let mut schedule = Schedule::default();
        assert_eq!(schedule.next(Some(100), 0, Some(follower(0))), None);
        assert_eq!(schedule.next(Some(200), WAITING_BYTES_MAX, Some(follower(0))), None);
        let release = schedule.next(Some(200), WAITING_BYTES_MAX + 1, Some(follower(0)));
        assert_eq!(release, Some(Release { last_index: 100, overtaken: Some(7) }));
    }
}
