//! Answers each Prepare with a `PrepareOk`, and buffers the answers while a link's send queue is full.

use std::collections::VecDeque;
use std::collections::hash_map::{Entry, HashMap};

use bytes::Bytes;
use replink_transport::frame::{Command, GenericHeader, ReplicaId};
use replink_transport::mesh::LinkId;
use replink_transport::node::{Handle, To};

/// The most acknowledgements buffered per link, at 256 bytes each. The limit keeps a peer that sends but
/// never reads from exhausting memory.
const BACKLOG_MAX: usize = 65_536;

/// Builds the acknowledgement of a Prepare: the same view, no body, and the hash of the Prepare's body.
fn prepare_ok(prepare: &GenericHeader, body: &[u8], handle: &Handle) -> GenericHeader {
    let mut ok = GenericHeader::new(prepare.cluster, Command::PREPARE_OK, 0);
    ok.view = prepare.view;
    ok.release = handle.release().into();
    ok.replica = handle.replica();
    ok.reserved_command[..32].copy_from_slice(blake3::hash(body).as_bytes());
    ok
}

/// Acknowledges the Prepares that arrive on one shard, without ever blocking.
///
/// An acknowledgement that cannot be sent goes to a per-link backlog. The backlog is sent in order when the
/// send queue drains, or when a renewed link replaces the old one.
pub(crate) struct Acknowledgements {
    handle: Handle,
    backlogs: HashMap<LinkId, Backlog>,
}

impl Acknowledgements {
    pub(crate) fn new(handle: Handle) -> Self {
        Self { handle, backlogs: HashMap::new() }
    }

    /// Acknowledges a Prepare that arrived on `link`. Returns a warning for the operator when the backlog
    /// first overflows.
    pub(crate) fn acknowledge(
        &mut self,
        link: LinkId,
        (peer, lane): (ReplicaId, u16),
        prepare: &GenericHeader,
        body: &[u8],
    ) -> Option<String> {
        let ok = prepare_ok(prepare, body, &self.handle);
        let backlog = match self.backlogs.entry(link) {
            Entry::Occupied(backlog) => backlog.into_mut(),
            Entry::Vacant(_) if try_send(&self.handle, link, (peer, lane), &ok) => return None,
            Entry::Vacant(vacant) => vacant.insert(Backlog::default()),
        };
        backlog.push(ok).then(|| {
            format!(
                "replica {peer} sends Prepares but does not read acknowledgements: {BACKLOG_MAX} are buffered for \
                 lane {lane}, and further ones are dropped until it reads"
            )
        })
    }

    /// Sends the backlog of `link` after its send queue drained. Returns a warning if the backlog is now
    /// empty and acknowledgements were dropped.
    pub(crate) fn drained(&mut self, link: LinkId, (peer, lane): (ReplicaId, u16)) -> Option<String> {
        let backlog = self.backlogs.get_mut(&link)?;
        let handle = &self.handle;
        if !backlog.send_all(|ok| try_send(handle, link, (peer, lane), ok)) {
            return None;
        }
        let dropped = self.backlogs.remove(&link)?.dropped;
        (dropped > 0)
            .then(|| format!("replica {peer} is reading again: {dropped} acknowledgements were dropped"))
    }

    /// Moves the backlog of `link` to its successor `by` and sends it. Returns the same warning as
    /// [`Self::drained`].
    pub(crate) fn renewed(
        &mut self,
        link: LinkId,
        by: LinkId,
        (peer, lane): (ReplicaId, u16),
    ) -> Option<String> {
        // No frame has arrived on the successor yet, so it has no backlog to overwrite.
        let backlog = self.backlogs.remove(&link)?;
        self.backlogs.insert(by, backlog);
        self.drained(by, (peer, lane))
    }

    /// Discards the backlog of a link that went down.
    pub(crate) fn forget(&mut self, link: LinkId) {
        self.backlogs.remove(&link);
    }
}

/// Tries to send `ok`. Returns `false` if it must be buffered and retried.
///
/// That happens when the send queue is full, and when this replica has sent a goodbye because it no longer
/// accepts the link's key. In the second case Prepares keep arriving until a new link replaces this one. If
/// none does, the link goes down and its backlog is discarded.
fn try_send(handle: &Handle, link: LinkId, (peer, lane): (ReplicaId, u16), ok: &GenericHeader) -> bool {
    let Err(error) = handle.send(To::back(link, peer, lane), ok, Bytes::new()) else { return true };
    error.is_misuse()
}

/// The unsent acknowledgements of one link.
#[derive(Default)]
struct Backlog {
    acknowledgements: VecDeque<GenericHeader>,
    dropped: u64,
}

impl Backlog {
    /// Appends `ok`, or drops it if the backlog is full. Returns `true` for the first drop only.
    fn push(&mut self, ok: GenericHeader) -> bool {
        if self.acknowledgements.len() < BACKLOG_MAX {
            self.acknowledgements.push_back(ok);
            return false;
        }
        self.dropped += 1;
        self.dropped == 1
    }

    /// Passes acknowledgements to `send` in order until it returns `false`. Returns whether the backlog is
    /// empty.
    fn send_all(&mut self, send: impl Fn(&GenericHeader) -> bool) -> bool {
        while self.acknowledgements.pop_front_if(|ok| send(ok)).is_some() {}
        self.acknowledgements.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use replink_transport::handshake::cluster_id;

    use super::*;

    #[test]
    fn backlog_is_ordered_and_bounded() {
        let ok = |view: usize| {
            let mut ok = GenericHeader::new(cluster_id("orders"), Command::PREPARE_OK, 0);
            ok.view = u32::try_from(view).unwrap().into();
            ok
        };
        let mut backlog = Backlog::default();
        assert!((0..BACKLOG_MAX).all(|view| !backlog.push(ok(view))), "below the limit");
        assert!(backlog.push(ok(0)), "the first drop is reported");
        assert!(!backlog.push(ok(0)), "later drops are not");
        assert_eq!((backlog.dropped, backlog.acknowledgements.len()), (2, BACKLOG_MAX));

        let sent = RefCell::new(Vec::new());
        let sender = |most: usize| {
            let sent = &sent;
            move |ok: &GenericHeader| {
                let has_capacity = sent.borrow().len() < most;
                if has_capacity {
                    sent.borrow_mut().push(ok.view.get() as usize);
                }
                has_capacity
            }
        };
        assert!(!backlog.send_all(sender(10)));
        assert!(backlog.send_all(sender(usize::MAX)));
        assert_eq!(sent.into_inner(), (0..BACKLOG_MAX).collect::<Vec<_>>());
    }
}
