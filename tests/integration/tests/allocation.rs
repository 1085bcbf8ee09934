//! Counts allocations with a global allocator. The steady state must not allocate per frame, nothing may be
//! allocated for a body before its size is checked, and idle links must release their memory.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::assert_matches;
use std::io::IoSlice;
use std::ops::Range;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::{Command, GenericHeader, ReplicaId};
use replink_tests::allocations::{AllocationStats, CountingAllocator, HELD, PEAK, counted};
use replink_tests::descriptors::with_descriptors;
use replink_tests::frames::{EVERY_KIND, Ends, LARGE_LIMITS, LINK_KINDS, LinkKind, plain, wire};
use replink_tests::links::{AUTH, endpoint_with, receive_control, shake_hands};
use replink_tests::nodes::{
    ClusterFixture, FAST_RECONNECT, Replica, poll_until, poll_while, prepare, start_all,
};
use replink_tests::skip::skipped;
use replink_tests::watchdog::{TEST_TIME_MAX, with_watchdog};
use replink_transport::codec::{Admitted, OutboundLimits, Received};
use replink_transport::config::DriverChoice;
use replink_transport::driver::SystemDriver;
use replink_transport::memory::BLOCK_SIZE;
use replink_transport::node::{Event, Node, NodeOptions, Placement};
use replink_transport::{Inbound, Outbound, blocking};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Returns a codec that has already allocated its receive block.
fn inbound(kind: LinkKind, limit: u32) -> Inbound {
    let mut inbound = Inbound::new(Ends::new(kind).direction(true).1, limit);
    assert!(inbound.room().iter().any(|place| !place.is_empty()));
    inbound
}

#[test]
fn allocator_counts_allocations() {
    let counted = counted(|| drop(std::hint::black_box(vec![0u8; 1000])));
    assert_eq!(counted, AllocationStats { allocations: 1, largest: 1000 });
}

#[test]
fn small_frames_lent_in_place_allocate_nothing() {
    for kind in LINK_KINDS {
        let mut inbound = inbound(kind, 1 << 20);
        let bytes: Vec<u8> = (0..40).flat_map(|len| wire(&plain(len * 50, 1))).collect();
        for chunk_size in [100, 1000, 4096, bytes.len()] {
            let counted = counted(|| {
                for _ in 0..50 {
                    for chunk in bytes.chunks(chunk_size) {
                        assert_eq!(inbound.push(chunk), chunk.len());
                        while let Some(received) = inbound.next().unwrap() {
                            assert_matches!(received, Received::Frame(admitted) if admitted.body().len() < 2000);
                        }
                    }
                }
            });
            assert_eq!(counted, AllocationStats::default(), "chunks of {chunk_size}");
        }
    }
}

#[test]
fn control_frames_allocate_nothing() {
    let (mut sending, receiving) = Ends::new(LinkKind::V2).direction(true);
    let mut inbound = Inbound::new(receiving, 1 << 20);
    assert!(!inbound.room()[1].is_empty(), "the receive block is allocated");
    let counted = counted(|| {
        for _ in 0..2000 {
            let (_, ping) = sending.control_mut().ping().unwrap();
            inbound.push(ping.header().bytes());
            assert_matches!(inbound.next(), Ok(Some(Received::Control(_))));
        }
    });
    assert_eq!(counted, AllocationStats::default());
}

#[test]
fn a_link_that_is_kept_alive_waits_for_heartbeats_without_a_large_buffer() {
    with_watchdog(|| {
        let [zero, one] = [0, 1].map(|replica| endpoint_with(replica, AUTH, "heartbeat_timeout = \"1h\""));
        let (dialed, accepted) = shake_hands(&zero, &one);
        let (mut pinging, mut pongs) = blocking::open(dialed.unwrap(), zero.outbound_limits()).unwrap();
        let (_sender, mut receiver) = blocking::keep_alive(accepted.unwrap(), &one).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| {
                for _ in 0..5 {
                    pinging.ping().unwrap();
                    receive_control(&mut pongs);
                }
                pinging.send(&prepare(0, 0), Bytes::new()).unwrap();
            });
            let counted = counted(|| assert!(receiver.receive().is_ok()));
            assert!(counted.largest <= 4096, "{counted:?}");
        });
    });
}

/// A retained small body is copied, so it does not pin the receive block.
#[test]
fn a_small_body_taken_out_is_one_allocation_of_its_size() {
    for kind in EVERY_KIND {
        let (sending, receiving) = Ends::new(kind).direction(true);
        let (mut inbound, mut outbound) =
            (Inbound::new(receiving, 1 << 20), Outbound::new(sending, LARGE_LIMITS));
        let lens = [64, 15_000, 0];
        for len in lens {
            let (header, body) = plain(len, 1);
            outbound.push(&header, body).unwrap();
        }
        let batch = outbound.lend().unwrap();
        let bytes: Vec<u8> = batch.iter().flatten().copied().collect();
        assert_eq!((inbound.push(&bytes), outbound.is_empty()), (bytes.len(), false));
        let mut kept = Vec::with_capacity(300);
        for len in lens {
            assert!(inbound.find().unwrap().is_some());
            let counted = counted(|| {
                let Some(Received::Frame(admitted)) = inbound.next().unwrap() else { panic!("no frame") };
                kept.push(admitted.into_body());
            });
            assert_eq!(
                counted,
                AllocationStats { allocations: usize::from(len > 0), largest: len },
                "{kind:?}"
            );
        }
        // No body refers to the receive block, so the codec can release it.
        assert!(inbound.find().unwrap().is_none() && inbound.give_up_block().is_some());
    }
}

/// A body does not reuse the buffer of a much larger earlier body.
#[test]
fn a_body_that_is_kept_holds_no_more_than_twice_its_size() {
    let mut inbound = inbound(LinkKind::V2, 2 << 20);
    let mut kept = |len: usize, take: bool| {
        let mut largest = 0;
        for chunk in wire(&plain(len, 1)).chunks(9000) {
            largest = largest.max(counted(|| assert_eq!(inbound.push(chunk), chunk.len())).largest);
            let found = counted(|| {
                if let Some(Received::Frame(admitted)) = inbound.next().unwrap() {
                    assert!(!take || admitted.into_body().len() == len);
                }
            });
            largest = largest.max(found.largest);
        }
        largest
    };
    assert_eq!(kept(1 << 20, false), 1 << 20);
    assert_eq!(kept(16 * 1024, true), 16 * 1024, "the large body's buffer must not be reused");
}

/// An idle link releases its buffers, whatever traffic it carried before.
#[test]
fn a_quiet_link_holds_no_memory() {
    for kind in EVERY_KIND {
        let (sending, receiving) = Ends::new(kind).direction(true);
        let (mut inbound, mut outbound) =
            (Inbound::new(receiving, 2 << 20), Outbound::new(sending, LARGE_LIMITS));
        let before = HELD.get();
        let lens = [100, 60_000, 1 << 20, 700];
        for (len, times) in lens.into_iter().map(|len| (len, 1)).chain([(0, 5000), (20_000, 60)]) {
            let (header, body) = plain(len, 1);
            (0..times).for_each(|_| outbound.push(&header, body.clone()).unwrap());
            while let Some(batch) = outbound.lend() {
                for chunk in batch.iter().flat_map(|piece| piece.chunks(9000)) {
                    assert_eq!(inbound.push(chunk), chunk.len());
                    while inbound.next().unwrap().is_some() {}
                }
                let len = batch.len();
                outbound.take_back(batch, len);
            }
        }
        inbound.relax();
        outbound.relax();
        let all = HELD.get() - before;
        // Only the capacity of a few internal queues remains.
        assert!(all < 4096, "{kind:?}: {all} bytes");
    }
}

/// The same for links inside a node. The node and its driver keep only memory that other links can reuse.
#[test]
fn a_node_whose_links_are_quiet_holds_little_memory() {
    const LARGE: usize = 1 << 20;
    let fixture = ClusterFixture::new(2, "");
    let mut replicas =
        start_all(&fixture, AUTH, &format!("{FAST_RECONNECT}heartbeat_interval = \"20ms\"\n"), 1);
    poll_until(&mut replicas, "the link is up", |all| all.iter().all(|one| one.ups().count() == 1));
    let before = HELD.get();
    for (from, replica) in replicas.iter().enumerate() {
        let (header, body) = (prepare(1, LARGE), vec![1; LARGE]);
        replica.handle().send(ReplicaId(u8::from(from == 0)), &header, body).unwrap();
    }
    let mut arrived = 0;
    let deadline = Instant::now() + TEST_TIME_MAX;
    while arrived < 2 || HELD.get() - before > 1 << 20 {
        assert!(Instant::now() < deadline, "{arrived} arrived, {} bytes are held", HELD.get() - before);
        for shard in replicas.iter_mut().flat_map(|replica| &mut replica.shards) {
            let mut events = shard.poll(Some(Duration::from_millis(1))).unwrap();
            while let Some(event) = events.next() {
                arrived += usize::from(matches!(event, Event::Frame { .. }));
            }
        }
    }
}

/// The heartbeats of all links arrive together. They must not take a block each, even briefly, and the blocks
/// of earlier traffic must be freed.
#[test]
fn many_idle_links_hold_little_memory() {
    const LIMIT: usize = 3 << 20;
    // On a busy machine, a poll outlasts its slice, and the shard reads ahead into a block for each link. The
    // poll driver of each node keeps eight of those.
    const SPARE_BLOCKS: usize = 2 * 8;

    with_descriptors(250, || {
        expect_idle_links_to_hold_less_than(LIMIT + SPARE_BLOCKS * BLOCK_SIZE, "poll");
        if SystemDriver::choose(DriverChoice::IoUring, Duration::ZERO, 1).is_err() {
            return skipped("io_uring is unavailable");
        }
        expect_idle_links_to_hold_less_than(LIMIT, "io_uring");
    });
}

const MANY_LINKS: u16 = 100;

/// Connects two nodes with [`MANY_LINKS`], on one shard each.
fn pair_with_many_links(driver: &str, heartbeat_interval: &str) -> [Replica; 2] {
    let fixture = ClusterFixture::new(2, "");
    let heartbeats = format!("heartbeat_interval = \"{heartbeat_interval}\"\nheartbeat_timeout = \"2h\"");
    let link = format!("{FAST_RECONNECT}{heartbeats}\nlanes = {MANY_LINKS}\ndriver = \"{driver}\"\n");
    let mut replicas = [0, 1].map(|id| {
        let options = NodeOptions::new(ReplicaId(id)).busy_max(Duration::ZERO);
        let node = Node::with_listener(fixture.config(AUTH, &link), options, fixture.listener(id)).unwrap();
        Replica::of(ReplicaId(id), node.into_shards(1).unwrap())
    });
    let links = usize::from(MANY_LINKS);
    poll_until(&mut replicas, "the links are up", |all| all.iter().all(|one| one.ups().count() == links));
    replicas
}

/// Sends a few frames on each of many links. Then waits for a round of several heartbeats throughout which
/// both nodes together hold less than `limit` bytes.
///
/// On a busy machine, the nodes may hold more during the first rounds.
fn expect_idle_links_to_hold_less_than(limit: usize, driver: &str) {
    const ROUNDS: usize = 20;

    let before = HELD.get();
    let mut replicas = pair_with_many_links(driver, "50ms");
    let links = usize::from(MANY_LINKS);
    for round in 1..=3 {
        for lane in 0..MANY_LINKS {
            replicas[0].handle().queue((ReplicaId(1), lane), &prepare(0, 0), "").unwrap();
        }
        poll_until(&mut replicas, "the frames have arrived", |all| all[1].frames().count() == round * links);
    }
    for replica in &mut replicas {
        replica.seen = Vec::new();
    }
    let mut await_heartbeats = || {
        let received = |replicas: &[Replica]| -> Vec<u64> {
            let links = replicas.iter().flat_map(|replica| replica.handle().stats().links);
            links.map(|link| link.received.reads).collect()
        };
        let before = received(&replicas);
        poll_until(&mut replicas, "each link has carried heartbeats", |all| {
            received(all).iter().zip(&before).all(|(now, before)| now - before >= 8)
        });
    };
    let mut peaks = Vec::with_capacity(ROUNDS);
    for _ in 0..ROUNDS {
        PEAK.set(HELD.get());
        await_heartbeats();
        let peak = PEAK.get() - before;
        if peak < limit.cast_signed() {
            return;
        }
        peaks.push(peak);
    }
    panic!("with {driver}, no round stays below {limit} bytes: {peaks:?}");
}

/// A leader hears from all of its followers at once. One receive block must serve them all.
#[test]
fn steady_traffic_on_many_links_shares_its_receive_blocks() {
    let has_io_uring = SystemDriver::choose(DriverChoice::IoUring, Duration::ZERO, 1).is_ok();
    with_descriptors(250, || {
        for driver in ["poll", "io_uring"] {
            if driver == "io_uring" && !has_io_uring {
                return skipped("io_uring is unavailable");
            }
            for has_outer_loop in [false, true] {
                expect_round_without_large_allocation(driver, has_outer_loop);
            }
        }
    });
}

/// In a round, one of two nodes sends a frame on each of their links.
///
/// Links that do not share their blocks allocate in every round. Those that do may still allocate in some:
///
/// - A shard whose poll outlasts its slice reads ahead, into a block for each link. On a busy machine, that
///   happens in most rounds.
/// - A ping can make a link look idle, which frees a block.
/// - With this many links, the `io_uring` driver replaces one block in every second round.
fn expect_round_without_large_allocation(driver: &str, has_outer_loop: bool) {
    const SLICE: Duration = Duration::from_millis(20);
    const ROUNDS: usize = 200;

    let mut replicas = pair_with_many_links(driver, "1h");
    if has_outer_loop {
        let _ = replicas[1].shards[0].as_fd(); // From now on, the driver serves an outer loop.
    }
    let (sender, deadline) = (replicas[0].handle(), Instant::now() + TEST_TIME_MAX);
    let mut round = || {
        for lane in 0..MANY_LINKS {
            sender.send((ReplicaId(1), lane), &prepare(0, 0), "").unwrap();
        }
        let mut arrived = 0;
        while arrived < MANY_LINKS {
            assert!(Instant::now() < deadline, "{arrived} frames have arrived");
            for shard in replicas.iter_mut().flat_map(|replica| &mut replica.shards) {
                let mut events = shard.poll(Some(Duration::ZERO)).unwrap();
                while let Some(event) = events.next() {
                    arrived += u16::from(matches!(event, Event::Frame { .. }));
                }
            }
        }
    };
    (0..100).for_each(|_| round()); // The ring of provided blocks grows by one after each shortage.
    let mut slow_rounds = 0;
    for _ in 0..ROUNDS {
        let began = Instant::now();
        if counted(&mut round).largest < 64 * 1024 {
            return;
        }
        slow_rounds += usize::from(began.elapsed() >= SLICE);
    }
    assert!(slow_rounds > ROUNDS / 2, "every round allocates with {driver}; outer loop: {has_outer_loop}");
    skipped("this machine is too slow to receive on all links within one slice");
}

/// Sending a pong needs a buffer too. No later frame may follow, so the buffer must still be released.
#[test]
fn answering_pings_retains_no_memory() {
    let fixture = ClusterFixture::new(2, "");
    let silent = format!("{FAST_RECONNECT}heartbeat_interval = \"1h\"\nheartbeat_timeout = \"2h\"\n");
    let options = NodeOptions::new(ReplicaId(1));
    let mut replicas = [Replica::start(&fixture, fixture.config(AUTH, &silent), options, 1)];
    let endpoint = fixture.endpoint(0, 9);
    let (mut sender, _receiver) = poll_while(&mut replicas, || fixture.dial(&endpoint, 1, 1).unwrap());
    poll_until(&mut replicas, "the link is up", |all| all[0].ups().count() == 1);
    let (before, mut held) = (HELD.get(), Vec::new());
    for _ in 0..3 {
        let begun = Instant::now();
        poll_while(&mut replicas, || sender.ping().unwrap());
        // Space the pings out, so that the link is idle between them.
        poll_until(&mut replicas, "50 ms have passed", |_| begun.elapsed() > Duration::from_millis(50));
        held.push(HELD.get() - before);
    }
    // The driver may keep one block for the next read.
    let at_most = (BLOCK_SIZE + 4096).cast_signed();
    assert!(held[2] < at_most, "held after each ping: {held:?} bytes");
}

/// Shard 0 is not polled, as if its embedder were busy, while a peer floods shard 1 with pongs that must be
/// reported to shard 0.
#[test]
fn messages_for_a_busy_shard_do_not_accumulate() {
    with_watchdog(|| {
        const PONGS: u64 = 50_000;
        let fixture = ClusterFixture::new(2, "");
        let options = NodeOptions::new(ReplicaId(1)).placement(Placement::Function(Arc::new(|_| 1)));
        let mut replicas = [Replica::start(&fixture, fixture.config(AUTH, FAST_RECONNECT), options, 2)];
        let endpoint = fixture.endpoint(0, 9);
        let (mut sender, _receiver) = poll_while(&mut replicas, || fixture.dial(&endpoint, 1, 1).unwrap());
        poll_until(&mut replicas, "the link is up", |all| all[0].ups().count() == 1);
        let handle = replicas[0].handle();
        let (before, deadline) = (HELD.get(), Instant::now() + TEST_TIME_MAX);
        thread::scope(|scope| {
            scope.spawn(move || (1..=PONGS).for_each(|echo| sender.pong(echo).unwrap()));
            while handle.stats().links[0].received.bytes < PONGS * 256 {
                assert!(Instant::now() < deadline, "timed out waiting for the pongs");
                replicas[0].poll_shard(1, Duration::from_millis(1));
            }
        });
        assert!(HELD.get() - before < 1 << 20, "{} bytes are held", HELD.get() - before);
    });
}

/// The receive block of a closed link is reused by the next link.
#[test]
fn new_links_reuse_the_memory_of_closed_links() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let (config, options) = (fixture.config(AUTH, FAST_RECONNECT), NodeOptions::new(ReplicaId(1)));
        let mut replicas = vec![Replica::start(&fixture, config, options, 1)];
        let mut connect_and_close = |times: Range<usize>| {
            for before in times {
                thread::scope(|scope| {
                    let dialing = scope.spawn(|| fixture.dial(&fixture.endpoint(0, 9), 1, 1));
                    poll_until(&mut replicas, "the link is up", |all| all[0].ups().count() > before);
                    drop(dialing.join().unwrap().unwrap());
                    poll_until(&mut replicas, "the link is down", |all| all[0].downs().count() > before);
                });
            }
        };
        connect_and_close(0..4);
        let counted = counted(|| connect_and_close(4..20));
        assert!(counted.largest < BLOCK_SIZE, "{counted:?}");
    });
}

#[test]
fn a_larger_body_is_one_allocation_of_its_size() {
    for body_len in [16 * 1024, 100_000, 300_000, 1 << 20] {
        let mut inbound = inbound(LinkKind::V2, 2 << 20);
        let bytes = wire(&plain(body_len, 1));
        let counted = counted(|| {
            for chunk in bytes.chunks(9000) {
                assert_eq!(inbound.push(chunk), chunk.len());
                if let Some(Received::Frame(admitted)) = inbound.next().unwrap() {
                    assert_eq!(admitted.into_body().len(), body_len);
                }
            }
        });
        assert_eq!(counted, AllocationStats { allocations: 1, largest: body_len });
    }
}

/// Returns a function that sends a body of the given length over a link of this `kind`, and passes the
/// received frame to the given function.
fn carrier(kind: LinkKind) -> impl FnMut(usize, &mut dyn FnMut(Admitted<'_>)) {
    let (sending, receiving) = Ends::new(kind).direction(true);
    let cluster = receiving.cluster();
    let mut inbound = Inbound::new(receiving, 2 << 20);
    let mut outbound = Outbound::new(sending, OutboundLimits { frame_size: 2 << 20, ..LARGE_LIMITS });
    let bodies = Bytes::from((0..251).collect::<Vec<u8>>().repeat(5000));
    move |len, take| {
        outbound.push(&GenericHeader::new(cluster, Command::PREPARE, len), bodies.slice(..len)).unwrap();
        while let Some(batch) = outbound.lend() {
            let mut written = 0;
            for chunk in batch.iter().flat_map(|slice| slice.chunks(9000)) {
                assert_eq!(inbound.push(chunk), chunk.len());
                written += chunk.len();
                if let Some(Received::Frame(admitted)) = inbound.next().unwrap() {
                    assert!(admitted.body() == &bodies[..len]);
                    take(admitted);
                }
            }
            outbound.take_back(batch, written);
        }
    }
}

#[test]
fn buffer_of_an_unclaimed_large_body_is_reused() {
    let lens: [&[usize]; 5] = [&[16 * 1024], &[300_000], &[1 << 20], &[700_000, 200_000], &[20_000, 1 << 20]];
    for kind in EVERY_KIND {
        for lens in lens {
            let mut carry = carrier(kind);
            let mut round = || lens.iter().for_each(|&len| carry(len, &mut |_| ()));
            (0..2).for_each(|_| round());
            let counted = counted(|| (0..3).for_each(|_| round()));
            assert_eq!(counted, AllocationStats::default(), "{kind:?}, {lens:?}");
        }
    }
}

#[test]
fn a_kept_body_does_not_retain_the_buffer_of_a_much_larger_one() {
    for kind in EVERY_KIND {
        let mut carry = carrier(kind);
        let mut capacities = Vec::new();
        for (borrowed, kept) in [(1 << 20, 100_000), (150_000, 100_000), (200_001, 100_000)] {
            carry(borrowed, &mut |_| ());
            carry(kept, &mut |frame| capacities.push(Vec::from(frame.into_body()).capacity()));
        }
        assert!(capacities.len() == 3 && capacities.iter().all(|&bytes| bytes <= 200_000), "{capacities:?}");
    }
}

#[test]
fn large_body_received_in_one_read_is_lent_in_place() {
    let mut inbound = inbound(LinkKind::V2, 1 << 20);
    let bytes = wire(&plain(100_000, 1));
    let counted = counted(|| {
        for _ in 0..10 {
            assert_eq!(inbound.push(&bytes), bytes.len());
            let Some(Received::Frame(admitted)) = inbound.next().unwrap() else { panic!("no frame") };
            assert_eq!(admitted.body().len(), 100_000);
        }
    });
    assert_eq!(counted, AllocationStats::default());
}

#[test]
fn nothing_is_allocated_for_a_frame_before_its_header_was_checked() {
    // F-1, F-3
    let limit = 1 << 20;
    let (mut too_large, mut other_cluster, mut reserved, mut handshake) =
        (plain(0, 0).0, plain(900_000, 0).0, plain(900_000, 0).0, plain(900_000, 0).0);
    too_large.size = u32::MAX.into();
    other_cluster.cluster.0[0] ^= 1;
    reserved.reserved_frame[65] = 1;
    handshake.command = replink_frame::Command::REPLICA_HELLO;
    for header in [too_large, other_cluster, reserved, handshake] {
        let mut inbound = inbound(LinkKind::V2, limit);
        let counted = counted(|| {
            inbound.push(header.bytes());
            assert!(inbound.next().is_err());
        });
        assert_eq!(counted, AllocationStats::default());
    }
}

#[test]
fn small_frames_are_sent_without_allocating() {
    let (sending, _) = Ends::new(LinkKind::V2).direction(true);
    let mut outbound = Outbound::new(sending, LARGE_LIMITS);
    let (header, body) = plain(700, 1);
    let mut round = |frames: usize, step: usize| {
        for _ in 0..frames {
            outbound.push(&header, body.clone()).unwrap();
        }
        outbound.ping().unwrap();
        while !outbound.is_empty() {
            let mut slices = [IoSlice::new(&[]); 64];
            let count = outbound.slices(&mut slices);
            let ready: usize = slices[..count].iter().map(|slice| slice.len()).sum();
            outbound.advance(ready.min(step));
        }
    };
    for _ in 0..3 {
        round(20, 1000); // warm up, so that the queue reaches its final capacity
    }
    let counted = counted(|| (0..500).for_each(|_| round(20, 1000)));
    assert_eq!(counted, AllocationStats::default());
}

#[test]
fn large_bodies_are_sent_without_copying() {
    let (sending, _) = Ends::new(LinkKind::V2).direction(true);
    let mut outbound = Outbound::new(sending, LARGE_LIMITS);
    let (header, body) = plain(1 << 20, 1);
    let mut round = || {
        outbound.push(&header, Bytes::clone(&body)).unwrap();
        let mut written = 0;
        while !outbound.is_empty() {
            let mut slices = [IoSlice::new(&[]); 64];
            let count = outbound.slices(&mut slices);
            let large = slices[..count].last().unwrap();
            assert!(body.as_ptr_range().contains(&large.as_ptr()), "after {written} bytes");
            let ready: usize = slices[..count].iter().map(|slice| slice.len()).sum();
            outbound.advance(ready);
            written += ready;
        }
    };
    (0..3).for_each(|_| round());
    let counted = counted(|| (0..1000).for_each(|_| round()));
    assert_eq!(counted, AllocationStats::default());
}

#[test]
#[ignore = "slow: .ci/run full runs it"]
fn nodes_that_send_and_receive_allocate_nothing_per_frame() {
    /// The allocations of one ping: for its timer, for its buffer, and for the frames that queue up behind
    /// it.
    const PER_PING_MAX: usize = 16;

    for (shards, body_len) in [(1, 0), (1, 700), (2, 700), (1, 60_000), (1, 255 * 1024), (1, 1_000_000)] {
        let fixture = ClusterFixture::new(2, "");
        // Make heartbeats rare. Each end still pings once a second while a frame is partly received (C-2).
        let heartbeats = "heartbeat_interval = \"1h\"\nheartbeat_timeout = \"2h\"";
        let link = format!("{FAST_RECONNECT}{heartbeats}\n");
        let mut replicas = start_all(&fixture, AUTH, &link, shards);
        poll_until(&mut replicas, "the link is up", |all| all.iter().all(|one| one.ups().count() == 1));
        let handles: Vec<_> = replicas.iter().map(replink_tests::nodes::Replica::handle).collect();
        let (header, body) = (prepare(1, body_len), Bytes::from(vec![1; body_len]));
        let rounds = if body_len > 1000 { 20 } else { 200_usize };
        // Frames go both ways, `burst` at a time, until all have arrived.
        let mut round = |burst: usize| {
            for (from, handle) in handles.iter().enumerate() {
                let to = ReplicaId(u8::from(from == 0));
                for _ in 0..burst {
                    handle.send(to, &header, body.clone()).unwrap();
                }
            }
            let mut arrived = 0;
            while arrived < 2 * burst {
                for shard in replicas.iter_mut().flat_map(|replica| &mut replica.shards) {
                    let mut events = shard.poll(Some(Duration::ZERO)).unwrap();
                    while let Some(event) = events.next() {
                        if let Event::Frame { frame, .. } = event {
                            assert_eq!(frame.body().len(), body_len);
                            arrived += 1;
                        }
                    }
                }
            }
        };
        (0..60).for_each(|_| round(50)); // warm up the queues, buffers and rings
        let before: Vec<_> = handles.iter().map(|handle| handle.stats().links[0]).collect();
        let start = Instant::now();
        let counted = counted(|| (0..rounds).for_each(|_| round(50)));
        // Each node pings at most every 900 ms, because it may send a ping slightly before it is due. Two
        // more cover the rounding, and a ping that was already in flight when the count began.
        let pings_max = handles.len() * (usize::try_from(start.elapsed().as_millis() / 900).unwrap() + 2);
        // While the socket is slow, queued headers accumulate and occasionally need another chunk. The bodies
        // need no allocation.
        let chunks_max = if body_len <= 60_000 { 0 } else { rounds / 2 };
        assert!(
            counted.largest <= 64 * 1024 && counted.allocations <= pings_max * PER_PING_MAX + chunks_max,
            "{counted:?}: {shards} shards, bodies of {body_len} bytes"
        );
        for (before, handle) in before.iter().zip(&handles) {
            let after = handle.stats().links[0];
            let (sent, writes) = (
                after.sent.written_frames - before.sent.written_frames,
                after.sent.writes - before.sent.writes,
            );
            let reads = after.received.reads - before.received.reads;
            // Each ping adds a frame in both directions, because the peer answers it.
            let expected = 50 * rounds as u64..=(50 * rounds + pings_max) as u64;
            let received = after.received.frames - before.received.frames;
            assert!(
                expected.contains(&sent) && expected.contains(&received),
                "{sent} sent, {received} received"
            );
            if body_len <= 1000 {
                // A sender writes immediately if no other thread is writing, and one read can return many
                // frames.
                assert!(writes <= sent && reads <= sent, "{writes} writes and {reads} reads");
            }
            if std::env::var_os("REPLINK_TEST_FIGURES").is_some() {
                print(&format!("{shards} shards: {sent} frames each way, {writes} writes, {reads} reads"));
            }
        }
    }
}

#[expect(clippy::print_stdout, reason = "prints figures when `REPLINK_TEST_FIGURES` is set")]
fn print(text: &str) {
    println!("{text}");
}
