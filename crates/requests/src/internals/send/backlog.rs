//! [`ReplyBacklog`]: how much of the unsent replies each class of requests has caused (M-59).
//!
//! The size of a reply decides its queue, so one queue holds replies of several classes. This records only
//! the replies that join a long queue. The usual reply therefore costs nothing here.

use std::collections::VecDeque;

use crate::internals::wire::Class;

/// The backlog in one queue.
#[derive(Debug, Default)]
pub(super) struct ReplyBacklog {
    replies: VecDeque<Reply>,
    /// The cost of `replies`, indexed by [`Class`].
    costs: [u64; 3],
}

#[derive(Debug)]
struct Reply {
    /// The reply has left once its queue has sent this many items.
    position: u64,
    class: Class,
    cost: u64,
}

impl ReplyBacklog {
    pub(super) fn push(&mut self, position: u64, class: Class, cost: u64) {
        self.replies.push_back(Reply { position, class, cost });
        self.costs[class as usize] += cost;
    }

    /// Forgets the replies that are among the first `sent` items of the queue.
    pub(super) fn forget_sent(&mut self, sent: u64) {
        while let Some(reply) = self.replies.pop_front_if(|reply| reply.position <= sent) {
            self.costs[reply.class as usize] -= reply.cost;
        }
    }

    pub(super) fn cost(&self, class: Class) -> u64 {
        self.costs[class as usize]
    }
}
