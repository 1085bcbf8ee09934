//! The fixture for the loom tests: a `SharedOutbound` on a fake socket, with methods that act as its senders
//! and its owner.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::Mutex as StdMutex; // for state that loom need not track

use bytes::Bytes;
use loom::sync::Mutex;
use loom::sync::atomic::{AtomicBool, Ordering::SeqCst};
use loom::thread;
use replink_frame::{Command, GenericHeader};
use replink_tests::fixtures::local;
use replink_tests::frames::{Ends, LARGE_LIMITS, LinkKind};
use replink_transport::codec::{GatherWrite, Received, Sent};
use replink_transport::internals::testing::{
    Flushed, NextWrite, OwnerRequest, SharedOutbound, TakeOutboundError,
};
use replink_transport::memory::{SLICES_MAX, SendBatch};
use replink_transport::{Inbound, Outbound};

/// A fake socket that accepts `room` more bytes in total and `at_once` bytes per write. It panics if two
/// threads write concurrently.
pub(crate) struct Wire {
    pub(crate) busy: AtomicBool,
    pub(crate) room: Mutex<usize>,
    at_once: usize,
    pub(crate) bytes: StdMutex<Vec<u8>>,
    /// The error that a write returns when the socket is full.
    without_room: io::ErrorKind,
}

impl GatherWrite for Wire {
    fn write_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        assert!(!self.busy.swap(true, SeqCst), "two threads write at once");
        let mut room = self.room.lock().unwrap();
        let mut given: Vec<u8> = slices.iter().flat_map(|slice| slice.to_vec()).collect();
        given.truncate(self.at_once.min(*room));
        self.bytes.lock().unwrap().extend_from_slice(&given);
        *room -= given.len();
        drop(room);
        self.busy.store(false, SeqCst);
        if given.is_empty() { Err(self.without_room.into()) } else { Ok(given.len()) }
    }
}

/// The requests that the link's owner has received.
#[derive(Default)]
pub(crate) struct OwnerRequests {
    pub(crate) flush: bool,
    pub(crate) writable: bool,
    pub(crate) closes: u32,
}

pub(crate) struct Model {
    pub(crate) outbound: SharedOutbound<Wire>,
    pub(crate) inbound: StdMutex<Inbound>,
    pub(crate) asked: Arc<StdMutex<OwnerRequests>>,
}

impl Model {
    pub(crate) fn new(kind: LinkKind, room: usize, at_once: usize) -> Arc<Self> {
        Self::failing(kind, room, at_once, io::ErrorKind::WouldBlock)
    }

    pub(crate) fn failing(
        kind: LinkKind,
        room: usize,
        at_once: usize,
        without_room: io::ErrorKind,
    ) -> Arc<Self> {
        let (sending, receiving) = Ends::new(kind).direction(true);
        let asked = Arc::<StdMutex<OwnerRequests>>::default();
        let wire = Wire {
            busy: AtomicBool::new(false),
            room: Mutex::new(room),
            at_once,
            bytes: StdMutex::default(),
            without_room,
        };
        let asking = Arc::clone(&asked);
        let outbound = SharedOutbound::new(Outbound::new(sending, LARGE_LIMITS), wire, move |request| {
            let mut asked = asking.lock().unwrap();
            match request {
                OwnerRequest::Flush => asked.flush = true,
                OwnerRequest::Writable => asked.writable = true,
                OwnerRequest::Close => asked.closes += 1,
            }
        });
        let inbound = StdMutex::new(Inbound::new(receiving, LARGE_LIMITS.frame_size));
        Arc::new(Self { outbound, inbound, asked })
    }

    /// Sends frames `0..count` of `sender`. Returns how many were accepted.
    pub(crate) fn send(&self, sender: u8, count: u8) -> u8 {
        for sequence in 0..count {
            let body = Bytes::copy_from_slice(&[sender, sequence]);
            let header = GenericHeader::new(local(0).cluster, Command::PREPARE, body.len());
            match self.outbound.send(&header, body.clone()) {
                Ok(Sent::Written) => {
                    let bytes = self.outbound.writer().bytes.lock().unwrap();
                    assert!(
                        bytes.windows(2).any(|found| found == &body[..]),
                        "`send` returned `Written`, but the frame is not on the wire"
                    );
                }
                Ok(Sent::Queued) => {}
                Err(refused) => {
                    assert_eq!(
                        refused.into_frame(),
                        (header, body.into()),
                        "the error returns the original frame"
                    );
                    return sequence;
                }
            }
        }
        count
    }

    /// Queues frames `0..count` of `sender` without writing. Returns how many were accepted.
    pub(crate) fn queue(&self, sender: u8, count: u8) -> u8 {
        for sequence in 0..count {
            let body = Bytes::copy_from_slice(&[sender, sequence]);
            let header = GenericHeader::new(local(0).cluster, Command::PREPARE, body.len());
            if self.outbound.queue(&header, body).is_err() {
                return sequence;
            }
        }
        count
    }

    pub(crate) fn spawn(
        self: &Arc<Self>,
        run: impl FnOnce(&Self) -> u8 + Send + 'static,
    ) -> thread::JoinHandle<u8> {
        let model = Arc::clone(self);
        spawn_with_large_stack(move || run(&model))
    }

    /// Acts as the owner: flushes if a flush was requested.
    pub(crate) fn serve(&self) {
        let asked = std::mem::take(&mut self.asked.lock().unwrap().flush);
        if asked {
            self.flush();
        }
    }

    pub(crate) fn flush(&self) {
        loop {
            match self.outbound.flush().unwrap() {
                Flushed::More => {}
                Flushed::Blocked => return self.asked.lock().unwrap().writable = true,
                Flushed::Empty | Flushed::Elsewhere => return,
            }
        }
    }

    /// Like [`Model::serve`], for an owner that borrows batches and writes them itself, as with `io_uring`.
    pub(crate) fn serve_by_operations(&self) {
        let asked = {
            let mut asked = self.asked.lock().unwrap();
            std::mem::take(&mut asked.flush) | std::mem::take(&mut asked.writable)
        };
        if asked {
            self.operate();
        }
    }

    /// Borrows and writes batches until none is available or the socket is full.
    pub(crate) fn operate(&self) {
        while let Ok(NextWrite::Batch(batch)) = self.outbound.lend() {
            if self.end_operation(batch) == Err(io::ErrorKind::WouldBlock) {
                self.asked.lock().unwrap().writable = true; // retry once the socket is writable
                return;
            }
        }
    }

    /// Makes one write from a lent batch and returns the batch to the queue.
    pub(crate) fn end_operation(&self, batch: SendBatch) -> Result<(), io::ErrorKind> {
        let result = self.write(&batch);
        let outcome = result.as_ref().map(|_| ()).map_err(io::Error::kind);
        self.outbound.take_back(batch, result);
        outcome
    }

    pub(crate) fn write(&self, batch: &SendBatch) -> io::Result<usize> {
        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let count = batch.slices(&mut slices, usize::MAX);
        self.outbound.writer().write_gathered(&slices[..count])
    }

    /// Borrows the next batch. Panics unless a frame is queued and no thread is writing.
    pub(crate) fn lend(&self) -> SendBatch {
        match self.outbound.lend().unwrap() {
            NextWrite::Batch(batch) => batch,
            other => panic!("expected a batch, got {other:?}"),
        }
    }

    /// Checks that the frames on the wire are intact and in each sender's order. Returns the frame count per
    /// sender, and whether a goodbye arrived. A goodbye must be the last frame.
    pub(crate) fn received<const SENDERS: usize>(&self) -> ([u8; SENDERS], bool) {
        let mut inbound = self.inbound.lock().unwrap();
        let bytes = self.outbound.writer().bytes.lock().unwrap();
        let (mut counts, mut goodbye, mut bytes) = ([0; SENDERS], false, &bytes[..]);
        while !bytes.is_empty() {
            bytes = &bytes[inbound.push(bytes)..];
            while let Some(received) = inbound.next().unwrap() {
                assert!(!goodbye, "a frame follows the goodbye");
                match received {
                    Received::Frame(frame) => {
                        let count = &mut counts[usize::from(frame.body()[0])];
                        assert_eq!(frame.body()[1], *count, "a frame was lost, duplicated or reordered");
                        *count += 1;
                    }
                    Received::Control(_) => goodbye = true,
                }
            }
        }
        (counts, goodbye)
    }

    /// Takes the queue for a hand-off and writes it as the next owner would. Returns false if a thread is
    /// writing.
    pub(crate) fn take(&self) -> bool {
        match self.outbound.take_for_hand_off() {
            Ok(mut taken) => {
                let mut bytes = self.outbound.writer().bytes.lock().unwrap();
                while !taken.is_empty() {
                    let mut slices = [IoSlice::new(&[])];
                    taken.slices(&mut slices);
                    let len = slices[0].len();
                    bytes.extend_from_slice(&slices[0]);
                    taken.advance(len);
                }
                assert_eq!(taken.queued_frames(), 0, "the frame sizes must add up to the queued bytes");
                true
            }
            Err(TakeOutboundError::Busy) => false,
            Err(error) => panic!("{error}"),
        }
    }

    pub(crate) fn assert_empty(&self) {
        let stats = self.outbound.stats();
        assert_eq!((stats.queued_frames, stats.queued_bytes), (0, 0));
    }
}

/// Starts a loom thread that can run a handshake or sign a control frame. Both wipe more stack than such a
/// thread has by default.
fn spawn_with_large_stack<T: Send + 'static>(
    run: impl FnOnce() -> T + Send + 'static,
) -> thread::JoinHandle<T> {
    thread::Builder::new().stack_size(512 * 1024).spawn(run).unwrap()
}

/// The maximum number of times that loom preempts a runnable thread in one execution.
const PREEMPTIONS: usize = 5;

/// Runs `model` in every interleaving with at most [`PREEMPTIONS`] preemptions.
pub(crate) fn check(model: impl Fn() + Copy + Sync + Send + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(PREEMPTIONS);
    builder.max_branches = 10_000;
    let runs = Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let counted = Arc::clone(&runs);
    let began = std::time::Instant::now();
    builder.check(move || {
        counted.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        spawn_with_large_stack(model).join().unwrap();
    });
    println!("{runs:?} interleavings in {:?}", began.elapsed());
}
