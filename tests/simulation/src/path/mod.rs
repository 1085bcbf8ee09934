//! The network path between replicas. It watches the records of every sealed link for signs of nonce reuse,
//! and tampers with them on request.

mod change;
mod records;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::IoSlice;

pub(crate) use self::change::{CHANGES, Change};
use self::records::Records;
use crate::rules::NONCES;
use replink_sim::Random;
use replink_sim::internals::network::EndId;
use replink_tests::raw_peer::at;

/// The plaintext handshake bytes sent by the dialer and by the acceptor. The KEM records that may follow are
/// watched and tampered with like all others.
const CLEAR: [usize; 2] = [512, 256];

/// How many of the bytes that a socket did not accept are kept, to check that the retry is identical.
const UNTAKEN_MAX: usize = 64;

/// The most captured chunks kept for splicing into other links.
const CAPTURED_MAX: usize = 16;

/// Observes and tampers with the traffic between replicas.
#[derive(Debug, Default)]
pub(crate) struct Path {
    directions: BTreeMap<EndId, Direction>,
    /// The length prefix and tag of every record sent.
    seen: BTreeSet<[u8; 20]>,
    captured: Vec<(EndId, Vec<u8>)>,
    /// Tampering applied since the last `take_fresh`.
    fresh: Vec<(EndId, Change)>,
}

/// The state of one direction of a connection.
#[derive(Debug, Default)]
struct Direction {
    clear: Vec<u8>,
    records: Records,
    untaken: Vec<u8>,
    /// Bytes sent. `ends` holds the end offsets of the complete records that have not arrived yet.
    observed: u64,
    ends: VecDeque<u64>,
    armed: Option<Change>,
    /// Bytes forwarded after tampering. `landed` counts those that have arrived.
    passed: u64,
    landed: u64,
    /// The offset of the first write that was tampered with.
    changed_at: Option<u64>,
}

impl Path {
    /// Observes a write of `slices` at `end`, of which the socket accepted the first `taken` bytes.
    pub(super) fn observe(&mut self, end: EndId, slices: &[IoSlice<'_>], taken: usize) {
        let is_sealed = self.is_sealed(end.connection);
        let direction = self.directions.entry(end).or_default();
        let mut left = taken;
        for slice in slices {
            let (mut bytes, _) = slice.split_at(slice.len().min(left));
            left -= bytes.len();
            let in_clear = (CLEAR[end.side] - direction.clear.len()).min(bytes.len());
            direction.clear.extend_from_slice(&bytes[..in_clear]);
            direction.observed += bytes.len() as u64;
            bytes = &bytes[in_clear..];
            if is_sealed {
                direction.records.pass(bytes, |head_and_tag, remaining| {
                    direction.ends.push_back(direction.observed - remaining as u64);
                    let is_new = self.seen.insert(head_and_tag);
                    assert!(is_new, "{NONCES}: {end:?} sent a record that was sent before (S-4)");
                });
            }
        }
        if is_sealed && direction.clear.len() == CLEAR[end.side] {
            direction.compare_untaken(end, slices, taken);
        }
    }

    /// Returns the bytes to deliver for an observed write at `end`, after any tampering.
    pub(super) fn pass(&mut self, end: EndId, bytes: Vec<u8>, random: &mut Random) -> Vec<u8> {
        let captured = self.captured.iter().find(|(other, _)| *other != end).map(|(_, bytes)| &bytes[..]);
        let challenge = self.directions.get(&EndId { side: 1, ..end }).map_or(&[][..], |other| &other.clear);
        let forged = (end.side == 1).then(|| change::forge(challenge, random)).flatten();
        let Some(direction) = self.directions.get_mut(&end) else { return bytes };
        let (len, started) = (bytes.len() as u64, direction.passed >= CLEAR[end.side] as u64);
        let passed = match direction.armed.filter(|_| started) {
            Some(change) => {
                let context = change::WriteContext {
                    before: direction.records.before(),
                    is_first: direction.passed == CLEAR[end.side] as u64,
                    captured,
                    forged,
                };
                match change.apply(&bytes, &context, random) {
                    Some(changed) => {
                        direction.armed = change.continues();
                        if direction.changed_at.is_none() {
                            direction.changed_at = Some(direction.passed);
                        }
                        self.fresh.push((end, change));
                        changed
                    }
                    None => bytes,
                }
            }
            None => bytes,
        };
        direction.passed += passed.len() as u64;
        let is_sealed = self.is_sealed(end.connection);
        if is_sealed && started && len > 40 && random.once_in(8) {
            self.captured.retain(|(other, _)| *other != end);
            self.captured.insert(0, (end, passed[..passed.len().min(400)].to_vec()));
            self.captured.truncate(CAPTURED_MAX);
        }
        passed
    }

    /// Records that `len` bytes from `from` arrived, and returns whether they count as liveness (C-1). On a
    /// sealed link only complete records count, and tampered ones never verify.
    pub(super) fn arrived(&mut self, from: EndId, len: usize) -> bool {
        let is_sealed = self.is_sealed(from.connection);
        let Some(direction) = self.directions.get_mut(&from) else { return true };
        let before = direction.landed;
        direction.landed += len as u64;
        let in_clear = before < CLEAR[from.side] as u64 || !is_sealed;
        let whole = direction.ends.iter().take_while(|&&end| end <= direction.landed).count();
        let last = direction.ends.drain(..whole).next_back();
        let is_whole = |at| if in_clear { len > 0 && before < at } else { last.is_some_and(|end| end <= at) };
        is_whole(direction.changed_at.unwrap_or(u64::MAX))
    }

    /// Whether the dialer has sent its Hello and the acceptor's Challenge selected sealing.
    fn is_sealed(&self, connection: u64) -> bool {
        let [dialer, acceptor] = [0, 1].map(|side| self.directions.get(&EndId { connection, side }));
        let (Some(dialer), Some(acceptor)) = (dialer, acceptor) else { return false };
        let Some(challenge) = acceptor.clear.first_chunk::<256>() else { return false };
        let selected = u16::from_le_bytes([challenge[at::FLAGS], challenge[at::FLAGS + 1]]);
        dialer.clear.len() >= 256 && challenge[at::STATUS] == 0 && selected & 8 != 0
    }

    /// Whether `end` has finished the handshake of a sealed link, so that its next bytes are records.
    pub(crate) fn has_records(&self, end: EndId) -> bool {
        let direction = self.directions.get(&end).filter(|_| self.is_sealed(end.connection));
        direction.is_some_and(|direction| direction.clear.len() == CLEAR[end.side])
    }

    /// Applies `change` to the next suitable write from `end`.
    pub(crate) fn arm(&mut self, end: EndId, change: Change) {
        self.directions.entry(end).or_default().armed = Some(change);
    }

    /// Cancels all pending tampering.
    pub(crate) fn disarm(&mut self) {
        self.directions.values_mut().for_each(|direction| direction.armed = None);
    }

    /// Whether either direction of `connection` was tampered with.
    pub(crate) fn is_changed(&self, connection: u64) -> bool {
        let directions = [0, 1].map(|side| self.directions.get(&EndId { connection, side }));
        directions.into_iter().flatten().any(|direction| direction.changed_at.is_some())
    }

    /// Takes the list of tampering applied since the last call.
    pub(crate) fn take_fresh(&mut self) -> Vec<(EndId, Change)> {
        std::mem::take(&mut self.fresh)
    }
}

impl Direction {
    /// Checks that sealed bytes which the socket did not accept are retried unchanged (S-4). Different bytes
    /// would be a second record under the same nonce.
    fn compare_untaken(&mut self, end: EndId, slices: &[IoSlice<'_>], taken: usize) {
        let known = self.untaken.len();
        let mut given = slices.iter().flat_map(|slice| slice.iter().copied());
        let again = given.by_ref().take(known);
        assert!(
            again.eq(self.untaken.iter().copied()),
            "{NONCES}: {end:?} resealed bytes that were not sent (S-4)"
        );
        let mut skipped = taken;
        self.untaken.clear();
        for slice in slices {
            let rest = &slice[skipped.min(slice.len())..];
            skipped -= skipped.min(slice.len());
            self.untaken.extend_from_slice(&rest[..rest.len().min(UNTAKEN_MAX - self.untaken.len())]);
        }
    }
}
