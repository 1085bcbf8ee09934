//! The state of a key rotation, which takes two rounds with one replica at a time.

use std::cmp::Reverse;

use replink_sim::Random;
use replink_sim::internals::network::{HostId, MILLISECOND, SECOND};
use replink_transport::mesh::RETIRE_SPREAD;

use super::hosts::REPLICAS;

/// The pause after each round of a rotation. It is longer than any handshake.
const ROTATION_GAP: u64 = 4 * SECOND;

/// Longer than an acceptor waits for its dialer to renew a link with a retired key.
const ACCEPTOR_LEAD: u64 = (2 * RETIRE_SPREAD.as_secs() + 1) * SECOND;

/// The progress of a rotation.
#[derive(Debug)]
pub(super) struct Rotation {
    /// The order of the replicas in both rounds.
    order: Vec<HostId>,
    done: usize,
    /// Whether acceptors drop the old key long before their dialers, so that it is the acceptor that closes
    /// each link.
    acceptors_first: bool,
    pub(super) next_at: u64,
}

impl Rotation {
    /// Plans a rotation that starts at `now`. If `acceptors_first`, acceptors drop the old key before their
    /// dialers.
    pub(super) fn new(random: &mut Random, acceptors_first: bool, now: u64) -> Self {
        let mut order = two_rounds(random);
        if acceptors_first {
            order[usize::from(REPLICAS)..].sort_unstable_by_key(|host| Reverse(host.0)); // H-1
        }
        Self { order, done: 0, acceptors_first, next_at: now }
    }

    /// Returns the next replica and whether it drops the old key, or `None` once both rounds are over.
    pub(super) fn step(&mut self, random: &mut Random, now: u64) -> Option<(HostId, bool)> {
        let host = *self.order.get(self.done)?;
        let drops_old = self.done >= usize::from(REPLICAS);
        self.done += 1;
        let wait = match self.done {
            step if step == usize::from(REPLICAS) || step == self.order.len() => ROTATION_GAP,
            _ if drops_old && self.acceptors_first => ACCEPTOR_LEAD,
            _ => random.between(0, 700) as u64 * MILLISECOND,
        };
        self.next_at = now + wait;
        Some((host, drops_old))
    }
}

/// Returns every replica twice, in a random order each time.
pub(super) fn two_rounds(random: &mut Random) -> Vec<HostId> {
    let mut order = Vec::new();
    for _ in 0..2 {
        let first = random.below(REPLICAS.into());
        let steps = if random.once_in(2) { 1 } else { usize::from(REPLICAS) - 1 };
        let host = |index| HostId(u8::try_from((first + index * steps) % usize::from(REPLICAS)).unwrap());
        order.extend((0..usize::from(REPLICAS)).map(host));
    }
    order
}
