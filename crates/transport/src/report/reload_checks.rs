//! [`DroppedKeyCheck`]: finds a reload that has probably dropped a key by mistake, on a node or on an endpoint.

use replink_frame::{KeyId, Status};
use replink_handshake::Peer;

use super::warning::Warning;
use crate::proto::mesh::MeshSettings;

/// Warns if a reload has dropped the key of every link to a member, so that no peer has proved a key that
/// remains.
///
/// The last step of a rotation does that too, because links keep their key until it is dropped. So if the
/// replica has held one of the remaining keys before, the warning waits for a handshake that fails for lack
/// of a key.
#[derive(Default)]
pub(crate) struct DroppedKeyCheck {
    held_back: Option<Warning>,
}

impl DroppedKeyCheck {
    /// Checks a reload against the `links` that were up.
    pub(crate) fn handle_reload(
        &mut self,
        before: &MeshSettings,
        after: &MeshSettings,
        links: &[Peer],
    ) -> Option<Warning> {
        if before.keys == after.keys {
            return None;
        }
        self.held_back = None;
        let remains = |key: &KeyId| after.keys.iter().flatten().any(|remaining| remaining == key);
        let used: Vec<_> = links
            .iter()
            .filter(|peer| after.members.contains_key(&peer.replica))
            .map(|peer| peer.authentication.key_id())
            .collect();
        if used.is_empty() || used.iter().any(|key| key.as_ref().is_none_or(remains)) {
            return None;
        }
        let warning = Warning::KeyDropped { links: used.len() };
        if before.keys.iter().flatten().any(remains) {
            self.held_back = Some(warning);
            return None;
        }
        Some(warning)
    }

    /// Records a new link, whose peer has proved a key that remains.
    pub(crate) fn handle_link(&mut self) {
        self.held_back = None;
    }

    /// Records a failed handshake with a member.
    pub(crate) fn handle_reject(&mut self, status: Status) -> Option<Warning> {
        self.held_back.take_if(|_| status == Status::UNKNOWN_KEY)
    }
}
