//! Copies of one process, which their incarnation does not tell apart.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;

/// Within what time a link that goes there and back again makes two processes of one: whoever has come to another
/// address does not come back from the old one.
const THERE_AND_BACK: Duration = Duration::from_secs(60);

/// Who took the link of which replica and lane over last. Lanes of one process may come from several addresses.
#[derive(Default)]
pub(super) struct Clones(BTreeMap<(ReplicaId, u16), TakenOver>);

struct TakenOver {
    from: IpAddr,
    by: IpAddr,
    at: Instant,
}

impl Clones {
    /// The link `of` a peer and lane at the address `by` takes over from one at `from`, of the same process as far as is known.
    /// Whether it does so in turn.
    pub(super) fn taken_over(
        &mut self,
        of: (ReplicaId, u16),
        from: SocketAddr,
        by: SocketAddr,
        now: Instant,
    ) -> bool {
        let (from, by) = (from.ip().to_canonical(), by.ip().to_canonical());
        if from == by {
            return false;
        }
        let before = self.0.insert(of, TakenOver { from, by, at: now });
        before
            .is_some_and(|before| (before.from, before.by) == (by, from) && now <= before.at + THERE_AND_BACK)
    }

    /// The link `of` a peer and lane is to go elsewhere. If that is where it was before, it says nothing of who is there.
    pub(super) fn forget(&mut self, of: (ReplicaId, u16)) {
        self.0.remove(&of);
    }

    pub(super) fn retain(&mut self, stays: impl Fn(ReplicaId) -> bool) {
        self.0.retain(|&(peer, _), _| stays(peer));
    }
}
