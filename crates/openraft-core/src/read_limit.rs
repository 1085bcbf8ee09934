//! [`ReadLimit`]: keeps openraft 0.9 from reading many more entries than the next batch holds.
//!
//! openraft calls the adapter with all entries that a follower lacks, up to `max_payload_entries`. The
//! adapter sends one batch of them, and openraft reads the rest from its log again for the next call. So the
//! reads would grow with the square of the backlog.
//!
//! The adapter can fail a call with the error `PayloadTooLarge`, which names a number of entries. openraft
//! then repeats the call, and reads at most that many entries for each of its next ten calls. This file
//! decides when to set such a *limit*. Each one costs a repeated call and an error in openraft's log, so it
//! sets as few as it can.

/// The number of calls for which openraft keeps a limit, heartbeats included.
const CALLS_PER_LIMIT: u32 = 10;

/// A limit is renewed when this many calls are left, because the last one may be a heartbeat.
const RENEWAL_MARGIN: u32 = 1;

/// The adapter's copy of the limit that openraft has for one follower.
#[derive(Default)]
pub(crate) struct ReadLimit {
    /// The most entries that openraft reads for one call.
    entries: usize,
    /// The number of calls until the limit expires. With 0, there is no limit.
    calls_left: u32,
    /// The highest index that any call has had. The follower has a backlog until a call reaches it.
    backlog_end: u64,
}

/// The entries that openraft has read for one call, compared with the batch that is in flight for that call.
#[derive(Clone, Copy)]
pub(crate) struct Offer {
    /// The number of entries in the call.
    pub(crate) offered: usize,
    /// The index of the last of them.
    pub(crate) last_index: u64,
    /// The number of entries in the batch. They are the first of the call's.
    pub(crate) sent: usize,
    /// Whether the batch could have been twice as large.
    pub(crate) has_room: bool,
    /// Whether the batch holds all entries of the call that sent it. A later call may offer entries that
    /// have arrived since.
    pub(crate) was_whole: bool,
}

impl Offer {
    fn exceeds_two_batches(self) -> bool {
        self.offered > 2 * self.sent
    }

    /// Returns whether the batch is small only because the log had no more entries when it was sent.
    fn has_emptied_log(self) -> bool {
        self.was_whole && self.has_room
    }

    /// Returns whether the batch holds all offered entries, and could have held twice as many.
    fn is_too_small(self) -> bool {
        self.sent == self.offered && self.has_room
    }
}

impl ReadLimit {
    /// Counts a call, and returns the limit under which openraft has read its entries.
    pub(crate) fn begin_call(&mut self) -> Option<usize> {
        self.calls_left = self.calls_left.checked_sub(1)?;
        Some(self.entries)
    }

    /// Returns the new limit with which the call must fail, if any. `limit` is the result of
    /// [`begin_call`](Self::begin_call).
    pub(crate) fn revise(&mut self, limit: Option<usize>, offer: Offer) -> Option<usize> {
        self.backlog_end = self.backlog_end.max(offer.last_index);
        self.entries = self.choose(limit, offer)?;
        self.calls_left = CALLS_PER_LIMIT;
        Some(self.entries)
    }

    fn choose(&self, limit: Option<usize>, offer: Offer) -> Option<usize> {
        if limit.is_some_and(|limit| offer.offered > limit) {
            // openraft obeys a limit, so this call comes from the application's own code. That would repeat
            // the same call after each new limit, and never get a response.
            return None;
        }
        if offer.exceeds_two_batches() {
            // Lower the limit to one batch, unless the length of this batch says nothing about that of the
            // next.
            return (!offer.has_emptied_log()).then_some(offer.sent);
        }
        if limit != Some(offer.offered) {
            return None; // No limit has held this read back, so there is none to raise or to renew.
        }
        if offer.is_too_small() {
            // The entries have become smaller. A larger step would read too many if large and small ones
            // alternate.
            return Some(2 * offer.sent);
        }
        // The limit suits the batches. If it expired during a backlog, openraft's next call would read all of
        // that backlog again.
        let expires_soon = self.calls_left <= RENEWAL_MARGIN;
        let has_backlog = offer.last_index < self.backlog_end;
        (expires_soon && has_backlog).then_some(offer.offered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCH_SIZE: usize = 256;

    /// Sends entries of these `sizes` as openraft would. Returns the number of entries read, and of batches.
    fn replicate(sizes: &[usize]) -> (usize, usize) {
        let mut read_limit = ReadLimit::default();
        let mut next = 0;
        let mut reads = 0;
        let mut batches = 0;
        let mut in_flight = None;
        while next < sizes.len() {
            let limit = read_limit.begin_call();
            let offered = limit.unwrap_or(usize::MAX).min(sizes.len() - next);
            reads += offered;
            let size = |count: usize| sizes[next..next + count].iter().sum::<usize>();
            let fitting = (2..=offered).take_while(|&count| size(count) <= BATCH_SIZE).last().unwrap_or(1);
            let sent = *in_flight.get_or_insert(fitting);
            let last_index = (next + offered) as u64;
            let has_room = 2 * size(sent) <= BATCH_SIZE;
            let offer = Offer { offered, last_index, sent, has_room, was_whole: sent == offered };
            if read_limit.revise(limit, offer).is_none() {
                in_flight = None;
                next += sent;
                batches += 1;
            }
        }
        (reads, batches)
    }

    #[test]
    fn the_reads_grow_with_the_backlog_and_not_with_its_square() {
        for size in [1, 2, 10, 65, 200, 1000] {
            let (reads, _) = replicate(&[size; 300]);
            assert!(reads <= 3 * 300, "{reads} reads of size {size}");
        }
        let (reads, _) = replicate(&[300, 1].repeat(150));
        assert!(reads <= 4 * 300, "{reads} reads of alternating sizes");
    }

    #[test]
    fn one_large_entry_does_not_keep_the_later_batches_small() {
        let mut sizes = [1; 300];
        sizes[0] = 1000;
        let (_, batches) = replicate(&sizes);
        assert!(batches <= 10, "{batches} batches");
    }

    #[test]
    fn entries_that_arrive_during_a_small_batch_are_not_limited_by_its_length() {
        let offer = Offer { offered: 101, last_index: 101, sent: 1, has_room: true, was_whole: true };
        assert_eq!(ReadLimit::default().revise(None, offer), None);
    }

    #[test]
    fn a_caller_that_ignores_the_limit_gets_no_other() {
        let mut read_limit = ReadLimit::default();
        let offer = Offer { offered: 100, last_index: 100, sent: 3, has_room: false, was_whole: false };
        for expected in [Some(3), None] {
            let limit = read_limit.begin_call();
            assert_eq!(read_limit.revise(limit, offer), expected);
        }
    }
}
