//! [`AckMonitor`]: detects a vanished host where heartbeats cannot (C-2).
//!
//! | The link | Why heartbeats do not help | What is unacknowledged |
//! |---|---|---|
//! | is of version 1, or heartbeats are off | It has none. | Its frames. TCP keepalive covers it while it is idle. |
//! | has a frame that waits for the embedder | The peer's pings wait behind that frame. | Our own pings. |

use std::time::{Duration, Instant};

use super::links::LinkTable;
use crate::node::link::SharedLink;
use crate::os::driver::Socket;
use crate::proto::codec::SendCause;
use crate::proto::live::ack_timeout::ACK_CHECK_INTERVAL;
use crate::proto::mesh::{LinkId, MeshSettings};

/// Periodically checks how long the data of such links has gone unacknowledged.
#[derive(Default)]
pub(super) struct AckMonitor {
    next_check: Option<Instant>,
}

impl AckMonitor {
    /// Enables TCP keepalive on `socket` and makes sure that a check is scheduled.
    pub(super) fn watch(&mut self, socket: &impl Socket, now: Instant) {
        socket.keep_alive();
        self.next_check.get_or_insert(now + ACK_CHECK_INTERVAL);
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.next_check
    }

    /// Returns the links whose host has vanished. It checks when that is due, or as soon as there is a link
    /// to watch.
    pub(super) fn poll_vanished<S: Socket>(
        &mut self,
        links: &mut LinkTable<S>,
        settings: &MeshSettings,
        now: Instant,
    ) -> Vec<LinkId> {
        let mut vanished = Vec::new();
        if self.next_check.is_some_and(|due| due > now) {
            return vanished;
        }
        self.next_check = None;
        for entry in links.up_entries_mut() {
            let silence = silence_min(&entry.link, settings).and_then(|silence_min| {
                self.next_check = Some(now + ACK_CHECK_INTERVAL);
                entry.link.socket().unacknowledged_for().filter(|&silence| silence >= silence_min)
            });
            if entry.acks.is_over(silence, now) {
                vanished.push(entry.link.id());
            }
        }
        vanished
    }
}

/// Returns the silence that the settings allow the host of `link`, or `None` if the link needs no watching.
fn silence_min<S: Socket>(link: &SharedLink<S>, settings: &MeshSettings) -> Option<Duration> {
    if settings.pings(link.peer()) {
        // A closing link has time limits of its own (D-14).
        let is_watched = link.activity.has_pending_input() && link.outbound.ended().is_none();
        is_watched.then_some(settings.heartbeat_timeout)
    } else {
        matches!(link.outbound.ended(), None | Some(SendCause::Leaving)).then_some(Duration::ZERO)
    }
}
