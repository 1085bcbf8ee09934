//! A safe wrapper around one `io_uring` and its in-flight operations.
//!
//! All of the unsafe code relies on one invariant: an operation owns every buffer that the kernel may access
//! for it. The caller moves a [`Work`] in, and gets it back in a [`Completion`] only when the kernel no
//! longer needs it. Code outside this module therefore cannot free, move or read such memory.

mod address;
mod buffer_ring;
mod idle;
mod operation;
mod setup;

use std::collections::VecDeque;
use std::io;
use std::mem::{self, ManuallyDrop};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::ptr::NonNull;
use std::thread::ThreadId;
use std::time::{Duration, Instant};

use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue, types};

use crate::proto::memory::SpareBlocks;
use address::WOKEN;
use buffer_ring::ProvidedBlocks;
use idle::{Load, PollSet, RING_WAIT_MAX};
use operation::InFlight;

pub(crate) use address::RingAddress;
pub(crate) use operation::{Fault, Faults, Work};
pub(crate) use setup::Features;

/// The number of deferred operations that one `enter` is sure to process. Since Linux 6.13, the kernel may
/// leave the others for the next call.
pub(crate) const TASK_WORK_BATCH_MIN: usize = 16;

/// The `user_data` value of a cancellation's result. Like [`WOKEN`], it belongs to no operation.
const CANCELLED: u64 = u64::MAX - 1;

/// How long `stop` waits before it repeats the cancellation.
const CANCEL_AGAIN: Duration = Duration::from_millis(5);

/// How long `stop` waits in total. A kernel that is out of memory may drop the completion.
const STOP_MAX: Duration = Duration::from_secs(1);

thread_local! {
    /// Saves cloning the thread's handle for every submission.
    static CURRENT_THREAD: ThreadId = std::thread::current().id();
}

/// Identifies an in-flight operation. An ID repeats only after 2³² operations in the same slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OperationId {
    index: u32,
    generation: u32,
}

/// An event from the ring.
pub(crate) enum Completion {
    /// An operation finished. `work` returns its resources.
    Ended { owner: u64, id: OperationId, work: Work, result: io::Result<u32>, more_to_receive: bool },
    /// An accept finished.
    Accepted { owner: u64, id: OperationId, connection: io::Result<OwnedFd> },
    /// [`RingAddress::wake`] was called.
    Woken,
}

/// How long [`Ring::enter`] waits for a completion.
#[derive(Clone, Copy)]
pub(crate) enum Wait {
    No,
    For(Duration),
    Forever,
}

/// An `io_uring` together with the memory of its in-flight operations.
pub(crate) struct Ring {
    io_uring: ManuallyDrop<IoUring>,
    features: Features,
    /// With `single_issuer`, the only thread that may submit. It is set by the first submission.
    issuer: Option<ThreadId>,
    slots: Vec<Slot>,
    free: Vec<u32>,
    in_flight: usize,
    /// Entries that have not been pushed to the submission queue yet.
    unsubmitted: VecDeque<squeue::Entry>,
    /// Completions that the caller has not taken yet.
    completed: VecDeque<Completion>,
    /// Allocations of finished operations, kept for reuse.
    #[expect(clippy::vec_box, reason = "the kernel needs stable addresses")]
    spare: Vec<Box<InFlight>>,
    /// Must not be dropped before the ring is closed.
    provided: ManuallyDrop<Option<ProvidedBlocks>>,
    blocks: SpareBlocks,
    /// The number of in-flight receives for which the kernel picks a block.
    want_blocks: usize,
    /// Only used without [`Features::no_iowait`], as is `poll_set`.
    load: Load,
    poll_set: PollSet,
    closing: bool,
    faults: Option<Faults>,
}

/// An entry in the table of operations. `operation` is a leaked box, which `Ring::finish` reclaims.
struct Slot {
    generation: u32,
    operation: Option<NonNull<InFlight>>,
}

// SAFETY: the raw pointers refer to allocations that only this `Ring` owns. They contain sockets and byte
// buffers, which are `Send`, and pointers into those buffers. `claim` enforces the kernel's rule on which
// thread may submit.
unsafe impl Send for Ring {}

/// The longest timeout, about 34 years. The kernel adds it to the current time, and does not wait at all if
/// that overflows.
const WAIT_MAX: Duration = Duration::from_secs(1 << 30);

impl Ring {
    /// Creates a ring that uses `features`.
    ///
    /// # Errors
    ///
    /// Fails if the kernel cannot provide them.
    pub(crate) fn new(features: Features, faults: Option<Faults>) -> io::Result<Self> {
        let ring = setup::build(features)?;
        let provided = if features.provided_blocks { Some(ProvidedBlocks::register(&ring)?) } else { None };
        Ok(Self {
            io_uring: ManuallyDrop::new(ring),
            features,
            issuer: None,
            slots: Vec::new(),
            free: Vec::new(),
            in_flight: 0,
            unsubmitted: VecDeque::new(),
            completed: VecDeque::new(),
            spare: Vec::new(),
            provided: ManuallyDrop::new(provided),
            blocks: SpareBlocks::default(),
            want_blocks: 0,
            load: Load::default(),
            poll_set: PollSet::default(),
            closing: false,
            faults,
        })
    }

    pub(crate) fn features(&self) -> Features {
        self.features
    }

    /// Returns whether this ring injects faults. The driver should then bypass it as little as possible.
    pub(crate) fn injects_faults(&self) -> bool {
        self.faults.is_some()
    }

    /// Returns the address with which other threads wake this ring, if the kernel supports that.
    pub(crate) fn address(&self) -> io::Result<Option<RingAddress>> {
        if self.features.messages { RingAddress::of(&self.io_uring).map(Some) } else { Ok(None) }
    }

    /// Returns the pool of unused blocks.
    pub(crate) fn blocks(&mut self) -> &mut SpareBlocks {
        &mut self.blocks
    }

    /// Returns whether the kernel holds more blocks than the receives in flight can use.
    pub(crate) fn has_surplus_blocks(&self) -> bool {
        self.provided.as_ref().is_some_and(|provided| provided.waiting() > self.want_blocks)
    }

    /// Frees the spare blocks if no receive is waiting for a provided block.
    pub(crate) fn shrink_if_idle(&mut self) {
        if self.want_blocks == 0 {
            self.blocks.shrink();
        }
    }

    #[cfg(test)]
    pub(crate) fn blocks_held(&self) -> usize {
        self.blocks.len() + self.provided.as_ref().map_or(0, ProvidedBlocks::waiting)
    }

    /// Starts an operation for `owner`. The next [`Ring::enter`] submits it.
    pub(crate) fn start(&mut self, owner: u64, work: Work) -> OperationId {
        self.want_blocks += usize::from(matches!(work, Work::ReceiveProvided { .. }));
        let mut operation = self.spare.pop().unwrap_or_default();
        operation.work = work;
        operation.owner = owner;
        let fault = self.faults.as_mut().and_then(|faults| faults.next(&operation.work));
        let operation = NonNull::from(Box::leak(operation));
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { generation: 0, operation: None });
            u32::try_from(self.slots.len() - 1).expect("there are fewer operations than descriptors")
        });
        let slot = &mut self.slots[index as usize];
        slot.generation = slot.generation.wrapping_add(1);
        slot.operation = Some(operation);
        let id = OperationId { index, generation: slot.generation };
        self.in_flight += 1;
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
        // SAFETY: `operation` is the box that was leaked above. No entry refers to it yet, so this is the
        // only access.
        let entry = unsafe { (*operation.as_ptr()).prepare(at_most) };
        self.unsubmitted.push_back(entry.user_data(id.user_data()));
        id
    }

    /// Requests that an operation be cancelled. It still produces a completion.
    pub(crate) fn cancel(&mut self, id: OperationId) {
        let entry = opcode::AsyncCancel::new(id.user_data()).build();
        self.unsubmitted.push_back(entry.user_data(CANCELLED));
    }

    /// Returns whether entries or completions are queued in user space, where the kernel cannot signal them.
    pub(crate) fn has_unsubmitted(&self) -> bool {
        !self.unsubmitted.is_empty() || !self.completed.is_empty()
    }

    /// Returns whether [`Ring::enter`] has work to submit or collect. This makes no system call.
    pub(crate) fn has_work(&mut self) -> bool {
        let flagged = {
            let queue = self.io_uring.submission();
            // An interrupted `enter` may have left entries in the submission queue.
            queue.taskrun() || queue.cq_overflow() || !queue.is_empty()
        };
        flagged || self.has_unsubmitted() || !self.io_uring.completion().is_empty()
    }

    /// Submits the started operations and waits for a completion as `wait` specifies.
    ///
    /// # Errors
    ///
    /// Returns the operating system's error. Interruptions and timeouts are not errors.
    pub(crate) fn enter(&mut self, wait: Wait) -> io::Result<()> {
        self.claim()?;
        // Do not block if completions are already queued.
        let wait = if self.completed.is_empty() { wait } else { Wait::No };
        // Refill here rather than after each pick, so that blocks recycled in the meantime are reused.
        if let Some(provided) = &mut *self.provided {
            provided.fill(&mut self.blocks, self.want_blocks);
        }
        loop {
            while let Some(entry) = self.unsubmitted.pop_front() {
                // SAFETY: the entry points only into its `InFlight` and the buffers that this owns. They stay
                // allocated and in place until the operation's last completion (`finish`), or for as long as
                // the kernel can use them (`release_sockets`).
                let pushed = unsafe { self.io_uring.submission().push(&entry) };
                if pushed.is_err() {
                    self.unsubmitted.push_front(entry);
                    break;
                }
            }
            let full = !self.unsubmitted.is_empty();
            let is_done = match wait {
                Wait::For(time) if !full => {
                    let time = types::Timespec::from(time.min(WAIT_MAX));
                    self.submit_and_wait(&types::SubmitArgs::new().timespec(&time))
                }
                Wait::Forever if !full => self.submit_and_wait(&types::SubmitArgs::new()),
                _ => self.io_uring.submitter().submit(),
            };
            match is_done {
                Ok(_) if full => {}
                Ok(_) => return Ok(()),
                Err(error) => {
                    return match error.raw_os_error() {
                        // `EBUSY` and `EAGAIN` mean that the caller must take completions first.
                        Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN) => Ok(()),
                        _ => Err(error),
                    };
                }
            }
        }
    }

    fn submit_and_wait(&self, arguments: &types::SubmitArgs<'_, '_>) -> io::Result<usize> {
        let flags = if self.features.no_iowait { EnterFlags::NO_IOWAIT } else { EnterFlags::empty() };
        self.io_uring.submitter().submit_with_args_and_flags(1, arguments, flags)
    }

    /// Like [`Ring::enter`], for a wait that may be long. The kernel counts the thread as idle, not as in
    /// iowait.
    ///
    /// # Errors
    ///
    /// See [`Ring::enter`].
    pub(crate) fn sleep(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        if self.features.no_iowait {
            return self.enter(timeout.map_or(Wait::Forever, Wait::For));
        }
        // The module `idle` explains these steps.
        let began = Instant::now();
        let timeout = timeout.unwrap_or(WAIT_MAX).min(WAIT_MAX);
        let in_ring = Wait::For(timeout.min(RING_WAIT_MAX));
        self.enter(if self.load.is_busy() { in_ring } else { Wait::No })?;
        if !self.has_completions() {
            let remaining = timeout.saturating_sub(began.elapsed());
            if self.has_work() || self.wait_for_readiness(remaining) {
                self.enter(in_ring)?;
            }
        }
        let completed_after = self.has_completions().then(|| began.elapsed());
        self.load.record(completed_after);
        Ok(())
    }

    fn has_completions(&mut self) -> bool {
        !self.completed.is_empty() || !self.io_uring.completion().is_empty()
    }

    /// Waits outside the ring until an operation may be able to complete. Returns `false` after a timeout or
    /// a signal.
    fn wait_for_readiness(&mut self, timeout: Duration) -> bool {
        if !self.features.single_issuer {
            // The kernel completes operations without being entered, which makes the ring readable.
            return self.poll_set.wait([(self.io_uring.as_raw_fd(), libc::POLLIN)], timeout);
        }
        let operations = self.slots.iter().filter_map(|slot| slot.operation);
        // SAFETY: each slot holds a live allocation to which no other reference exists. The kernel does not
        // write to the field `work`, and `readiness` reads none of its buffers.
        let awaited = operations.filter_map(|operation| unsafe { (*operation.as_ptr()).work.readiness() });
        self.poll_set.wait(awaited, timeout)
    }

    /// Registers an eventfd that the kernel signals whenever the ring has work.
    ///
    /// # Errors
    ///
    /// See [`Ring::enter`].
    pub(crate) fn register_eventfd(&mut self, event: BorrowedFd<'_>) -> io::Result<()> {
        self.claim()?;
        self.io_uring.submitter().register_eventfd(event.as_raw_fd())
    }

    /// Returns the next completion, without a system call.
    pub(crate) fn next(&mut self) -> Option<Completion> {
        self.completed.pop_front().or_else(|| self.next_from_kernel())
    }

    /// Cancels an operation, waits for it, and returns its resources and result. Other completions stay
    /// queued.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Ring::enter`], or `TimedOut`. The operation then stays in flight and keeps its
    /// memory.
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
            if self.operation(id).is_none() {
                return Ok(None);
            }
            if Instant::now() >= until {
                return Err(io::ErrorKind::TimedOut.into());
            }
            // A cancellation misses an operation that the kernel is retrying at that moment, so repeat it.
            if cancelled.is_none_or(|then: Instant| then.elapsed() >= CANCEL_AGAIN) {
                self.cancel(id);
                cancelled = Some(Instant::now());
            }
            // Set the other completions aside, because `enter` would not wait while they are queued.
            let mut others = std::mem::take(&mut self.completed);
            let is_done = self.enter(Wait::For(CANCEL_AGAIN));
            others.append(&mut self.completed);
            self.completed = others;
            is_done?;
        }
    }

    /// Binds the ring to the first thread that calls this, and fails on any other thread.
    fn claim(&mut self) -> io::Result<()> {
        if !self.features.single_issuer {
            return Ok(());
        }
        let current = CURRENT_THREAD.with(|id| *id);
        match self.issuer {
            Some(issuer) if issuer == current => Ok(()),
            Some(_) => Err(io::Error::other(
                "a shard that uses io_uring stays with the thread that polled it first; poll it there",
            )),
            None => {
                self.io_uring.submitter().register_enable_rings()?;
                self.issuer = Some(current);
                // A disabled ring rejects messages, so report a wake-up in case one was missed.
                self.completed.push_back(Completion::Woken);
                Ok(())
            }
        }
    }

    fn operation(&self, id: OperationId) -> Option<NonNull<InFlight>> {
        let slot = self.slots.get(id.index as usize)?;
        slot.operation.filter(|_| slot.generation == id.generation)
    }

    /// Frees an operation's slot and returns its resources. The kernel must no longer access its memory.
    fn finish(&mut self, id: OperationId) -> Work {
        let slot = &mut self.slots[id.index as usize];
        let operation = slot.operation.take().expect("the operation is in flight");
        self.free.push(id.index);
        self.in_flight -= 1;
        // SAFETY: `start` leaked this box, and the pointer was just taken from its slot, so it is reclaimed
        // only once. Callers ensure that the kernel is done with its memory: the operation has completed, was
        // never submitted, or has no buffers.
        let mut operation = unsafe { Box::from_raw(operation.as_ptr()) };
        let work = operation.clear();
        self.want_blocks -= usize::from(matches!(work, Work::ReceiveProvided { .. }));
        self.spare.push(operation);
        work
    }

    /// Moves the entries of the kernel's completion queue to `completed`.
    fn take_completions(&mut self) {
        while let Some(completion) = self.next_from_kernel() {
            self.completed.push_back(completion);
        }
    }

    /// Removes entries from the kernel's completion queue, up to the first that concerns the caller.
    fn next_from_kernel(&mut self) -> Option<Completion> {
        loop {
            let entry = self.io_uring.completion().next()?;
            let completion = match entry.user_data() {
                WOKEN => Some(Completion::Woken),
                CANCELLED => None,
                user_data => {
                    self.complete(OperationId::from_user_data(user_data), entry.result(), entry.flags())
                }
            };
            if completion.is_some() {
                return completion;
            }
        }
    }

    fn complete(&mut self, id: OperationId, result: i32, flags: u32) -> Option<Completion> {
        let operation = self.operation(id)?;
        let more = cqueue::more(flags);
        // SAFETY: the slot holds a live allocation to which no other reference exists. If the operation
        // continues (`more`), it is a multishot poll, which uses no memory.
        let in_flight = unsafe { &mut *operation.as_ptr() };
        let owner = in_flight.owner;
        let result = u32::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result));
        let more_to_receive = cqueue::sock_nonempty(flags);
        let work = match &mut in_flight.work {
            Work::Accept { .. } => {
                self.finish(id);
                let connection = result.map(|descriptor| {
                    let descriptor = RawFd::try_from(descriptor).expect("a descriptor fits in RawFd");
                    // SAFETY: a successful accept returns a new descriptor, which nothing else owns.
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
            Work::ReceiveProvided { .. } => self.finish_provided(id, &result, flags),
            _ => self.finish(id),
        };
        Some(Completion::Ended { owner, id, work, result, more_to_receive })
    }

    /// Like [`Ring::finish`]. If the kernel picked a block, returns a `Work::Receive` that owns the block.
    fn finish_provided(&mut self, id: OperationId, result: &io::Result<u32>, flags: u32) -> Work {
        let work = self.finish(id);
        let Some(provided) = &mut *self.provided else { return work };
        let picked = cqueue::buffer_select(flags).and_then(|number| provided.picked(number));
        let ran_out = result.as_ref().is_err_and(|error| error.raw_os_error() == Some(libc::ENOBUFS));
        if ran_out {
            provided.ran_out();
        }
        if picked.is_some() {
            self.blocks.lend(1);
        }
        match (work, picked) {
            (Work::ReceiveProvided { socket, at_most, poll_first }, Some(memory)) => {
                Work::Receive { socket, memory, at_most, poll_first }
            }
            (work, _) => work,
        }
    }

    /// Requests that all operations be cancelled. This misses any that the kernel is retrying at that moment.
    fn cancel_all(&mut self) {
        for (index, slot) in (0..).zip(&self.slots) {
            if slot.operation.is_some() {
                let id = OperationId { index, generation: slot.generation };
                let entry = opcode::AsyncCancel::new(id.user_data()).build();
                self.unsubmitted.push_back(entry.user_data(CANCELLED));
            }
        }
    }

    /// Releases the sockets of the in-flight operations, and leaks their receive buffers.
    ///
    /// This is for a ring that is dropped on a thread that may not submit, and so cannot wait for
    /// cancellations. Those buffers must never be freed: while the ring closes, kernels before late 2025 can
    /// still run a newly ready operation on the thread that submitted it.
    fn release_sockets(&mut self) {
        for index in 0..self.slots.len() {
            let slot = &self.slots[index];
            let Some(operation) = slot.operation else { continue };
            let index = u32::try_from(index).expect("slot indices fit in u32");
            let id = OperationId { index, generation: slot.generation };
            // SAFETY: the slot holds a live allocation to which no other reference exists. The call changes
            // only `work`, which the kernel does not read, and it frees no buffer that the kernel may still
            // use.
            let has_memory = unsafe { (*operation.as_ptr()).release_socket() };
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
        #[expect(clippy::cast_possible_truncation, reason = "splits the value into its two halves")]
        Self { index: user_data as u32, generation: (user_data >> 32) as u32 }
    }
}

/// How long `drop` waits for in-flight operations: in total, per `enter`, and between cancellations.
const DRAIN_MAX: Duration = Duration::from_secs(1);
const DRAIN_ROUND: Duration = Duration::from_millis(20);
const CANCEL_ALL_AGAIN: Duration = Duration::from_millis(200);

impl Drop for Ring {
    /// Cancels all operations and waits for them, because the kernel may be using their buffers.
    fn drop(&mut self) {
        self.closing = true;
        // The kernel has not seen the unsubmitted operations, so they can be freed immediately.
        for entry in mem::take(&mut self.unsubmitted) {
            let id = OperationId::from_user_data(entry.get_user_data());
            if self.operation(id).is_some() {
                self.finish(id);
            }
        }
        // The kernel may complete only a few cancellations per call.
        let (until, mut cancel_at) = (Instant::now() + DRAIN_MAX, Instant::now());
        while Instant::now() < until {
            self.completed.clear();
            if cancel_at <= Instant::now() {
                self.cancel_all();
                cancel_at += CANCEL_ALL_AGAIN;
            }
            // An error means that this thread may not submit.
            let is_done = self.in_flight == 0 || self.enter(Wait::For(DRAIN_ROUND)).is_err();
            self.take_completions();
            if is_done {
                break;
            }
        }
        if self.in_flight > 0 && self.features.single_issuer {
            self.release_sockets();
        }
        if self.in_flight > 0 {
            // The kernel may still use their memory, so it is leaked. Closing the ring cancels them
            // asynchronously.
            tracing::debug!(operations = self.in_flight, "operations outlive their ring");
        }
        // SAFETY: this is the only operation that drops `io_uring`, and the field is not used afterwards.
        unsafe { ManuallyDrop::drop(&mut self.io_uring) };
        if self.want_blocks == 0 {
            // SAFETY: this is the only operation that drops `provided`. The ring's descriptor is closed, and
            // no remaining operation can pick a block.
            unsafe { ManuallyDrop::drop(&mut self.provided) };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::sync::Arc;

    use replink_harness::skip::skipped;

    use super::*;
    use crate::proto::memory::ReceiveMemory;

    /// Returns a ring and an idle connection, or `None` if `io_uring` is unavailable.
    fn ring() -> Option<(Ring, Arc<TcpStream>, TcpStream)> {
        let ring = Ring::new(Features::find().ok()?, None).ok()?;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        Some((ring, Arc::new(socket), listener.accept().unwrap().0))
    }

    fn receive(socket: &Arc<TcpStream>) -> Work {
        let (socket, memory) = (Arc::clone(socket), ReceiveMemory::with_len(100));
        Work::Receive { socket, memory, at_most: 100, poll_first: true }
    }

    /// On Linux 6.1 to 6.17, the kernel may still run a receive on the submitting thread while the ring
    /// closes.
    #[test]
    fn ring_dropped_on_another_thread_leaks_its_receive_buffers() {
        let Some((mut ring, socket, _peer)) = ring() else { return skipped("io_uring is unavailable") };
        let ids = [
            ring.start(1, receive(&socket)),
            ring.start(
                2,
                Work::ReceiveProvided { socket: Arc::clone(&socket), at_most: 100, poll_first: true },
            ),
        ];
        ring.enter(Wait::No).unwrap();
        ring.release_sockets();
        assert_eq!(Arc::strong_count(&socket), 1, "the sockets are released");
        assert!(ids.iter().all(|&id| ring.operation(id).is_some()), "the buffers are kept");
        assert_eq!(ring.want_blocks, 1, "the provided blocks are kept");
    }

    /// A kernel that is out of memory drops completions, and reports that only once.
    #[test]
    fn stop_times_out_if_the_completion_is_lost() {
        let Some((mut ring, socket, _peer)) = ring() else { return skipped("io_uring is unavailable") };
        let id = ring.start(1, receive(&socket));
        ring.unsubmitted.clear(); // it is never submitted, so it never completes
        let error = ring.stop(id).err().expect("the operation cannot complete");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
