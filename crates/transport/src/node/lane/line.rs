//! [`Line`]: the sends that wait on one lane, in order of arrival.
//!
//! Only the first send watches the lane's link, and it wakes the next when it leaves. So no event wakes more
//! than one task of a lane. That matters on compio, where a thread that wakes many tasks of another thread
//! waits for that thread.

use std::collections::VecDeque;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::task::Waker;

use crate::proto::mesh::LinkId;
use crate::sync::{AtomicBool, Mutex, MutexGuard};
use crate::wake::wake_task;

/// Identifies a send in its line.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::node) struct Ticket(u64);

#[derive(Default)]
pub(in crate::node) struct Line {
    /// Whether any send waits. A new send reads this without the lock.
    is_occupied: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    sends: VecDeque<Entry>,
    next_ticket: u64,
}

struct Entry {
    ticket: Ticket,
    /// Set for a reply, which only this link or its successors may carry.
    reply_link: Option<LinkId>,
    /// `None` before the first poll, and once the send has been woken.
    waker: Option<Waker>,
}

impl Line {
    #[inline]
    pub(in crate::node) fn is_empty(&self) -> bool {
        !self.is_occupied.load(Ordering::Acquire)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a send at the end.
    pub(in crate::node) fn join(&self, reply_link: Option<LinkId>) -> Ticket {
        let mut state = self.state();
        let ticket = Ticket(state.next_ticket);
        state.next_ticket += 1;
        state.sends.push_back(Entry { ticket, reply_link, waker: None });
        self.is_occupied.store(true, Ordering::Release);
        ticket
    }

    /// Returns whether the send is the first. `task` is woken when the send next becomes the first.
    pub(in crate::node) fn poll_turn(&self, ticket: Ticket, task: &Waker) -> bool {
        let task = task.clone();
        let mut state = self.state();
        let index = state.index_of(ticket);
        let _replaced = state.sends[index].waker.replace(task);
        drop(state); // The destructor of a waker may run arbitrary code.
        index == 0
    }

    /// Removes a send that has queued its frame, has failed or was dropped.
    pub(in crate::node) fn leave(&self, ticket: Ticket) {
        let mut state = self.state();
        let index = state.index_of(ticket);
        let _removed = state.sends.remove(index);
        self.is_occupied.store(!state.sends.is_empty(), Ordering::Release);
        let next = if index == 0 { state.take_first_waker() } else { None };
        drop(state);
        if let Some(next) = next {
            wake_task(next);
        }
    }

    /// Moves the replies that the lane's new link cannot carry to the front, where they fail one after the
    /// other.
    pub(in crate::node) fn handle_new_link(&self, carries_reply_to: impl Fn(LinkId) -> bool) {
        let mut state = self.state();
        // The sort is stable, so all other sends keep their order.
        state.sends.make_contiguous().sort_by_key(|send| send.reply_link.is_none_or(&carries_reply_to));
        let first = state.take_first_waker();
        drop(state);
        if let Some(first) = first {
            wake_task(first);
        }
    }
}

impl State {
    /// A send is usually polled when it has just joined, or has become the first. So the search starts at
    /// both ends.
    fn index_of(&self, ticket: Ticket) -> usize {
        if self.sends.back().is_some_and(|last| last.ticket == ticket) {
            return self.sends.len() - 1;
        }
        self.sends.iter().position(|send| send.ticket == ticket).expect("a send leaves its line only once")
    }

    fn take_first_waker(&mut self) -> Option<Waker> {
        self.sends.front_mut()?.waker.take()
    }
}
