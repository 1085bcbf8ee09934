//! The log's database and the cache of its recent entries, which the writer thread and the readers share.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Mutex, MutexGuard, PoisonError};

use openraft::EntryPayload;
use redb::{ReadableTable, TableDefinition};

use super::decoded;
use super::disk::{Database, Medium, db_error};
use super::log_job::Job;
use crate::types::data::{Entry, LogId, Vote, Write};

/// The encoded log entries, by index.
pub(super) const ENTRIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("entries");

/// The number of entries above which written entries are evicted from the cache. Followers that keep up are
/// served from the cache without a disk read.
const RECENT_ENTRIES_MAX: usize = 4096;

/// The size in bytes above which written entries are evicted from the cache.
const RECENT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The approximate size of an entry without its key and value.
const ENTRY_BYTES: usize = 64;

/// The state shared by the writer thread and the readers.
pub(super) struct Shared {
    database: Database,
    medium: Medium,
    cache: Mutex<LogCache>,
}

/// The in-memory view of the log.
#[derive(Default)]
pub(super) struct LogCache {
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    pub(super) purged: Option<LogId>,
    pub(super) last: Option<LogId>,
    /// A contiguous tail of the log: all entries not yet on disk, and some that are.
    pub(super) recent: BTreeMap<u64, Entry>,
    pub(super) recent_bytes: usize,
    /// The size of all entries that this process has appended.
    pub(super) appended_bytes: u64,
    /// All entries below this index are on disk.
    pub(super) written: u64,
}

impl Shared {
    pub(super) fn new(database: Database, medium: Medium, cache: LogCache) -> Self {
        Self { database, medium, cache: Mutex::new(cache) }
    }

    pub(super) fn database(&self) -> &Database {
        &self.database
    }

    pub(super) fn medium(&self) -> Medium {
        self.medium
    }

    pub(super) fn committed(&self) -> Option<LogId> {
        self.cache().committed
    }

    pub(super) fn cache(&self) -> MutexGuard<'_, LogCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that `jobs` are on disk, and trims the cache.
    pub(super) fn written(&self, jobs: &[Job]) {
        let mut cache = self.cache();
        for job in jobs {
            match job {
                Job::Append { entries, .. } => {
                    cache.written = entries.last().map_or(cache.written, |&(index, _)| index + 1);
                }
                Job::Truncate { since, .. } => cache.written = cache.written.min(*since),
                Job::Vote { .. } | Job::Purge { .. } => {}
            }
        }
        cache.evict();
    }

    /// Reads the entries in `range`, stopping before the one that would exceed `bytes_max` (but returning at
    /// least one). Indexes that are purged or not yet appended are skipped.
    pub(super) fn read(&self, range: impl RangeBounds<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        let mut take = |entry: Entry| {
            bytes += bytes_of(&entry);
            let fits = bytes <= bytes_max || found.is_empty();
            if fits {
                found.push(entry);
            }
            fits
        };
        let (range, recent) = {
            let cache = self.cache();
            let range = cache.clamp(&range);
            let recent = cache.recent.range(range.clone()).map(|(_, entry)| entry.clone());
            // Cloning under the lock is cheap: the cache is bounded, and values are reference-counted.
            (range, recent.collect::<Vec<_>>())
        };
        let on_disk = range.start..recent.first().map_or(range.end, |entry| entry.log_id.index);
        if !on_disk.is_empty() {
            let is_full = self.database.begin_read()?.run(|transaction| {
                let entries = transaction.open_table(ENTRIES).map_err(db_error)?;
                for stored in entries.range(on_disk).map_err(db_error)? {
                    let (_, stored) = stored.map_err(db_error)?;
                    if !take(decoded(stored.value())?) {
                        return Ok(true);
                    }
                }
                Ok(false)
            })?;
            if is_full {
                return Ok(found);
            }
        }
        for entry in recent {
            if !take(entry) {
                break;
            }
        }
        Ok(found)
    }
}

impl LogCache {
    /// Clamps `range` to the indexes that the log holds.
    fn clamp(&self, range: &impl RangeBounds<u64>) -> std::ops::Range<u64> {
        let first = self.purged.map_or(0, |purged| purged.index + 1);
        let end = self.last.map_or(0, |last| last.index + 1);
        let start = match range.start_bound() {
            Bound::Included(&start) => start,
            Bound::Excluded(&start) => start + 1,
            Bound::Unbounded => 0,
        };
        let stop = match range.end_bound() {
            Bound::Included(&stop) => stop + 1,
            Bound::Excluded(&stop) => stop,
            Bound::Unbounded => end,
        };
        let start = start.max(first);
        start..stop.min(end).max(start)
    }

    /// Evicts the oldest entries until the cache is within its limits, but never one that is not yet on disk.
    fn evict(&mut self) {
        while self.recent.len() > RECENT_ENTRIES_MAX || self.recent_bytes > RECENT_BYTES_MAX {
            match self.recent.first_entry() {
                Some(first) if *first.key() < self.written => self.recent_bytes -= bytes_of(&first.remove()),
                _ => return,
            }
        }
    }

    pub(super) fn log_id_before(&self, index: u64) -> Option<LogId> {
        let before = self.recent.range(..index).next_back();
        before.map(|(_, entry)| entry.log_id)
    }
}

/// Returns the approximate size of an entry in bytes.
pub(super) fn bytes_of(entry: &Entry) -> usize {
    let bytes = match &entry.payload {
        EntryPayload::Normal(Write::Put { key, value }) => key.len() + value.len(),
        EntryPayload::Normal(Write::Delete { key }) => key.len(),
        _ => 0,
    };
    ENTRY_BYTES + bytes
}
