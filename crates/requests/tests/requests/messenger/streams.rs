//! Long sequences of messages: their order, their batches, and the buffers that they pass through.

use super::*;
use replink_transport::internals::{attach_layer, frame_parts};

/// Sizes on both sides of each limit for packs and pooled buffers.
const SIZES: [usize; 10] = [0, 64, 4096, 9000, 16_383, 16_384, 70_000, 40_000, 1 << 20, 1_200_000];

fn message(number: u8) -> Bytes {
    vec![number; SIZES[usize::from(number) % SIZES.len()]].into()
}

#[test]
fn a_payload_that_is_kept_stays_intact_while_other_buffers_are_reused() {
    with_descriptors(DESCRIPTORS, || {
        let fixture = ClusterFixture::new(2, "");
        let ([a], b) = pair(&fixture);
        let mut kept = Vec::new();
        for first in (0..100).step_by(20) {
            a.run(move |local| {
                (first..first + 20)
                    .try_for_each(|number| local.messenger.send(B, Class::Ordered, message(number)))
            })
            .unwrap();
            for number in first..first + 20 {
                let (_, payload) = b.next_message();
                assert!(payload == message(number), "message {number} differs");
                if number % 3 == 0 {
                    kept.push((number, payload));
                }
            }
        }
        assert!(kept.iter().all(|(number, payload)| *payload == message(*number)));
    });
}

#[test]
fn an_urgent_message_passes_the_rest_of_a_pack() {
    with_descriptors(DESCRIPTORS, || {
        let fixture = ClusterFixture::new(2, "");
        let ([a], b) = pair(&fixture);
        b.set_stalled(true);
        a.run(|local| {
            (0..10).try_for_each(|number| local.messenger.send(B, Class::Ordered, vec![number].into()))
        })
        .unwrap();
        wait_until("the pack arrives", || {
            b.run(|local| local.messenger.recv().is_some() && local.messenger.recv().is_some())
        });

        // A frame of the application follows the urgent message on the link, and shows that it has arrived.
        a.send(B, Class::Urgent, "vote").unwrap();
        a.run(|local| local.messenger.flush());
        a.handle.send(B, &GenericHeader::new(a.handle.cluster(), Command::PREPARE, 0), "").unwrap();
        wait_until("the frame arrives", || b.run(|local| !local.own_frames.is_empty()));
        b.set_stalled(false);
        assert_eq!(b.next_message().1, "vote");
        for number in 2..10 {
            assert_eq!(b.next_message().1, vec![number]);
        }
    });
}

#[test]
fn a_link_frees_its_pool_when_only_small_messages_remain() {
    with_descriptors(DESCRIPTORS, || {
        let fixture = ClusterFixture::new(2, "");
        let [b] = start(&fixture, B, "");
        let config = fixture.config(
            AUTH,
            &format!("{FAST_RECONNECT}heartbeat_interval = \"50ms\"\nheartbeat_timeout = \"60s\"\n"),
        );
        let node = Node::with_listener(config, NodeOptions::new(A), fixture.listener(A.0)).unwrap();
        let mut shard = drivers::shards(node, 1).remove(0);
        let host = attach_layer(&shard.handle(), COMMAND, LONG);
        let mut pool = None;
        let mut free_bytes_after = |len| {
            let header = GenericHeader::new(b.handle.cluster(), Command::PREPARE, len);
            let _ = b.handle.send(A, &header, vec![7; len]); // The link may not be up yet.
            let mut events = shard.poll(Some(Duration::from_millis(1))).unwrap();
            while let Some(event) = events.next() {
                if let Event::Frame { link, frame, .. } = event {
                    pool.get_or_insert_with(|| host.link(link).unwrap().pool());
                    drop(frame_parts(frame));
                }
            }
            pool.as_ref().map_or(0, replink_transport::internals::BufferPool::free_bytes)
        };
        wait_until("the pool has a buffer", || free_bytes_after(100_000) > 0);
        wait_until("the pool is empty", || free_bytes_after(1000) == 0);
    });
}
