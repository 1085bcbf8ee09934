//! Tests of receiving frames into buffers that the embedder supplies (`FrameMemory`), and of sending a body
//! as several fragments.

use std::io::IoSlice;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use replink_frame::{Command, GenericHeader, ReplicaId};
use replink_tests::fixtures::local;
use replink_tests::frames::{EVERY_KIND, Ends, LARGE_LIMITS, LinkKind};
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, poll_until, prepare};
use replink_tests::random::for_each_seed;
use replink_tests::watchdog::with_watchdog;
use replink_transport::codec::Received;
use replink_transport::memory::{FrameBuffer, FrameMemory};
use replink_transport::node::NodeOptions;
use replink_transport::{Inbound, Outbound, SendCause};

const ALIGNMENT: usize = 4096;

/// A `FrameMemory` that reuses buffers and counts how many it has handed out and got back.
#[derive(Debug, Default)]
struct Pool {
    free: Mutex<Vec<FrameBuffer>>,
    given: AtomicUsize,
    returned: AtomicUsize,
}

impl FrameMemory for Pool {
    fn buffer(&self, len: usize) -> FrameBuffer {
        self.given.fetch_add(1, Ordering::SeqCst);
        // May return a buffer shorter than `len`. The codec must cope with that.
        self.free.lock().unwrap().pop().unwrap_or_else(|| FrameBuffer::new(len, ALIGNMENT))
    }

    fn give_back(&self, buffer: FrameBuffer) {
        self.returned.fetch_add(1, Ordering::SeqCst);
        self.free.lock().unwrap().push(buffer);
    }
}

fn header(len: usize) -> GenericHeader {
    GenericHeader::new(local(0).cluster, Command::PREPARE, len)
}

/// Drains `outbound` and returns the bytes that it would write.
fn written(outbound: &mut Outbound) -> Vec<u8> {
    let mut all = Vec::new();
    loop {
        let mut slices = [IoSlice::new(&[]); 64];
        let count = outbound.slices(&mut slices);
        if count == 0 {
            return all;
        }
        let len = slices[..count].iter().map(|slice| slice.len()).sum();
        slices[..count].iter().for_each(|slice| all.extend_from_slice(slice));
        outbound.advance(len);
    }
}

#[test]
fn frames_land_in_the_embedders_buffers_for_any_chunk_size() {
    let mut returned = 0;
    for kind in EVERY_KIND {
        for_each_seed(30, |random| {
            let pool = Arc::new(Pool::default());
            let (sending, receiving) = Ends::new(kind).direction(true);
            let mut outbound = Outbound::new(sending, LARGE_LIMITS);
            let mut inbound =
                Inbound::new(receiving, LARGE_LIMITS.frame_size).with_memory(Arc::clone(&pool) as _);
            let mut sent = Vec::new();
            for _ in 0..40 {
                let len = random.pick(&[0, 1, 700, 20_000, 200_000]);
                let body = Bytes::from(random.bytes(len));
                outbound.push(&header(len), body.clone()).unwrap();
                sent.push(body);
            }
            let bytes = written(&mut outbound);
            let (mut rest, mut delivered, mut kept) = (&bytes[..], 0, 0);
            while !rest.is_empty() {
                let most = random.pick(&[100, 5000, 70_000, 1 << 20]);
                rest = &rest[inbound.push(&rest[..most.min(rest.len())])..];
                while let Some(received) = inbound.next().unwrap() {
                    let Received::Frame(frame) = received else { panic!("no control frame was sent") };
                    assert_eq!(frame.body(), sent[delivered]);
                    let kept_as = random.below(4);
                    if kept_as < 2 {
                        let mut buffer = frame.into_buffer();
                        assert_eq!(buffer.header().unwrap(), &header(sent[delivered].len()));
                        assert_eq!(buffer.body(), sent[delivered]);
                        assert_eq!(buffer.bytes().as_ptr() as usize % ALIGNMENT, 0);
                        assert!(buffer.padded()[256 + sent[delivered].len()..].iter().all(|&byte| byte == 0));
                        pool.free.lock().unwrap().push(buffer);
                        kept += 1;
                    } else if kept_as == 2 {
                        assert_eq!(frame.into_body(), sent[delivered]);
                    }
                    delivered += 1;
                }
            }
            assert_eq!(delivered, sent.len());
            assert!(pool.given.load(Ordering::SeqCst) >= kept);
            returned += pool.returned.load(Ordering::SeqCst);
        });
    }
    assert!(returned > 100, "only {returned} unclaimed buffers were returned");
}

/// A large body that arrives after its header is received directly into its final buffer.
#[test]
fn a_large_frame_is_not_copied() {
    let pool = Arc::new(Pool::default());
    pool.free.lock().unwrap().push(FrameBuffer::new(1 << 20, ALIGNMENT));
    let address = pool.free.lock().unwrap()[0].bytes().as_ptr();
    let (sending, receiving) = Ends::new(LinkKind::V2).direction(true);
    let mut outbound = Outbound::new(sending, LARGE_LIMITS);
    let mut inbound = Inbound::new(receiving, LARGE_LIMITS.frame_size).with_memory(Arc::clone(&pool) as _);
    outbound.push(&header(500_000), vec![5; 500_000]).unwrap();
    let bytes = written(&mut outbound);
    assert_eq!(inbound.push(&bytes[..300]), 300);
    assert!(inbound.next().unwrap().is_none());
    let [body, _] = inbound.room();
    assert_eq!(
        body.as_ptr() as usize,
        address as usize + 300,
        "receiving continues after the first 44 body bytes"
    );
    let mut rest = &bytes[300..];
    while !rest.is_empty() {
        rest = &rest[inbound.push(rest)..];
    }
    let Some(Received::Frame(frame)) = inbound.next().unwrap() else { panic!("expected a complete frame") };
    assert_eq!(frame.into_buffer().bytes().as_ptr(), address);
}

/// Otherwise a small retained body could pin a buffer large enough for a snapshot.
#[test]
fn retained_body_does_not_pin_a_much_larger_buffer() {
    check_buffer_returns(1 << 20, 1);
    check_buffer_returns(1 << 15, 0);
}

/// Receives a 20,000-byte body into a buffer of `len` bytes and takes the body. Checks that the pool gets the
/// buffer back `times` times.
fn check_buffer_returns(len: usize, times: usize) {
    let pool = Arc::new(Pool::default());
    pool.free.lock().unwrap().push(FrameBuffer::new(len, ALIGNMENT));
    let (sending, receiving) = Ends::new(LinkKind::V2).direction(true);
    let mut outbound = Outbound::new(sending, LARGE_LIMITS);
    let mut inbound = Inbound::new(receiving, LARGE_LIMITS.frame_size).with_memory(Arc::clone(&pool) as _);
    outbound.push(&header(20_000), vec![5; 20_000]).unwrap();
    let bytes = written(&mut outbound);
    assert_eq!(inbound.push(&bytes[..300]), 300);
    assert!(inbound.next().unwrap().is_none());
    assert_eq!(inbound.push(&bytes[300..]), bytes.len() - 300);
    let Some(Received::Frame(frame)) = inbound.next().unwrap() else { panic!("expected a complete frame") };
    assert_eq!(frame.into_body(), vec![5; 20_000]);
    assert!(inbound.next().unwrap().is_none());
    assert_eq!(pool.returned.load(Ordering::SeqCst), times);
}

#[test]
fn into_buffer_works_without_frame_memory() {
    let (sending, receiving) = Ends::new(LinkKind::Sealed).direction(true);
    let (mut outbound, mut inbound) =
        (Outbound::new(sending, LARGE_LIMITS), Inbound::new(receiving, LARGE_LIMITS.frame_size));
    for len in [10, 300_000] {
        outbound.push(&header(len), vec![3; len]).unwrap();
        let bytes = written(&mut outbound);
        let mut rest = &bytes[..];
        let mut delivered = None;
        while !rest.is_empty() {
            rest = &rest[inbound.push(rest)..];
            if let Some(Received::Frame(frame)) = inbound.next().unwrap() {
                delivered = Some(frame.into_buffer());
            }
        }
        let buffer = delivered.unwrap();
        assert_eq!((buffer.header().unwrap(), buffer.body()), (&header(len), &vec![3; len][..]));
        assert_eq!(buffer.into_shared().len(), 256 + len);
    }
}

#[test]
fn fragments_arrive_as_one_body() {
    for kind in EVERY_KIND {
        for_each_seed(20, |random| {
            let (sending, receiving) = Ends::new(kind).direction(true);
            let (mut outbound, mut inbound) =
                (Outbound::new(sending, LARGE_LIMITS), Inbound::new(receiving, LARGE_LIMITS.frame_size));
            let pieces: Vec<Bytes> = (0..random.between(0, 12))
                .map(|_| random.pick(&[0, 1, 1000, 1025, 50_000]))
                .map(|len| Bytes::from(vec![u8::try_from(len % 251).unwrap(); len]))
                .collect();
            let whole = pieces.concat();
            assert_eq!(
                outbound.push_fragments(&header(whole.len() + 1), &pieces),
                Err(SendCause::BodyLength { announced: whole.len() + 1, given: whole.len() })
            );
            outbound.push_fragments(&header(whole.len()), &pieces).unwrap();
            outbound.push(&header(1), vec![1]).unwrap();
            let bytes = written(&mut outbound);
            let (mut rest, mut delivered) = (&bytes[..], Vec::new());
            while !rest.is_empty() {
                rest = &rest[inbound.push(rest)..];
                while let Some(Received::Frame(frame)) = inbound.next().unwrap() {
                    delivered.push(frame.into_body());
                }
            }
            assert_eq!(delivered, [Bytes::from(whole), Bytes::from(vec![1])]);
        });
    }
}

#[test]
fn large_fragments_are_sent_without_copying() {
    let (sending, _) = Ends::new(LinkKind::V2).direction(true);
    let mut outbound = Outbound::new(sending, LARGE_LIMITS);
    let pieces = [Bytes::from(vec![1; 10]), Bytes::from(vec![2; 5000]), Bytes::from(vec![3; 6000])];
    outbound.push_fragments(&header(11_010), &pieces).unwrap();
    let mut slices = [IoSlice::new(&[]); 8];
    let count = outbound.slices(&mut slices);
    let locations: Vec<_> = slices[..count].iter().map(|slice| (slice.as_ptr(), slice.len())).collect();
    assert_eq!(locations[0].1, 266);
    assert_eq!(locations[1..], [(pieces[1].as_ptr(), 5000), (pieces[2].as_ptr(), 6000)]);
}

/// Covers `FrameMemory` and fragments end to end, with two nodes.
#[test]
fn a_node_receives_into_the_embedders_memory() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let pool = Arc::new(Pool::default());
        let options = NodeOptions::new(ReplicaId(1)).memory(Arc::clone(&pool) as _);
        let start =
            |options: NodeOptions| Replica::start(&fixture, fixture.config(AUTH, FAST_RECONNECT), options, 1);
        let mut nodes = [start(NodeOptions::new(ReplicaId(0))), start(options)];
        poll_until(&mut nodes, "the link is up", |nodes| nodes.iter().all(|node| node.links() == 1));
        let sender = nodes[0].handle().sender(ReplicaId(1), 0).unwrap();
        let pieces = [Bytes::from(vec![1; 300_000]), Bytes::from(vec![2; 400_000])];
        sender.queue_fragments(&prepare(1, 700_000), &pieces).unwrap();
        poll_until(&mut nodes, "the frame arrives", |nodes| nodes[1].frames().count() == 1);
        let (_, _, frame) = nodes[1].frames().next().unwrap();
        assert_eq!(frame.body, pieces.concat());
        assert_eq!(pool.given.load(Ordering::SeqCst), 1);
    });
}
