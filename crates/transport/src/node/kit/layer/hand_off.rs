//! [`LayerHandOff`]: lets the message layers finish their work before a hand-off takes their links.
//!
//! A successor gets the links, but not the queued messages and open requests of a `Messenger`. So the thread
//! that hands off asks the layer of every shard to take two steps, and waits after each:
//!
//! | Step | Each layer | Can be cancelled |
//! |---|---|---|
//! | [`LayerHandOff::begin`] | Drains, and then pauses | Yes. The layers resume, and the node keeps running. |
//! | [`LayerHandOff::begin_export`] | Prepares its links for the successor, and counts the items that may be lost | No |

use std::sync::Arc;
use std::time::Instant;

use crate::node::shared::Shared;
use crate::os::driver::Socket;

/// Dropping this ends the layers' pause, so keep it until the links have been exported.
///
/// On a node without a `ShardHost`, every step is over at once.
pub(in crate::node) struct LayerHandOff<S: Socket> {
    shared: Arc<Shared<S>>,
}

impl<S: Socket> LayerHandOff<S> {
    /// Asks the layers to drain until `deadline` at most. Returns `None` if another hand-off is in progress.
    pub(in crate::node) fn begin(shared: &Arc<Shared<S>>, deadline: Instant) -> Option<Self> {
        if !shared.layer.begin_hand_off(deadline) {
            return None;
        }
        let hand_off = Self { shared: Arc::clone(shared) };
        if shared.layer.is_handing_off() {
            hand_off.wake_shards();
        }
        Some(hand_off)
    }

    /// Returns whether every layer has finished the current step, or a shutdown has begun.
    pub(in crate::node) fn is_step_over(&self) -> bool {
        self.shared.layer.is_step_over() || self.shared.lifecycle.is_stopping()
    }

    /// Asks the layers to prepare their links, which cannot be undone. Returns `false` if a shutdown came
    /// first.
    pub(in crate::node) fn begin_export(&self) -> bool {
        if self.shared.lifecycle.is_stopping() || !self.shared.layer.begin_export() {
            return false;
        }
        if self.shared.layer.is_handing_off() {
            self.wake_shards();
        }
        true
    }

    fn wake_shards(&self) {
        for shard in 0..self.shared.mailboxes.shard_count() {
            self.shared.mailboxes.wake(shard);
        }
    }
}

impl<S: Socket> Drop for LayerHandOff<S> {
    fn drop(&mut self) {
        if self.shared.layer.end_hand_off() {
            self.wake_shards();
        }
    }
}
