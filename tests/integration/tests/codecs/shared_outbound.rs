//! Tests of `SharedOutbound`, the send queue that many threads share. Frames must not be lost, interleaved or
//! reordered, whatever the socket does, and one write should carry many frames.
//!
//! The `loom` test binary explores the interleavings of short scenarios. These tests run long scenarios on
//! real threads.

use std::assert_matches;
use std::io::{self, IoSlice};
use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use replink_frame::{Command, GenericHeader, GoodbyeReason};
use replink_handshake::{ControlMessage, Receiving};
use replink_tests::fixtures::local;
use replink_tests::frames::{Ends, LARGE_LIMITS, LINK_KINDS, LinkKind, plain, wire};
use replink_tests::random::{Random, for_each_seed};
use replink_tests::watchdog::with_watchdog;
use replink_transport::codec::{GatherWrite, OutboundLimits, Received, Sent};
use replink_transport::internals::testing::{Flushed, NextWrite, OwnerRequest, SharedOutbound};
use replink_transport::memory::SendBatch;
use replink_transport::{Inbound, Link, Outbound, SendCause, SendError};

/// The limit for every wait. A passing test never reaches it.
const TIMEOUT: Duration = Duration::from_secs(120);

fn share<W: GatherWrite>(
    kind: LinkKind,
    limits: OutboundLimits,
    writer: W,
) -> (SharedOutbound<W>, Inbound, Receiver<OwnerRequest>) {
    let (sending, receiving): (_, Receiving) = Ends::new(kind).direction(true);
    let (request_sender, requests) = mpsc::channel();
    let request = move |request| _ = request_sender.send(request);
    let outbound = SharedOutbound::new(Outbound::new(sending, limits), writer, request);
    (outbound, Inbound::new(receiving, limits.frame_size), requests)
}

/// Builds a frame whose body identifies its sender and sequence number.
fn numbered(sender: u8, sequence: u32, len: usize) -> (GenericHeader, Bytes) {
    let mut body = vec![sender; len.max(5)];
    body[1..5].copy_from_slice(&sequence.to_le_bytes());
    (GenericHeader::new(local(0).cluster, Command::PREPARE, body.len()), body.into())
}

/// Decodes frames built by [`numbered`] and checks each sender's order.
struct Checker {
    inbound: Inbound,
    next: Vec<u32>,
    control: Vec<ControlMessage>,
}

impl Checker {
    fn new(inbound: Inbound, senders: usize) -> Self {
        Self { inbound, next: vec![0; senders], control: Vec::new() }
    }

    fn take(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            bytes = &bytes[self.inbound.push(bytes)..];
            while let Some(received) = self.inbound.next().unwrap() {
                match received {
                    Received::Frame(frame) => {
                        let body = frame.body();
                        let next = &mut self.next[usize::from(body[0])];
                        assert_eq!(
                            body[1..5],
                            next.to_le_bytes(),
                            "a frame was lost, duplicated or reordered"
                        );
                        assert!(body[5..].iter().all(|&byte| byte == body[0]), "frames are interleaved");
                        *next += 1;
                    }
                    Received::Control(control) => self.control.push(control),
                }
            }
        }
    }
}

/// A socket that randomly blocks, is interrupted, or accepts only part of a write.
struct FlakySocket {
    state: Mutex<(Random, Vec<u8>)>,
    /// Signalled after each `WouldBlock`, because the socket is immediately writable again.
    writable: Sender<()>,
}

impl GatherWrite for FlakySocket {
    fn write_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut state = self.state.try_lock().expect("two threads write at once");
        let (random, written) = &mut *state;
        assert!(!slices.is_empty() && slices.iter().all(|slice| !slice.is_empty()));
        match random.below(8) {
            0 => {
                self.writable.send(()).unwrap();
                return Err(io::ErrorKind::WouldBlock.into());
            }
            1 => return Err(io::ErrorKind::Interrupted.into()),
            _ => {}
        }
        let mut all = Vec::new();
        for slice in slices {
            all.extend_from_slice(slice);
        }
        let most = if random.once_in(4) { random.between(1, 300) } else { random.between(1, 100_000) };
        let taken = &all[..all.len().min(most)];
        written.extend_from_slice(taken);
        Ok(taken.len())
    }
}

/// Retries on backpressure until the frame is accepted. Checks that each error returns the original frame.
fn send_with_retries<W: GatherWrite>(
    outbound: &SharedOutbound<W>,
    frame: &(GenericHeader, Bytes),
    refusals: &mut usize,
) {
    let (mut header, mut body) = (frame.0, frame.1.clone());
    while let Err(refused) = outbound.send(&header, body) {
        assert_matches!(refused.cause(), SendCause::Backpressure { .. }, "{refused}");
        (header, body) = refused.into_frame();
        assert!(header == frame.0 && body == frame.1 && body.as_ptr() == frame.1.as_ptr());
        *refusals += 1;
        thread::yield_now();
    }
}

#[test]
fn many_threads_send_on_a_socket_with_short_writes() {
    with_watchdog(|| {
        const SENDERS: u8 = 4;
        for_each_seed(20, |random| {
            let (writable, is_writable) = mpsc::channel();
            let socket = Mutex::new((Random::new(random.number()), Vec::new()));
            let limits = OutboundLimits { queue_frames: 50, ..LARGE_LIMITS };
            let (outbound, inbound, requests) =
                share(LinkKind::V2, limits, FlakySocket { state: socket, writable });
            let frames = u32::try_from(random.between(50, 150)).unwrap();
            thread::scope(|scope| {
                let mut senders = Vec::new();
                for sender in 0..SENDERS {
                    let (outbound, mut random) = (&outbound, Random::new(random.number()));
                    senders.push(scope.spawn(move || {
                        for sequence in 0..frames {
                            let len = random.pick(&[0, 5, 300, 4096, 4097, 20_000]);
                            send_with_retries(outbound, &numbered(sender, sequence, len), &mut 0);
                            if random.once_in(20) {
                                outbound.pong(1);
                            }
                        }
                    }));
                }
                // Act as the owner: flush after each writability event and each request from a sender.
                while senders.iter().any(|sender| !sender.is_finished()) || outbound.stats().queued_frames > 0
                {
                    let flush_requested = requests.try_iter().any(|request| request == OwnerRequest::Flush);
                    let writable = is_writable.try_recv().is_ok();
                    if flush_requested || writable {
                        while outbound.flush().unwrap() == Flushed::More {}
                    }
                    thread::yield_now();
                }
            });
            let mut checker = Checker::new(inbound, usize::from(SENDERS));
            let stats = outbound.stats();
            let (_, written) = &*outbound.writer().state.lock().unwrap();
            checker.take(written);
            assert_eq!(checker.next, [frames; SENDERS as usize]);
            assert_eq!(stats.written_frames, u64::from(frames) * 4 + checker.control.len() as u64);
            assert_eq!(stats.written_bytes, written.len() as u64);
        });
    });
}

/// A socket whose writes wait until the test releases them.
struct PausedSocket {
    began: Sender<()>,
    released: Mutex<Receiver<()>>,
    /// The address and length of each slice, per write.
    slices: Mutex<Vec<Vec<(usize, usize)>>>,
}

impl PausedSocket {
    fn new() -> (Self, Receiver<()>, Sender<()>) {
        let (began, has_begun) = mpsc::channel();
        let (release, released) = mpsc::channel();
        (Self { began, released: Mutex::new(released), slices: Mutex::default() }, has_begun, release)
    }
}

impl GatherWrite for PausedSocket {
    fn write_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let _ = self.began.send(());
        match self.released.lock().unwrap().recv_timeout(TIMEOUT) {
            Ok(()) | Err(RecvTimeoutError::Disconnected) => {}
            Err(RecvTimeoutError::Timeout) => {
                panic!("the write was never released: a sender is blocked on it")
            }
        }
        let locations = slices.iter().map(|slice| (slice.as_ptr() as usize, slice.len())).collect();
        self.slices.lock().unwrap().push(locations);
        Ok(slices.iter().map(|slice| slice.len()).sum())
    }
}

#[test]
fn senders_do_not_wait_for_a_write_in_progress() {
    with_watchdog(|| {
        let (socket, has_begun, release) = PausedSocket::new();
        let (outbound, _, requests) = share(LinkKind::V2, LARGE_LIMITS, socket);
        thread::scope(|scope| {
            let (header, body) = plain(5, 1);
            let outbound = &outbound;
            let first = scope.spawn({
                let body = body.clone();
                move || outbound.send(&header, body).unwrap()
            });
            has_begun.recv_timeout(TIMEOUT).unwrap();
            // The first write stays in progress until all these senders have returned.
            let senders: Vec<_> = (0..8)
                .map(|_| {
                    let body = body.clone();
                    scope.spawn(move || {
                        for _ in 0..100 {
                            assert_eq!(outbound.send(&header, body.clone()).unwrap(), Sent::Queued);
                        }
                    })
                })
                .collect();
            for sender in senders {
                sender.join().unwrap();
            }
            assert_eq!(outbound.flush().unwrap(), Flushed::Elsewhere);
            drop(release);
            assert_eq!(first.join().unwrap(), Sent::Written);
        });
        let stats = outbound.stats();
        assert_eq!((stats.written_frames, stats.queued_frames, stats.writes), (801, 0, 2));
        assert!(requests.try_recv().is_err(), "nothing is left for the owner");
    });
}

#[test]
fn broadcast_body_is_sent_without_copying() {
    let (header, body) = plain(100_000, 1);
    for _ in 0..3 {
        let (socket, ..) = PausedSocket::new();
        let (outbound, ..) = share(LinkKind::V2, LARGE_LIMITS, socket);
        assert_eq!(outbound.send(&header, body.clone()).unwrap(), Sent::Written);
        let slices = outbound.writer().slices.lock().unwrap();
        assert_eq!(slices[0][1], (body.as_ptr() as usize, body.len()));
    }
}

/// A socket that returns the scripted results, last one first, and then accepts everything.
struct ScriptedSocket(Mutex<Vec<io::Result<usize>>>);

impl GatherWrite for ScriptedSocket {
    fn write_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let all = slices.iter().map(|slice| slice.len()).sum();
        let next = self.0.lock().unwrap().pop();
        next.unwrap_or(Ok(all))
    }
}

fn scripted(
    kind: LinkKind,
    answers: Vec<io::Result<usize>>,
) -> (SharedOutbound<ScriptedSocket>, Receiver<OwnerRequest>) {
    let (outbound, _, requests) = share(kind, LARGE_LIMITS, ScriptedSocket(Mutex::new(answers)));
    (outbound, requests)
}

fn cause(result: Result<Sent, SendError>) -> SendCause {
    let refused = result.unwrap_err();
    let cause = refused.cause();
    let (header, body) = plain(5, 1);
    assert!(refused.into_frame() == (header, body), "the error returns the original frame");
    cause
}

#[test]
fn each_thread_makes_a_bounded_number_of_writes() {
    let (outbound, requests) = scripted(LinkKind::V2, (0..20).map(|_| Ok(10)).collect());
    let (header, body) = plain(5, 1);
    assert_eq!(outbound.send(&header, body).unwrap(), Sent::Queued);
    assert_eq!(requests.try_iter().collect::<Vec<_>>(), [OwnerRequest::Flush]);
    let writes_per_call = outbound.stats().writes;
    assert!(writes_per_call < 20);
    // The owner or another sender continues the writing.
    assert_eq!(outbound.flush().unwrap(), Flushed::More);
    assert_eq!(outbound.stats().writes, 2 * writes_per_call);
    assert_eq!(outbound.ping(), Some(1));
    let stats = outbound.stats();
    assert_eq!((stats.queued_frames, stats.written_frames, stats.written_bytes), (0, 2, 261 + 256));
    assert_eq!(outbound.flush().unwrap(), Flushed::Empty);
}

#[test]
fn queued_frames_go_out_together_and_in_order() {
    let frames: Vec<_> = (0..100).map(|sequence| numbered(0, sequence, 5)).collect();
    let (socket, bytes) = RecordingSocket::new();
    let (outbound, inbound, requests) = share(LinkKind::V2, LARGE_LIMITS, socket);
    let (first, rest) = frames.split_first().unwrap();
    outbound.queue(&first.0, first.1.clone()).unwrap();
    outbound.queue_all(rest.iter().map(|(header, body)| (header, body.clone()))).unwrap();
    assert_eq!((outbound.stats().queued_frames, outbound.stats().writes), (100, 0));
    assert!(requests.try_iter().all(|request| request == OwnerRequest::Flush));
    assert_eq!(outbound.flush().unwrap(), Flushed::Empty);
    assert_eq!((outbound.stats().written_frames, outbound.stats().writes), (100, 1));
    let mut checker = Checker::new(inbound, 1);
    checker.take(&bytes.lock().unwrap());
    assert_eq!(checker.next, [100]);
}

/// Queued frames are written by the next sender or by the owner. The owner gets a flush request unless a
/// write is already in progress.
#[test]
fn the_owner_is_asked_to_write_what_is_queued() {
    let (socket, _) = RecordingSocket::new();
    let (outbound, _, requests) = share(LinkKind::V2, LARGE_LIMITS, socket);
    let (header, body) = plain(5, 1);
    let methods: [&dyn Fn(); 3] = [
        &|| outbound.queue(&header, body.clone()).unwrap(),
        &|| outbound.queue_fragments(&header, std::slice::from_ref(&body)).unwrap(),
        &|| outbound.queue_all([(header, body.clone())]).unwrap(),
    ];
    for method in methods {
        method();
        assert_eq!(requests.try_iter().collect::<Vec<_>>(), [OwnerRequest::Flush]);
        outbound.queue_all(std::iter::empty::<(GenericHeader, Bytes)>()).unwrap();
        assert!(requests.try_recv().is_err(), "nothing was queued");
        let NextWrite::Batch(batch) = outbound.lend().unwrap() else { panic!("expected a batch") };
        method();
        assert!(requests.try_recv().is_err(), "the owner is already writing");
        let len = batch.len();
        outbound.take_back(batch, Ok(len));
        while outbound.flush().unwrap() != Flushed::Empty {}
        requests.try_iter().for_each(drop);
    }
}

/// An embedder may keep the writer, or share it.
#[test]
fn a_writer_may_be_borrowed_or_shared() {
    let (socket, bytes) = RecordingSocket::new();
    let socket = Arc::new(socket);
    let frame = plain(5, 1);
    let (shared, ..) = share(LinkKind::V2, LARGE_LIMITS, Arc::clone(&socket));
    assert_eq!(shared.send(&frame.0, frame.1.clone()).unwrap(), Sent::Written);
    let (borrowed, ..) = share(LinkKind::V2, LARGE_LIMITS, &*socket);
    assert_eq!(borrowed.send(&frame.0, frame.1.clone()).unwrap(), Sent::Written);
    assert!(*bytes.lock().unwrap() == [wire(&frame), wire(&frame)].concat());
}

#[test]
fn a_ping_is_answered() {
    let (socket, bytes) = RecordingSocket::new();
    let (outbound, inbound, _) = share(LinkKind::V2, LARGE_LIMITS, socket);
    outbound.pong(7);
    let mut checker = Checker::new(inbound, 0);
    checker.take(&bytes.lock().unwrap());
    assert_eq!(checker.control, [ControlMessage::Pong { echo: 7 }]);
}

/// For several queue capacities, checks which frames are queued, which one is returned, and which stay in the
/// iterator.
#[test]
fn queue_all_stops_at_the_first_frame_that_does_not_fit() {
    for capacity in [1, 31, 32, 33, 64, 70] {
        let limits = OutboundLimits { queue_frames: capacity, ..LARGE_LIMITS };
        let (socket, _) = RecordingSocket::new();
        let (outbound, _inbound, _asked) = share(LinkKind::V2, limits, socket);
        let mut frames = (0..100).map(|sequence| numbered(0, sequence, 5));
        let refused = outbound.queue_all(&mut frames).unwrap_err();
        assert_matches!(refused.cause(), SendCause::Backpressure { .. });
        let (header, body) = numbered(0, capacity, 5);
        assert!(refused.into_frame() == (header, body), "the error returns the original frame");
        assert_eq!(outbound.stats().queued_frames, capacity as usize);
        assert!(frames.next().unwrap() == numbered(0, capacity + 1, 5), "the next one was not taken");
        outbound.close();
        let refused = outbound.queue_all(&mut frames).unwrap_err();
        assert_eq!(refused.cause(), SendCause::Closed);
    }
}

/// Every send method fails with `HandedOff` once the link has moved to another process.
#[test]
fn a_link_that_was_handed_off_takes_no_more_frames() {
    let (socket, _) = RecordingSocket::new();
    let (outbound, _inbound, _asked) = share(LinkKind::V2, LARGE_LIMITS, socket);
    let _taken = outbound.take_for_hand_off().unwrap();
    let frame = || numbered(0, 1, 5);
    let refused = [
        outbound.queue_all([frame()]).unwrap_err(),
        outbound.queue(&frame().0, frame().1).unwrap_err(),
        outbound.send(&frame().0, frame().1).unwrap_err(),
    ];
    assert!(refused.iter().all(|refused| refused.cause() == SendCause::HandedOff), "{refused:?}");
    assert!(outbound.is_empty() && outbound.stats().queued_frames == 0);
}

/// A socket that accepts and records every byte.
struct RecordingSocket(Arc<Mutex<Vec<u8>>>);

impl RecordingSocket {
    fn new() -> (Self, Arc<Mutex<Vec<u8>>>) {
        let bytes = Arc::default();
        (Self(Arc::clone(&bytes)), bytes)
    }
}

impl GatherWrite for RecordingSocket {
    fn write_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut bytes = self.0.lock().unwrap();
        let before = bytes.len();
        for slice in slices {
            bytes.extend_from_slice(slice);
        }
        Ok(bytes.len() - before)
    }
}

#[test]
fn only_the_owner_retries_a_blocked_link() {
    let would_block = || Err(io::ErrorKind::WouldBlock.into());
    let (outbound, requests) = scripted(LinkKind::V2, vec![would_block(), Ok(3), would_block()]);
    let (header, body) = plain(5, 1);
    for _ in 0..10 {
        assert_eq!(outbound.send(&header, body.clone()).unwrap(), Sent::Queued);
    }
    assert_eq!(outbound.stats().writes, 1, "senders do not write to a blocked link");
    assert_eq!(requests.try_iter().collect::<Vec<_>>(), [OwnerRequest::Writable]);
    assert_eq!(outbound.flush().unwrap(), Flushed::Blocked);
    assert_eq!(outbound.send(&header, body.clone()).unwrap(), Sent::Queued);
    assert_eq!(outbound.flush().unwrap(), Flushed::Empty);
    assert_eq!(outbound.stats().written_frames, 11);
    assert_eq!(outbound.send(&header, body).unwrap(), Sent::Written);
}

/// C-1: the owner may be busy for a long time after the peer has drained the socket, so a ping retries the
/// write.
#[test]
fn a_ping_is_tried_on_a_link_that_was_blocked() {
    let would_block = || Err(io::ErrorKind::WouldBlock.into());
    let (outbound, requests) = scripted(LinkKind::V2, vec![would_block(), would_block()]);
    let (header, body) = plain(5, 1);
    assert_eq!(outbound.send(&header, body.clone()).unwrap(), Sent::Queued);
    assert_eq!(outbound.ping(), Some(1));
    assert_eq!(outbound.stats().written_frames, 0, "the socket was still full");
    assert_eq!(outbound.send(&header, body).unwrap(), Sent::Queued);
    assert_eq!(outbound.ping(), Some(2));
    assert_eq!((outbound.stats().written_frames, outbound.stats().queued_frames), (4, 0));
    assert!(requests.try_iter().all(|requests| requests == OwnerRequest::Writable));
}

#[test]
fn no_frame_is_accepted_after_a_goodbye() {
    for kind in LINK_KINDS {
        let (outbound, requests) = scripted(kind, vec![Err(io::ErrorKind::WouldBlock.into())]);
        let (header, body) = plain(5, 1);
        outbound.send(&header, body.clone()).unwrap();
        assert_eq!(requests.try_iter().collect::<Vec<_>>(), [OwnerRequest::Writable]);
        outbound.goodbye(GoodbyeReason::SHUTDOWN);
        outbound.goodbye(GoodbyeReason::OPERATOR);
        assert_eq!(cause(outbound.send(&header, body.clone())), SendCause::Leaving);
        assert_eq!(outbound.ping(), None);
        outbound.pong(1);
        assert_eq!(outbound.flush().unwrap(), Flushed::Empty);
        assert_eq!(outbound.flush().unwrap(), Flushed::Empty);
        let frames = if kind == LinkKind::V2 { 2 } else { 1 };
        assert_eq!(outbound.stats().written_frames, frames);
        assert_eq!(
            requests.try_iter().collect::<Vec<_>>(),
            [OwnerRequest::Close],
            "closing is requested only once"
        );
        outbound.close();
        assert_eq!(cause(outbound.send(&header, body)), SendCause::Closed);
    }
}

#[test]
fn failed_link_reports_its_error_and_returns_frames() {
    let reset = io::ErrorKind::ConnectionReset;
    for (failure, kind) in [(Err(reset.into()), reset), (Ok(0), io::ErrorKind::WriteZero)] {
        let (outbound, requests) = scripted(LinkKind::V2, vec![failure, Ok(100)]);
        let (header, body) = plain(5, 1);
        assert_eq!(outbound.send(&header, body.clone()).unwrap(), Sent::Queued);
        assert_eq!(requests.try_iter().collect::<Vec<_>>(), [OwnerRequest::Close]);
        assert_eq!(outbound.ended(), Some(SendCause::Failed(kind)));
        assert_eq!(cause(outbound.send(&header, body)), SendCause::Failed(kind));
        assert_eq!(outbound.flush().unwrap_err().kind(), kind);
        assert_eq!((outbound.stats().queued_frames, outbound.stats().queued_bytes), (0, 0));
        outbound.close();
        assert_eq!(outbound.ended(), Some(SendCause::Failed(kind)), "the first cause stays");
    }
}

#[test]
fn writer_that_overreports_causes_a_panic_and_ends_the_link() {
    with_watchdog(|| {
        let (outbound, requests) = scripted(LinkKind::V2, vec![Ok(1000)]);
        let (header, body) = plain(5, 1);
        let panicked = thread::scope(|scope| scope.spawn(|| outbound.send(&header, body.clone())).join());
        assert!(panicked.is_err());
        assert_eq!(requests.try_iter().collect::<Vec<_>>(), [OwnerRequest::Close]);
        assert_eq!(cause(outbound.send(&header, body)), SendCause::Failed(io::ErrorKind::Other));
    });
}

#[test]
fn many_threads_to_a_slow_reader_over_tcp() {
    with_watchdog(|| {
        const SENDERS: u8 = 4;
        const FRAMES: u32 = 1500;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (peer, _) = listener.accept().unwrap();
        socket2::SockRef::from(&stream).set_send_buffer_size(16 * 1024).unwrap();
        stream.set_nonblocking(true).unwrap();
        let link = Link::new(stream).unwrap();
        let limits = OutboundLimits { queue_frames: 64, queue_bytes: 256 * 1024, ..LARGE_LIMITS };
        let (outbound, inbound, requests) = share(LinkKind::V2, limits, link);
        let (refused, was_refused) = mpsc::channel();
        let most = thread::scope(|scope| {
            for sender in 0..SENDERS {
                let (outbound, refused) = (&outbound, refused.clone());
                scope.spawn(move || {
                    for sequence in 0..FRAMES {
                        let len = if sequence % 50 == 0 { 50_000 } else { 1000 };
                        let mut refusals = 0;
                        let frame = numbered(sender, sequence, len);
                        if let Err(error) = outbound.send(&frame.0, frame.1.clone()) {
                            assert_matches!(error.cause(), SendCause::Backpressure { .. }, "{error}");
                            let _ = refused.send(());
                            send_with_retries(outbound, &frame, &mut refusals);
                        }
                    }
                });
            }
            let reader = scope.spawn(move || {
                // Start reading only after a sender has hit backpressure.
                was_refused.recv_timeout(TIMEOUT).unwrap();
                let mut checker = Checker::new(inbound, usize::from(SENDERS));
                let mut buffer = vec![0; 30_000];
                while checker.next.iter().any(|&next| next < FRAMES) || checker.control.is_empty() {
                    let len = io::Read::read(&mut &peer, &mut buffer).unwrap();
                    assert!(len > 0);
                    checker.take(&buffer[..len]);
                }
                assert_eq!(checker.control, [ControlMessage::Goodbye(GoodbyeReason::SHUTDOWN)]);
            });
            // Act as the owner. A real owner would wait for writability; this one retries in a loop.
            let mut most = 0;
            let all = u64::from(SENDERS) * u64::from(FRAMES);
            while outbound.stats().written_frames < all {
                most = most.max(outbound.stats().queued_bytes);
                outbound.flush().unwrap();
                thread::yield_now();
            }
            outbound.goodbye(GoodbyeReason::SHUTDOWN);
            while outbound.flush().unwrap() != Flushed::Empty {}
            reader.join().unwrap();
            most
        });
        assert!(most <= limits.queue_bytes);
        assert!(requests.try_iter().any(|request| request == OwnerRequest::Writable));
        let stats = outbound.stats();
        assert_eq!(stats.written_frames, 6001);
    });
}

/// A socket that accepts everything and queues another frame during each write, including a thread's last
/// one.
struct RefillingSocket {
    shared: OnceLock<Weak<SharedOutbound<RefillingSocket>>>,
    writes: Mutex<usize>,
    bytes: Mutex<Vec<u8>>,
}

impl GatherWrite for RefillingSocket {
    fn write_gathered(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        *self.writes.lock().unwrap() += 1;
        let mut bytes = self.bytes.lock().unwrap();
        let before = bytes.len();
        for slice in slices {
            bytes.extend_from_slice(slice);
        }
        let written = bytes.len() - before;
        drop(bytes);
        if *self.writes.lock().unwrap() < 20 {
            let shared = self.shared.get().unwrap().upgrade().unwrap();
            let (header, body) = plain(2000, 7);
            shared.queue(&header, body).unwrap();
        }
        Ok(written)
    }
}

/// A thread may reach its write limit just after it has dequeued more frames. On a sealed link these are not
/// yet sealed. A hand-off must include them.
#[test]
fn dequeued_but_unwritten_frames_survive_a_hand_off() {
    for kind in [LinkKind::V2, LinkKind::Sealed] {
        let (sending, receiving) = Ends::new(kind).direction(true);
        let (mut inbound, writer) = (
            Inbound::new(receiving, LARGE_LIMITS.frame_size),
            RefillingSocket {
                shared: std::sync::OnceLock::new(),
                writes: Mutex::default(),
                bytes: Mutex::default(),
            },
        );
        let shared = Arc::new(SharedOutbound::new(Outbound::new(sending, LARGE_LIMITS), writer, |_| {}));
        shared.writer().shared.set(Arc::downgrade(&shared)).unwrap();
        let (header, body) = plain(10, 1);
        assert_eq!(shared.send(&header, body).unwrap(), Sent::Written);
        let count = *shared.writer().writes.lock().unwrap();
        let mut taken = shared.take_for_hand_off().unwrap();
        let batch = taken.lend().unwrap();
        let mut bytes = shared.writer().bytes.lock().unwrap().clone();
        batch.iter().for_each(|piece| bytes.extend_from_slice(piece));
        assert_eq!(inbound.push(&bytes), bytes.len());
        let mut frames = 0;
        while inbound.next().unwrap().is_some() {
            frames += 1;
        }
        assert_eq!(frames, count + 1, "{kind:?}");
        assert!(inbound.is_at_frame_boundary());
    }
}

#[test]
#[should_panic(expected = "no batch is lent out")]
fn returning_a_batch_that_was_not_lent_panics() {
    let writer = FlakySocket { state: Mutex::new((Random::new(1), Vec::new())), writable: mpsc::channel().0 };
    let (shared, _, _) = share(LinkKind::V2, LARGE_LIMITS, writer);
    shared.take_back(SendBatch::default(), Ok(0));
}
