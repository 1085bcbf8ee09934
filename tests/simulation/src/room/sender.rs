//! [`Sender`]: one source of frames on the lane. Its clock is the count of bytes that the link has written.

use std::task::Poll;

use replink_frame::HEADER_SIZE;
use replink_sim::Handle;
use replink_transport::{Bytes, Command, GenericHeader, ReplicaId};

use super::plan::{SenderPlan, Way};
use crate::flow_control::task::SendTask;

pub(super) struct Sender {
    pub(super) plan: SenderPlan,
    handle: Handle,
    body: Bytes,
    /// When the next frame is due.
    due_at: u64,
    /// Since when its task waits, or it is owed a `Drained`.
    pub(super) waits_since: Option<u64>,
    task: Option<SendTask>,
    /// The frames that the queue has taken.
    pub(super) sent: u64,
}

impl Sender {
    pub(super) fn new(plan: SenderPlan, handle: Handle) -> Self {
        let body = Bytes::from(vec![0; plan.frame_size as usize - HEADER_SIZE]);
        Self { plan, handle, body, due_at: plan.interval, waits_since: None, task: None, sent: 0 }
    }

    pub(super) fn is_runnable(&self, now: u64) -> bool {
        match &self.task {
            Some(task) => task.is_woken(),
            None if self.plan.way == Way::Keeps && self.waits_since.is_some() => false,
            None => now >= self.due_at,
        }
    }

    /// Sends until no frame is due, or until it must wait.
    pub(super) fn run(&mut self, now: u64) {
        while self.is_runnable(now) {
            if let Some(task) = &mut self.task {
                let Poll::Ready(result) = task.poll() else { return };
                result.expect("the link stays up");
                self.task = None;
                self.waits_since = None;
                self.sent += 1;
            } else {
                self.begin_frame(now);
            }
        }
    }

    pub(super) fn handle_drained(&mut self, now: u64) {
        match self.plan.way {
            Way::Keeps if self.waits_since.is_some() => {
                self.waits_since = None;
                // To catch up on the frames that it has missed, it would take more than its share.
                self.due_at = now;
                self.begin_frame(now);
            }
            Way::Drops => self.waits_since = None,
            Way::Keeps | Way::Awaits(_) => {}
        }
    }

    fn begin_frame(&mut self, now: u64) {
        self.due_at += self.plan.interval;
        let peer = ReplicaId(1 - self.handle.replica().0);
        let body = self.body.clone();
        if let Way::Awaits(call) = self.plan.way {
            self.task = Some(SendTask::with_body(&self.handle, call, peer.into(), Command::PREPARE, 0, body));
            self.waits_since = Some(now);
            return;
        }
        let header = GenericHeader::new(self.handle.cluster(), Command::PREPARE, body.len());
        match self.handle.queue(peer, &header, body) {
            Ok(()) => self.sent += 1,
            Err(refused) => {
                assert!(refused.is_backpressure(), "{refused}");
                self.waits_since.get_or_insert(now);
            }
        }
    }
}
