//! Purges the log behind each snapshot, but keeps the entries that a follower is catching up to.
//!
//! openraft would purge the entries after a snapshot that it is still sending. Under steady writes, the
//! follower would then get one snapshot after another. So its own purging is turned off.
//!
//! A purge waits only for a follower that makes progress: it acknowledges entries, or a snapshot is on its
//! way to it. The adapter ends a transfer that stalls.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use openraft::LogIdOptionExt;
use openraft::async_runtime::WatchReceiver;
use replink_openraft_010::internals::snapshot_in_transfer;
use replink_openraft_010::{Group, IdAsSlot, InFile};
use tokio::time::{Instant, sleep};

use crate::peers::Peers;
use crate::storage::LogProgress;
use crate::types::Raft;

/// How much of the log always stays behind the last snapshot, in snapshot intervals. It serves a follower
/// that was away for a moment.
const SNAPSHOT_INTERVALS_KEPT: u64 = 2;

/// By how many bytes the log may grow while a purge waits for a follower.
const WAITING_BYTES_MAX: u64 = 1 << 30;

/// How long a purge waits for a follower that makes no progress.
const STALL_MAX: Duration = Duration::from_secs(10);

/// How often the task looks for a new snapshot. openraft's metrics would wake it for every entry.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Decides when to purge. This does no I/O.
#[derive(Default)]
struct Schedule {
    /// The purges that wait for a follower, oldest first.
    due: VecDeque<Purge>,
    /// The last index of the newest purge so far.
    newest: Option<u64>,
    /// The followers that lack entries of that purge, by ID.
    laggards: BTreeMap<u64, Laggard>,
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
    /// The last entry of the snapshot that is on its way to it.
    receiving: Option<u64>,
}

struct Laggard {
    /// The last entry that it does not need from the log.
    position: Option<u64>,
    progressed_at: Instant,
    /// Whether a purge has passed it while it lags. Only the first one is reported.
    is_overtaken: bool,
}

/// A purge to make now.
#[derive(PartialEq, Eq, Debug)]
struct Release {
    last_index: u64,
    /// The followers that need entries of this purge, by ID.
    overtaken: Vec<(u64, Cause)>,
}

/// Why a purge does not wait any longer for a follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Cause {
    Stalled,
    TooSlow,
}

impl Laggard {
    fn is_stalled(&self, now: Instant) -> bool {
        now - self.progressed_at > STALL_MAX
    }
}

impl Schedule {
    /// Takes the last index that the snapshots allow to purge.
    fn next(
        &mut self,
        allowed: Option<u64>,
        appended_bytes: u64,
        followers: &[Follower],
        now: Instant,
    ) -> Option<Release> {
        if let Some(last_index) = allowed.filter(|_| allowed > self.newest) {
            self.newest = allowed;
            self.due.push_back(Purge { last_index, appended_bytes });
        }
        self.observe(followers, now);
        let is_awaited = |purge: &Purge| {
            let mut progressing = self.laggards.values().filter(|laggard| !laggard.is_stalled(now));
            appended_bytes - purge.appended_bytes <= WAITING_BYTES_MAX
                && progressing.any(|laggard| laggard.position < Some(purge.last_index))
        };
        let count = self.due.iter().take_while(|purge| !is_awaited(purge)).count();
        let last_index = self.due.drain(..count).next_back()?.last_index;
        let mut overtaken = Vec::new();
        for (&id, laggard) in &mut self.laggards {
            if laggard.position < Some(last_index) && !laggard.is_overtaken {
                laggard.is_overtaken = true;
                overtaken.push((id, if laggard.is_stalled(now) { Cause::Stalled } else { Cause::TooSlow }));
            }
        }
        Some(Release { last_index, overtaken })
    }

    /// A follower's time starts when it begins to lag, because an idle one has nothing to acknowledge.
    fn observe(&mut self, followers: &[Follower], now: Instant) {
        let mut before = std::mem::take(&mut self.laggards);
        for &Follower { id, stored, receiving } in followers.iter().filter(|one| one.stored < self.newest) {
            let position = stored.max(receiving);
            let mut laggard =
                before.remove(&id).unwrap_or(Laggard { position, progressed_at: now, is_overtaken: false });
            if position > laggard.position || receiving.is_some() {
                laggard.progressed_at = now;
            }
            laggard.position = position;
            self.laggards.insert(id, laggard);
        }
    }
}

/// Purges the log of `raft` until that stops.
pub(crate) async fn purge_log(
    raft: Raft,
    group: Group<IdAsSlot, InFile>,
    peers: Peers,
    log: LogProgress,
    snapshot_entries: u64,
) {
    let kept = snapshot_entries.saturating_mul(SNAPSHOT_INTERVALS_KEPT);
    let mut schedule = Schedule::default();
    while let Some(appended_bytes) = log.appended_bytes() {
        let metrics = raft.metrics().borrow_watched().clone();
        if metrics.running_state.is_err() {
            return;
        }
        let linked = peers.peers().into_iter().filter(|peer| peer.is_up);
        let followers: Vec<_> = linked
            .filter_map(|peer| {
                let id = u64::from(peer.id.0);
                let stored = metrics.replication.as_ref()?.get(&id)?.index();
                Some(Follower { id, stored, receiving: snapshot_in_transfer(&group, peer.id) })
            })
            .collect();
        let allowed = metrics.snapshot.index().and_then(|index| index.checked_sub(kept));
        if let Some(release) = schedule.next(allowed, appended_bytes, &followers, Instant::now()) {
            for (id, cause) in release.overtaken {
                warn(id, cause);
            }
            if raft.trigger().purge_log(release.last_index).await.is_err() {
                return;
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn warn(id: u64, cause: Cause) {
    match cause {
        Cause::Stalled => tracing::warn!(
            "replica {id} has stored nothing for {STALL_MAX:?}, so the leader purges entries that it needs; check \
             its log and its disk"
        ),
        Cause::TooSlow => tracing::warn!(
            "replica {id} has not caught up while the log grew by {} MiB, so the leader purges entries that it \
             needs; check its disk and its link, and raise cluster.link.bulk_rate or store.snapshot_entries",
            WAITING_BYTES_MAX >> 20
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn follower(stored: u64) -> Follower {
        Follower { id: 7, stored: Some(stored), receiving: None }
    }

    fn receiving(last_index: u64) -> Follower {
        Follower { receiving: Some(last_index), ..follower(0) }
    }

    fn release(last_index: u64, overtaken: &[(u64, Cause)]) -> Release {
        Release { last_index, overtaken: overtaken.to_vec() }
    }

    #[test]
    fn a_purge_waits_until_the_slowest_follower_has_its_entries_or_has_no_link() {
        let (mut schedule, now) = (Schedule::default(), Instant::now());
        for allowed in [100, 200, 300] {
            assert_eq!(schedule.next(Some(allowed), allowed, &[follower(99)], now), None);
        }
        assert_eq!(schedule.next(Some(300), 400, &[follower(200)], now), Some(release(200, &[])));
        assert_eq!(schedule.next(Some(300), 400, &[], now), Some(release(300, &[])));
        assert_eq!(schedule.next(Some(300), 400, &[], now), None);
    }

    #[test]
    fn a_purge_waits_for_a_bounded_number_of_bytes() {
        let (mut schedule, now) = (Schedule::default(), Instant::now());
        assert_eq!(schedule.next(Some(100), 0, &[receiving(50)], now), None);
        assert_eq!(schedule.next(Some(200), WAITING_BYTES_MAX, &[receiving(50)], now), None);
        let purged = schedule.next(Some(200), WAITING_BYTES_MAX + 1, &[receiving(50)], now);
        assert_eq!(purged, Some(release(100, &[(7, Cause::TooSlow)])));
    }

    #[test]
    fn a_purge_waits_only_while_the_follower_makes_progress() {
        let (mut schedule, start) = (Schedule::default(), Instant::now());
        let mut next = |allowed, follower, stalls: u32| {
            schedule.next(Some(allowed), 0, &[follower], start + 2 * stalls * STALL_MAX)
        };
        assert_eq!(next(100, follower(100), 0), Some(release(100, &[])));
        // The time for which it had nothing to do does not count.
        assert_eq!(next(200, follower(100), 1), None);
        assert_eq!(next(200, follower(101), 2), None);
        assert_eq!(next(200, follower(101), 3), Some(release(200, &[(7, Cause::Stalled)])));
        assert_eq!(next(300, follower(101), 3), Some(release(300, &[])));
        // It has recovered, and gets a snapshot.
        assert_eq!(next(400, receiving(350), 4), None);
        assert_eq!(next(400, receiving(350), 5), None);
    }

    #[test]
    fn a_repeated_transfer_keeps_only_the_entries_after_its_own_snapshot() {
        let (mut schedule, now) = (Schedule::default(), Instant::now());
        for allowed in [100, 200, 300] {
            assert_eq!(schedule.next(Some(allowed), 0, &[receiving(50)], now), None);
        }
        assert_eq!(schedule.next(Some(300), 0, &[receiving(250)], now), Some(release(200, &[])));
    }

    #[test]
    fn a_stalled_follower_does_not_cost_another_one_its_entries() {
        let (mut schedule, start) = (Schedule::default(), Instant::now());
        let followers = [Follower { id: 8, ..follower(0) }, receiving(150)];
        assert_eq!(schedule.next(Some(100), 0, &followers, start), None);
        let purged = schedule.next(Some(200), 0, &followers, start + 2 * STALL_MAX);
        assert_eq!(purged, Some(release(100, &[(8, Cause::Stalled)])));
    }
}
