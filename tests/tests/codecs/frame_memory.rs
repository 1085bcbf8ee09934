//! Received frames in the embedder's memory, and bodies that are sent in several pieces.

use std::io::IoSlice;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use replink_frame::{Command, GenericHeader, ReplicaId};
use replink_tests::fixtures::local;
use replink_tests::frames::{EVERY_KIND, Ends, LinkKind, ROOMY};
use replink_tests::links::AUTH;
use replink_tests::nodes::{Ground, QUICK, Replica, poll_until, prepare};
use replink_tests::random::for_each_seed;
use replink_tests::watchdog::watched;
use replink_transport::memory::{FrameBuffer, FrameMemory};
use replink_transport::node::NodeOptions;
use replink_transport::{Inbound, Outbound, Received, SendCause};

const ALIGNMENT: usize = 4096;

/// Buffers that are used again.
#[derive(Debug, Default)]
struct Pool {
    free: Mutex<Vec<FrameBuffer>>,
    given: AtomicUsize,
    came_back: AtomicUsize,
}

impl FrameMemory for Pool {
    fn buffer(&self, len: usize) -> FrameBuffer {
        self.given.fetch_add(1, Ordering::SeqCst);
        // Whatever is there, whether it is long enough or not.
        self.free.lock().unwrap().pop().unwrap_or_else(|| FrameBuffer::new(len, ALIGNMENT))
    }

    fn give_back(&self, buffer: FrameBuffer) {
        self.came_back.fetch_add(1, Ordering::SeqCst);
        self.free.lock().unwrap().push(buffer);
    }
}

fn header(len: usize) -> GenericHeader {
    GenericHeader::new(local(0).cluster, Command::PREPARE, len)
}

/// All that `outbound` has to say.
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
fn frames_lie_in_the_embedders_memory_whatever_pieces_they_come_in() {
    let mut came_back = 0;
    for kind in EVERY_KIND {
        for_each_seed(30, |random| {
            let pool = Arc::new(Pool::default());
            let (sending, receiving) = Ends::new(kind).direction(true);
            let mut outbound = Outbound::new(sending, ROOMY);
            let mut inbound = Inbound::new(receiving, ROOMY.frame_size).with_memory(Arc::clone(&pool) as _);
            let mut sent = Vec::new();
            for _ in 0..40 {
                let len = random.pick(&[0, 1, 700, 20_000, 200_000]);
                let body = Bytes::from(random.bytes(len));
                outbound.push(&header(len), body.clone()).unwrap();
                sent.push(body);
            }
            let bytes = written(&mut outbound);
            let (mut rest, mut came, mut kept) = (&bytes[..], 0, 0);
            while !rest.is_empty() {
                let most = random.pick(&[100, 5000, 70_000, 1 << 20]);
                rest = &rest[inbound.push(&rest[..most.min(rest.len())])..];
                while let Some(received) = inbound.next().unwrap() {
                    let Received::Frame(frame) = received else { panic!("no control frame was sent") };
                    assert_eq!(frame.body(), sent[came]);
                    let kept_as = random.below(4);
                    if kept_as < 2 {
                        let mut buffer = frame.into_buffer();
                        assert_eq!(buffer.header().unwrap(), &header(sent[came].len()));
                        assert_eq!(buffer.body(), sent[came]);
                        assert_eq!(buffer.bytes().as_ptr() as usize % ALIGNMENT, 0);
                        assert!(buffer.padded()[256 + sent[came].len()..].iter().all(|&byte| byte == 0));
                        pool.free.lock().unwrap().push(buffer);
                        kept += 1;
                    } else if kept_as == 2 {
                        assert_eq!(frame.into_body(), sent[came]);
                    }
                    came += 1;
                }
            }
            assert_eq!(came, sent.len());
            assert!(pool.given.load(Ordering::SeqCst) >= kept);
            came_back += pool.came_back.load(Ordering::SeqCst);
        });
    }
    assert!(came_back > 100, "only {came_back} of what nobody took came back");
}

/// A large body that comes after its header is received where it stays.
#[test]
fn a_large_frame_is_not_copied() {
    let pool = Arc::new(Pool::default());
    pool.free.lock().unwrap().push(FrameBuffer::new(1 << 20, ALIGNMENT));
    let place = pool.free.lock().unwrap()[0].bytes().as_ptr();
    let (sending, receiving) = Ends::new(LinkKind::V2).direction(true);
    let mut outbound = Outbound::new(sending, ROOMY);
    let mut inbound = Inbound::new(receiving, ROOMY.frame_size).with_memory(Arc::clone(&pool) as _);
    outbound.push(&header(500_000), vec![5; 500_000]).unwrap();
    let bytes = written(&mut outbound);
    assert_eq!(inbound.push(&bytes[..300]), 300);
    assert!(inbound.next().unwrap().is_none());
    let [body, _] = inbound.room();
    assert_eq!(body.as_ptr() as usize, place as usize + 300, "where 44 bytes of it are already");
    let mut rest = &bytes[300..];
    while !rest.is_empty() {
        rest = &rest[inbound.push(rest)..];
    }
    let Some(Received::Frame(frame)) = inbound.next().unwrap() else { panic!("it has come") };
    assert_eq!(frame.into_buffer().bytes().as_ptr(), place);
}

/// Else a few bytes would keep the memory of a whole snapshot.
#[test]
fn a_body_that_is_kept_leaves_a_buffer_that_is_much_longer() {
    keeps_a_body(1 << 20, 1);
    keeps_a_body(1 << 15, 0);
}

/// Of a frame that came into a buffer of `len` bytes, which came back so many times.
fn keeps_a_body(len: usize, times: usize) {
    let pool = Arc::new(Pool::default());
    pool.free.lock().unwrap().push(FrameBuffer::new(len, ALIGNMENT));
    let (sending, receiving) = Ends::new(LinkKind::V2).direction(true);
    let mut outbound = Outbound::new(sending, ROOMY);
    let mut inbound = Inbound::new(receiving, ROOMY.frame_size).with_memory(Arc::clone(&pool) as _);
    outbound.push(&header(20_000), vec![5; 20_000]).unwrap();
    let bytes = written(&mut outbound);
    assert_eq!(inbound.push(&bytes[..300]), 300);
    assert!(inbound.next().unwrap().is_none());
    assert_eq!(inbound.push(&bytes[300..]), bytes.len() - 300);
    let Some(Received::Frame(frame)) = inbound.next().unwrap() else { panic!("it has come") };
    assert_eq!(frame.into_body(), vec![5; 20_000]);
    assert!(inbound.next().unwrap().is_none());
    assert_eq!(pool.came_back.load(Ordering::SeqCst), times);
}

#[test]
fn without_memory_of_its_own_an_embedder_gets_one_piece_all_the_same() {
    let (sending, receiving) = Ends::new(LinkKind::Sealed).direction(true);
    let (mut outbound, mut inbound) =
        (Outbound::new(sending, ROOMY), Inbound::new(receiving, ROOMY.frame_size));
    for len in [10, 300_000] {
        outbound.push(&header(len), vec![3; len]).unwrap();
        let bytes = written(&mut outbound);
        let mut rest = &bytes[..];
        let mut came = None;
        while !rest.is_empty() {
            rest = &rest[inbound.push(rest)..];
            if let Some(Received::Frame(frame)) = inbound.next().unwrap() {
                came = Some(frame.into_buffer());
            }
        }
        let buffer = came.unwrap();
        assert_eq!((buffer.header().unwrap(), buffer.body()), (&header(len), &vec![3; len][..]));
        assert_eq!(buffer.into_shared().len(), 256 + len);
    }
}

#[test]
fn the_pieces_of_a_body_are_one_on_the_wire() {
    for kind in EVERY_KIND {
        for_each_seed(20, |random| {
            let (sending, receiving) = Ends::new(kind).direction(true);
            let (mut outbound, mut inbound) =
                (Outbound::new(sending, ROOMY), Inbound::new(receiving, ROOMY.frame_size));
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
            let (mut rest, mut came) = (&bytes[..], Vec::new());
            while !rest.is_empty() {
                rest = &rest[inbound.push(rest)..];
                while let Some(Received::Frame(frame)) = inbound.next().unwrap() {
                    came.push(frame.into_body());
                }
            }
            assert_eq!(came, [Bytes::from(whole), Bytes::from(vec![1])]);
        });
    }
}

#[test]
fn large_pieces_go_out_from_where_they_are() {
    let (sending, _) = Ends::new(LinkKind::V2).direction(true);
    let mut outbound = Outbound::new(sending, ROOMY);
    let pieces = [Bytes::from(vec![1; 10]), Bytes::from(vec![2; 5000]), Bytes::from(vec![3; 6000])];
    outbound.push_fragments(&header(11_010), &pieces).unwrap();
    let mut slices = [IoSlice::new(&[]); 8];
    let count = outbound.slices(&mut slices);
    let places: Vec<_> = slices[..count].iter().map(|slice| (slice.as_ptr(), slice.len())).collect();
    assert_eq!(places[0].1, 266);
    assert_eq!(places[1..], [(pieces[1].as_ptr(), 5000), (pieces[2].as_ptr(), 6000)]);
}

/// The same through whole nodes.
#[test]
fn a_node_receives_into_the_embedders_memory() {
    watched(|| {
        let ground = Ground::new(2, "");
        let pool = Arc::new(Pool::default());
        let options = NodeOptions::new(ReplicaId(1)).memory(Arc::clone(&pool) as _);
        let start = |options: NodeOptions| Replica::start(&ground, ground.config(AUTH, QUICK), options, 1);
        let mut nodes = [start(NodeOptions::new(ReplicaId(0))), start(options)];
        poll_until(&mut nodes, "they are connected", |nodes| nodes.iter().all(|node| node.links() == 1));
        let sender = nodes[0].handle().sender(ReplicaId(1), 0).unwrap();
        let pieces = [Bytes::from(vec![1; 300_000]), Bytes::from(vec![2; 400_000])];
        sender.queue_fragments(&prepare(1, 700_000), &pieces).unwrap();
        poll_until(&mut nodes, "it has come", |nodes| nodes[1].frames().count() == 1);
        let (_, _, frame) = nodes[1].frames().next().unwrap();
        assert_eq!(frame.body, pieces.concat());
        assert_eq!(pool.given.load(Ordering::SeqCst), 1);
    });
}
