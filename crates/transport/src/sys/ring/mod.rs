//! An `io_uring`, and the operations under way on it.
//!
//! What the kernel reads or writes while an operation is under way belongs to that operation: [`Work`]
//! goes in as a whole, and comes out with the last [`Completion`]. So nothing outside of here can free,
//! move or look at such memory, whatever it does. Everything that is unsafe rests on that.

mod buffer_ring;
mod operation;
mod setup;

use std::collections::VecDeque;
use std::io;
use std::mem::{self, ManuallyDrop};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::ptr::NonNull;
use std::thread::ThreadId;
use std::time::{Duration, Instant};

use io_uring::{IoUring, cqueue, opcode, squeue, types};

use crate::memory::SpareBlocks;
use buffer_ring::ProvidedBlocks;
use operation::InFlight;

pub(crate) use operation::{Fault, Faults, Work};
pub(crate) use setup::Features;

/// So many operations at least the kernel works through each time that it is asked to. Since Linux 6.13 it may leave the
/// others for the next time.
pub(crate) const WORKED_THROUGH_MIN: usize = 16;

/// User data of completions that belong to no operation: a wake-up, and the answer to a cancellation.
const WOKEN: u64 = u64::MAX;
const CANCELLED: u64 = u64::MAX - 1;

/// After so long an operation is cancelled once more.
const CANCEL_AGAIN: Duration = Duration::from_millis(5);

/// For how long the end of one operation is waited for. A kernel that is out of memory may lose it.
const STOP_MAX: Duration = Duration::from_secs(1);

/// Names an operation that is under way. Never used twice within four billion operations in one place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OperationId {
    index: u32,
    generation: u32,
}

/// What has become of an operation.
pub(crate) enum Completion {
    /// It has come to an end. Here is what it was given, and what the kernel says.
    Ended { owner: u64, id: OperationId, work: Work, result: io::Result<u32>, more_to_receive: bool },
    /// A connection was accepted, or not.
    Accepted { owner: u64, id: OperationId, connection: io::Result<OwnedFd> },
    /// What was sent without being copied is needed no longer; or it was copied after all.
    Released { owner: u64, copied: bool },
    /// [`RingAddress::wake`] was called.
    Woken,
}

/// How long to wait for something to happen.
#[derive(Clone, Copy)]
pub(crate) enum Wait {
    No,
    For(Duration),
    Forever,
}

pub(crate) struct Ring {
    io_uring: ManuallyDrop<IoUring>,
    features: Features,
    /// The one thread that may submit, once it has.
    issuer: Option<ThreadId>,
    slots: Vec<Slot>,
    free: Vec<u32>,
    under_way: usize,
    /// What was started and is not in the submission queue yet.
    unsubmitted: VecDeque<squeue::Entry>,
    /// What came while something else was waited for.
    completed: VecDeque<Completion>,
    /// Memory of operations that are over, to be used again.
    #[expect(clippy::vec_box, reason = "the kernel knows them by their address")]
    spare: Vec<Box<InFlight>>,
    /// Dropped only when the ring is closed.
    provided: ManuallyDrop<Option<ProvidedBlocks>>,
    blocks: SpareBlocks,
    /// How many receives are under way that have the kernel pick a block.
    want_blocks: usize,
    taken: Vec<(u64, i32, u32)>,
    closing: bool,
    faults: Option<Faults>,
}

struct Slot {
    generation: u32,
    place: Option<NonNull<InFlight>>,
}

// SAFETY: the pointers are to memory that this ring alone owns, and that is as `Send` as what is in it:
// sockets, byte buffers, and raw pointers into those. The ring itself checks which thread submits.
unsafe impl Send for Ring {}

/// Longer than any process lives. The kernel adds it to its own time, and does not wait where that is too much.
const WAIT_MAX: Duration = Duration::from_secs(1 << 30);

impl Ring {
    /// # Errors
    ///
    /// What is missing of `io_uring` here.
    pub(crate) fn new(features: Features, faults: Option<Faults>) -> io::Result<Self> {
        let ring = setup::build(features)?;
        let provided = if features.provided_blocks { Some(ProvidedBlocks::register(&ring)?) } else { None };
        Ok(Self {
            io_uring: ManuallyDrop::new(ring),
            features,
            issuer: None,
            slots: Vec::new(),
            free: Vec::new(),
            under_way: 0,
            unsubmitted: VecDeque::new(),
            completed: VecDeque::new(),
            spare: Vec::new(),
            provided: ManuallyDrop::new(provided),
            blocks: SpareBlocks::default(),
            want_blocks: 0,
            taken: Vec::new(),
            closing: false,
            faults,
        })
    }

    pub(crate) fn features(&self) -> Features {
        self.features
    }

    /// How others wake this ring up, where the kernel lets any thread do that.
    pub(crate) fn address(&self) -> io::Result<Option<RingAddress>> {
        if self.features.messages { RingAddress::of(&self.io_uring).map(Some) } else { Ok(None) }
    }

    /// Blocks that nobody uses at the moment.
    pub(crate) fn blocks(&mut self) -> &mut SpareBlocks {
        &mut self.blocks
    }

    #[cfg(test)]
    pub(crate) fn blocks_held(&self) -> usize {
        self.blocks.len() + self.provided.as_ref().map_or(0, ProvidedBlocks::waiting)
    }

    /// Begins an operation of `owner`. It is submitted with the next [`Ring::enter`].
    pub(crate) fn start(&mut self, owner: u64, work: Work) -> OperationId {
        self.want_blocks += usize::from(matches!(work, Work::ReceiveProvided { .. }));
        let mut place = self.spare.pop().unwrap_or_default();
        place.work = work;
        place.owner = owner;
        let fault = self.faults.as_mut().and_then(|faults| faults.next(&place.work));
        let place = NonNull::from(Box::leak(place));
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { generation: 0, place: None });
            u32::try_from(self.slots.len() - 1).expect("there are fewer operations than descriptors")
        });
        let slot = &mut self.slots[index as usize];
        slot.generation = slot.generation.wrapping_add(1);
        slot.place = Some(place);
        let id = OperationId { index, generation: slot.generation };
        self.under_way += 1;
        if let Some(Fault::Fail(error)) = fault {
            let work = self.finish(id);
            let result = Err(io::Error::from_raw_os_error(error));
            let more_to_receive = false;
            self.completed.push_back(Completion::Ended { owner, id, work, result, more_to_receive });
            return id;
        }
        let at_most = match fault {
            Some(Fault::Short(at_most)) => at_most,
            _ => usize::MAX,
        };
        // SAFETY: it was made above, and the kernel does not know of it yet: nobody else has access.
        let entry = unsafe { (*place.as_ptr()).prepare(at_most) };
        self.unsubmitted.push_back(entry.user_data(id.user_data()));
        id
    }

    /// Has an operation end, unless it does anyway. Its completion comes either way.
    pub(crate) fn cancel(&mut self, id: OperationId) {
        let entry = opcode::AsyncCancel::new(id.user_data()).build();
        self.unsubmitted.push_back(entry.user_data(CANCELLED));
    }

    /// Whether something waits to be submitted, or to be taken, that the kernel says nothing of.
    pub(crate) fn has_unsubmitted(&self) -> bool {
        !self.unsubmitted.is_empty() || !self.completed.is_empty()
    }

    /// Whether [`Ring::enter`] has anything to do or to find, as far as can be seen without a system call.
    pub(crate) fn has_something(&mut self) -> bool {
        let flagged = {
            let queue = self.io_uring.submission();
            // One that was interrupted may have left entries there.
            queue.taskrun() || queue.cq_overflow() || !queue.is_empty()
        };
        flagged || self.has_unsubmitted() || !self.io_uring.completion().is_empty()
    }

    /// Submits what was started, and waits for a completion.
    ///
    /// # Errors
    ///
    /// What the system says; being interrupted and having waited in vain are none.
    pub(crate) fn enter(&mut self, wait: Wait) -> io::Result<()> {
        self.claim()?;
        // What was found before is no reason to wait.
        let wait = if self.completed.is_empty() { wait } else { Wait::No };
        // Now, and not when one is picked: what was given back meanwhile is used again.
        if let Some(provided) = &mut *self.provided {
            provided.fill(&mut self.blocks, self.want_blocks);
        }
        loop {
            while let Some(entry) = self.unsubmitted.pop_front() {
                // SAFETY: what the entry points to is in an `InFlight` that stays where it is until the
                // kernel has said that the operation is over, or for ever ([`Ring::finish`], `drop`).
                let pushed = unsafe { self.io_uring.submission().push(&entry) };
                if pushed.is_err() {
                    self.unsubmitted.push_front(entry);
                    break;
                }
            }
            let full = !self.unsubmitted.is_empty();
            let entered = match wait {
                Wait::For(time) if !full => {
                    let time = types::Timespec::from(time.min(WAIT_MAX));
                    self.io_uring.submitter().submit_with_args(1, &types::SubmitArgs::new().timespec(&time))
                }
                Wait::Forever if !full => self.io_uring.submitter().submit_and_wait(1),
                _ => self.io_uring.submitter().submit(),
            };
            match entered {
                Ok(_) if full => {}
                Ok(_) => return Ok(()),
                Err(error) => {
                    return match error.raw_os_error() {
                        // Too much has completed that nobody has taken: that comes first.
                        Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN) => Ok(()),
                        _ => Err(error),
                    };
                }
            }
        }
    }

    /// Has the kernel raise `event` whenever the ring has something to do.
    ///
    /// # Errors
    ///
    /// As [`Ring::enter`].
    pub(crate) fn raise(&mut self, event: BorrowedFd<'_>) -> io::Result<()> {
        self.claim()?;
        self.io_uring.submitter().register_eventfd(event.as_raw_fd())
    }

    /// The next thing that has come to an end.
    pub(crate) fn next(&mut self) -> Option<Completion> {
        if self.completed.is_empty() {
            self.take_completions();
        }
        self.completed.pop_front()
    }

    /// Ends an operation and waits for that. What else comes meanwhile is there afterwards.
    ///
    /// # Errors
    ///
    /// As [`Ring::enter`], and `TimedOut`; the operation goes on then, and keeps its memory.
    pub(crate) fn stop(&mut self, id: OperationId) -> io::Result<Option<(Work, io::Result<u32>)>> {
        let until = Instant::now() + STOP_MAX;
        let mut cancelled = None;
        loop {
            self.take_completions();
            let found = self.completed.iter().position(
                |completion| matches!(completion, Completion::Ended { id: ended, .. } if *ended == id),
            );
            if let Some(Completion::Ended { work, result, .. }) =
                found.and_then(|index| self.completed.remove(index))
            {
                return Ok(Some((work, result)));
            }
            if self.place(id).is_none() {
                return Ok(None);
            }
            if Instant::now() >= until {
                return Err(io::ErrorKind::TimedOut.into());
            }
            // The kernel finds no operation that it is just trying once more, and then it goes on: not once is enough.
            if cancelled.is_none_or(|then: Instant| then.elapsed() >= CANCEL_AGAIN) {
                self.cancel(id);
                cancelled = Some(Instant::now());
            }
            // What else has come is no reason not to wait.
            let mut others = std::mem::take(&mut self.completed);
            let entered = self.enter(Wait::For(CANCEL_AGAIN));
            others.append(&mut self.completed);
            self.completed = others;
            entered?;
        }
    }

    /// Only one thread submits: the first that does.
    fn claim(&mut self) -> io::Result<()> {
        if !self.features.single_issuer {
            return Ok(());
        }
        let current = std::thread::current().id();
        match self.issuer {
            Some(issuer) if issuer == current => Ok(()),
            Some(_) => Err(io::Error::other(
                "a shard that uses io_uring stays with the thread that polled it first; poll it there",
            )),
            None => {
                self.io_uring.submitter().register_enable_rings()?;
                self.issuer = Some(current);
                // A ring that is not enabled takes no message: perhaps there was one.
                self.completed.push_back(Completion::Woken);
                Ok(())
            }
        }
    }

    fn place(&self, id: OperationId) -> Option<NonNull<InFlight>> {
        let slot = self.slots.get(id.index as usize)?;
        slot.place.filter(|_| slot.generation == id.generation)
    }

    /// The kernel is done with an operation: its memory is ours again.
    fn finish(&mut self, id: OperationId) -> Work {
        let slot = &mut self.slots[id.index as usize];
        let place = slot.place.take().expect("only an operation that is under way is finished");
        self.free.push(id.index);
        self.under_way -= 1;
        // SAFETY: it comes from a box, left it in `start`, and is out of its slot now. The kernel has no
        // further use for it.
        let mut place = unsafe { Box::from_raw(place.as_ptr()) };
        let work = place.clear();
        self.want_blocks -= usize::from(matches!(work, Work::ReceiveProvided { .. }));
        self.spare.push(place);
        work
    }

    /// Takes what the kernel has put into the completion queue.
    fn take_completions(&mut self) {
        let mut taken = std::mem::take(&mut self.taken);
        taken.extend(
            self.io_uring.completion().map(|entry| (entry.user_data(), entry.result(), entry.flags())),
        );
        for (user_data, result, flags) in taken.drain(..) {
            let completion = match user_data {
                WOKEN => Some(Completion::Woken),
                CANCELLED => None,
                user_data => self.complete(OperationId::from_user_data(user_data), result, flags),
            };
            self.completed.extend(completion);
        }
        self.taken = taken;
    }

    fn complete(&mut self, id: OperationId, result: i32, flags: u32) -> Option<Completion> {
        let place = self.place(id)?;
        let more = cqueue::more(flags);
        // SAFETY: the place is this ring's, and what is looked at and taken out below is not what the
        // kernel still uses: of an operation that goes on (`more`) that is nothing but, for a send, the
        // bytes that `held` keeps.
        let in_flight = unsafe { &mut *place.as_ptr() };
        let owner = in_flight.owner;
        if cqueue::notif(flags) {
            self.finish(id);
            return Some(Completion::Released { owner, copied: setup::was_copied(result) });
        }
        let result = u32::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result));
        let more_to_receive = cqueue::sock_nonempty(flags);
        let work = match &mut in_flight.work {
            Work::Accept { .. } => {
                self.finish(id);
                let connection = result.map(|descriptor| {
                    let descriptor = RawFd::try_from(descriptor).expect("the kernel gives descriptors");
                    // SAFETY: the kernel has just made this descriptor for us; nobody else knows it.
                    unsafe { OwnedFd::from_raw_fd(descriptor) }
                });
                return Some(Completion::Accepted { owner, id, connection });
            }
            Work::Wakeable { .. } => {
                in_flight.reset_event();
                if !more {
                    let work = self.finish(id);
                    if !self.closing {
                        self.start(owner, work);
                    }
                }
                return Some(Completion::Woken);
            }
            Work::Send { .. } if more => std::mem::take(&mut in_flight.work),
            Work::ReceiveProvided { .. } => self.finish_provided(id, &result, flags),
            _ => self.finish(id),
        };
        Some(Completion::Ended { owner, id, work, result, more_to_receive })
    }

    /// As [`Ring::finish`]. Where the kernel has picked a block, the work is that of a receive into this.
    fn finish_provided(&mut self, id: OperationId, result: &io::Result<u32>, flags: u32) -> Work {
        let mut work = self.finish(id);
        let Some(provided) = &mut *self.provided else { return work };
        let picked = cqueue::buffer_select(flags).and_then(|number| provided.picked(number));
        let ran_out = result.as_ref().is_err_and(|error| error.raw_os_error() == Some(libc::ENOBUFS));
        if ran_out {
            provided.ran_out();
        }
        if picked.is_some() {
            self.blocks.lend(1);
        }
        if let (Work::ReceiveProvided { socket, at_most, poll_first }, Some(memory)) = (&work, picked) {
            let (socket, at_most, poll_first) = (socket.clone(), *at_most, *poll_first);
            work = Work::Receive { socket, memory, at_most, poll_first };
        }
        work
    }

    /// Has all that is under way end. An operation that the kernel is just trying once more it does not find.
    fn cancel_all(&mut self) {
        for (index, slot) in (0..).zip(&self.slots) {
            if slot.place.is_some() {
                let id = OperationId { index, generation: slot.generation };
                let entry = opcode::AsyncCancel::new(id.user_data()).build();
                self.unsubmitted.push_back(entry.user_data(CANCELLED));
            }
        }
    }

    /// Another thread than the one that submits drops the ring, so what is under way can't be waited for. Its sockets are
    /// let go. But memory that is received into or sent from is never freed: while the ring is closed, kernels before
    /// the autumn of 2025 still carry out what has just become possible, on the thread that submitted it.
    fn let_go_of_sockets(&mut self) {
        for index in 0..self.slots.len() {
            let slot = &self.slots[index];
            let Some(place) = slot.place else { continue };
            let index = u32::try_from(index).expect("as when it was made");
            let id = OperationId { index, generation: slot.generation };
            // SAFETY: the place is this ring's, and the kernel has no part in what is looked at and changed.
            let has_memory = unsafe { (*place.as_ptr()).let_go_of_socket() };
            if !has_memory {
                self.finish(id);
            }
        }
    }
}

impl OperationId {
    fn user_data(self) -> u64 {
        u64::from(self.generation) << 32 | u64::from(self.index)
    }

    fn from_user_data(user_data: u64) -> Self {
        #[expect(clippy::cast_possible_truncation, reason = "it is put together of these halves")]
        Self { index: user_data as u32, generation: (user_data >> 32) as u32 }
    }
}

/// For how long what is under way is waited for when the ring goes, and how long at once.
const DRAIN_MAX: Duration = Duration::from_secs(1);
const DRAIN_ROUND: Duration = Duration::from_millis(20);
const CANCEL_ALL_AGAIN: Duration = Duration::from_millis(200);

impl Drop for Ring {
    /// Ends all that is under way and waits for it, for it uses memory of ours.
    fn drop(&mut self) {
        self.closing = true;
        // What was not submitted is not under way: the kernel has not seen it.
        for entry in mem::take(&mut self.unsubmitted) {
            let id = OperationId::from_user_data(entry.get_user_data());
            if self.place(id).is_some() {
                self.finish(id);
            }
        }
        // The kernel may end only a few of them at a time.
        let (until, mut cancel_at) = (Instant::now() + DRAIN_MAX, Instant::now());
        while Instant::now() < until {
            self.completed.clear();
            if cancel_at <= Instant::now() {
                self.cancel_all();
                cancel_at += CANCEL_ALL_AGAIN;
            }
            // An error: this is not the thread that may submit.
            let entered = self.under_way == 0 || self.enter(Wait::For(DRAIN_ROUND)).is_err();
            self.take_completions();
            if entered {
                break;
            }
        }
        if self.under_way > 0 && self.features.single_issuer {
            self.let_go_of_sockets();
        }
        if self.under_way > 0 {
            // The kernel may still use their memory, so it is never freed. Closing the ring cancels them,
            // at some later time.
            tracing::debug!(operations = self.under_way, "operations outlive their ring");
        }
        // SAFETY: dropped here and nowhere else, and not used again.
        unsafe { ManuallyDrop::drop(&mut self.io_uring) };
        if self.want_blocks == 0 {
            // SAFETY: as above. The ring is closed, and no operation is left that could pick a block.
            unsafe { ManuallyDrop::drop(&mut self.provided) };
        }
    }
}

/// `IORING_REGISTER_SEND_MSG_RING`: a message to a ring, from a thread that has none. Linux 6.13.
const SEND_MESSAGE: libc::c_uint = 31;

/// By which any thread wakes a ring up.
pub(crate) struct RingAddress {
    /// A descriptor of its own: it stays the ring's when that is gone.
    ring: OwnedFd,
}

impl RingAddress {
    fn of(ring: &IoUring) -> io::Result<Self> {
        // SAFETY: the ring is open for as long as it is borrowed.
        let ring = unsafe { BorrowedFd::borrow_raw(ring.as_raw_fd()) };
        Ok(Self { ring: ring.as_fd().try_clone_to_owned()? })
    }

    /// Puts a completion into the ring.
    ///
    /// # Errors
    ///
    /// `EINVAL` where the kernel can't do that, `EBADFD` where the ring is not in use yet.
    pub(crate) fn wake(&self) -> io::Result<()> {
        let message = opcode::MsgRingData::new(types::Fd(self.ring.as_raw_fd()), 0, WOKEN, None).build();
        // SAFETY: the kernel reads one submission queue entry of 64 bytes, which is what `Entry` is, and
        // keeps nothing of it.
        let sent =
            unsafe { libc::syscall(libc::SYS_io_uring_register, -1, SEND_MESSAGE, &raw const message, 1) };
        if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::sync::Arc;

    use super::*;
    use crate::memory::ReceiveMemory;

    /// A ring, and a connection on which nothing comes.
    fn ring() -> Option<(Ring, Arc<TcpStream>, TcpStream)> {
        // Where there is none, there is nothing to test.
        let ring = Ring::new(Features::find().ok()?, None).ok()?;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        Some((ring, Arc::new(socket), listener.accept().unwrap().0))
    }

    fn receive(socket: &Arc<TcpStream>) -> Work {
        let (socket, memory) = (Arc::clone(socket), ReceiveMemory::with_len(100));
        Work::Receive { socket, memory, at_most: 100, poll_first: true }
    }

    /// While it closes the ring, the kernel may still receive on the thread that submitted (Linux 6.1 to 6.17).
    #[test]
    fn a_ring_that_another_thread_drops_keeps_what_is_received_into() {
        let Some((mut ring, socket, _peer)) = ring() else { return };
        let ids = [
            ring.start(1, receive(&socket)),
            ring.start(
                2,
                Work::ReceiveProvided { socket: Arc::clone(&socket), at_most: 100, poll_first: true },
            ),
        ];
        ring.enter(Wait::No).unwrap();
        ring.let_go_of_sockets();
        assert_eq!(Arc::strong_count(&socket), 1, "the sockets are let go");
        assert!(ids.iter().all(|&id| ring.place(id).is_some()), "and the memory is kept");
        assert_eq!(ring.want_blocks, 1, "that of the blocks too");
    }

    /// Without memory for it the kernel drops a completion, and says so once.
    #[test]
    fn an_operation_whose_end_was_lost_is_not_waited_for_without_end() {
        let Some((mut ring, socket, _peer)) = ring() else { return };
        let id = ring.start(1, receive(&socket));
        ring.unsubmitted.clear(); // so there will be none
        let error = ring.stop(id).err().expect("it can't have ended");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
