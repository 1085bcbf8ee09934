//! Tests of which shard owns each link, and on which lane each shard sends.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_tests::drivers;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, connected, poll_until, prepare};
use replink_tests::watchdog::with_watchdog;
use replink_transport::SendCause;
use replink_transport::node::{Event, Node, NodeOptions, Placement, Shard};

/// Starts three replicas with `placement`, and returns the peer and shard of each link of replica 2.
fn placed(placement: &Placement, shards: usize) -> Vec<(u8, usize)> {
    let fixture = ClusterFixture::new(3, "");
    let start = |id| {
        let options = NodeOptions::new(ReplicaId(id)).placement(placement.clone());
        Replica::start(&fixture, fixture.config(AUTH, FAST_RECONNECT), options, shards)
    };
    let mut replicas: Vec<_> = (0..3).map(start).collect();
    poll_until(&mut replicas, "all are connected", |all| all.iter().all(|one| one.links() == 2));
    let links = replicas[2].handle().stats().links;
    links.iter().map(|link| (link.peer.replica.0, link.shard)).collect()
}

#[test]
fn links_are_assigned_to_shards_by_the_placement() {
    with_watchdog(|| {
        let mut shards: Vec<_> = placed(&Placement::Balanced, 2).iter().map(|link| link.1).collect();
        shards.sort_unstable();
        assert_eq!(shards, [0, 1], "expected one link per shard");
        assert_eq!(placed(&Placement::ByPeer, 2), [(0, 0), (1, 1)]);
        assert_eq!(placed(&Placement::ByPeer, 1), [(0, 0), (1, 0)]);
        let function = Placement::Function(Arc::new(|peer| usize::from(peer.replica.0) + 6));
        assert_eq!(placed(&function, 4), [(0, 2), (1, 3)], "modulo the number of shards");
    });
}

/// Otherwise reconnects would pile the links up on a few shards.
#[test]
fn reconnected_link_goes_to_the_idle_shard() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(3, "");
        let start = |id| {
            Replica::start(&fixture, fixture.config(AUTH, FAST_RECONNECT), NodeOptions::new(ReplicaId(id)), 2)
        };
        let mut replicas: Vec<_> = (0..3).map(start).collect();
        poll_until(&mut replicas, "all are connected", |all| all.iter().all(|one| one.links() == 2));
        let links = |replicas: &[Replica]| replicas[2].handle().stats().links;
        let second = links(&replicas).iter().find(|link| link.shard == 1).unwrap().peer.replica;
        replicas.remove(usize::from(second.0));
        poll_until(&mut replicas, "the link is down", |all| all[1].links() == 1);
        replicas.insert(second.0.into(), start(second.0));
        poll_until(&mut replicas, "all are connected again", |all| all.iter().all(|one| one.links() == 2));
        let shards: Vec<_> =
            links(&replicas).iter().map(|link| (link.peer.replica == second, link.shard)).collect();
        assert!(shards.contains(&(true, 1)) && shards.contains(&(false, 0)), "{shards:?}");
    });
}

#[test]
fn each_shard_has_a_lane_of_its_own() {
    with_watchdog(|| {
        let (_fixture, mut replicas) = connected(2, "lanes = 3\n");
        for replica in &replicas {
            let links = replica.handle().stats().links;
            assert_eq!(links.len(), 6);
            for link in links {
                assert_eq!(link.shard, usize::from(link.peer.lane) % 2);
            }
        }
        // A shard and its handle both send on that shard's lane by default.
        for shard in 0..2u16 {
            let from = &replicas[0].shards[usize::from(shard)];
            assert_eq!(from.lane(), shard);
            from.send(ReplicaId(1), &prepare(shard.into(), 0), Bytes::new()).unwrap();
            from.handle().send(ReplicaId(1), &prepare(shard.into(), 0), Bytes::new()).unwrap();
        }
        replicas[0].handle().send((ReplicaId(1), 2), &prepare(2, 0), Bytes::new()).unwrap();
        let error = replicas[0].handle().send((ReplicaId(1), 3), &prepare(3, 0), Bytes::new()).unwrap_err();
        assert_eq!(error.cause(), SendCause::NoSuchLink);
        poll_until(&mut replicas, "all frames have arrived", |all| all[1].frames().count() == 5);
        for (_, lane, frame) in replicas[1].frames() {
            assert_eq!(u32::from(lane), frame.header.view.get());
        }
    });
}

#[test]
fn unread_lane_does_not_block_other_lanes() {
    with_watchdog(|| {
        let (_fixture, mut replicas) = connected(2, "lanes = 2\nsend_queue_frames = 4\n");
        let body = Bytes::from(vec![7; 256 * 1024]);
        let before = replicas[1].frames().count();
        // Shard 1 of replica 1 owns lane 1 and is not polled, so that lane fills up.
        let handle = replicas[0].handle();
        let mut stuck = 0;
        let error = loop {
            match handle.send((ReplicaId(1), 1), &prepare(stuck, body.len()), body.clone()) {
                Ok(_) => stuck += 1,
                Err(error) => break error,
            }
            replicas[0].poll(Duration::ZERO);
        };
        assert_matches!(error.cause(), SendCause::Backpressure { frames: 4, .. }, "{error:?}");
        let mut sent = 0;
        while replicas[1].frames().count() < before + 50 {
            if handle.send((ReplicaId(1), 0), &prepare(sent, body.len()), body.clone()).is_ok() {
                sent += 1;
            }
            replicas[0].poll(Duration::ZERO);
            replicas[1].poll_shard(0, Duration::from_millis(1));
        }
        assert!(replicas[1].frames().all(|(_, lane, _)| lane == 0));
        // Once shard 1 is polled, it receives all its frames in order.
        poll_until(&mut replicas, "the slow lane catches up", |all| {
            all[1].frames().filter(|(_, lane, _)| *lane == 1).count() == stuck as usize
        });
        let slow = replicas[1].frames().filter(|(_, lane, _)| *lane == 1);
        assert!(slow.map(|(_, _, frame)| frame.header.view.get()).eq(0..stuck));
    });
}

/// Two successive links to one peer are on different shards. Requests in flight on the first are answered on
/// the second, so an embedder with one table for both needs their end events in order.
#[test]
fn end_events_of_successive_links_are_ordered_across_shards() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let next = AtomicUsize::new(1);
        let placement = Placement::Function(Arc::new(move |_| next.swap(0, Ordering::Relaxed)));
        let options = NodeOptions::new(ReplicaId(1)).placement(placement);
        let node =
            Node::with_listener(fixture.config(AUTH, FAST_RECONNECT), options, fixture.listener(1)).unwrap();
        let [mut zero, mut one] = <[_; 2]>::try_from(drivers::shards(node, 2)).unwrap();
        let (handle, endpoint) = (zero.handle(), fixture.endpoint(0, 5));
        let poll_once = |shard: &mut Shard| -> [usize; 2] {
            let mut events = shard.poll(Some(Duration::from_millis(1))).unwrap();
            let (mut ups, mut ends) = (0, 0);
            while let Some(event) = events.next() {
                ups += usize::from(matches!(event, Event::Up(_)));
                ends += usize::from(matches!(event, Event::Down(_) | Event::Renewed { .. }));
            }
            [ups, ends]
        };
        let dial = |zero: &mut Shard| {
            thread::scope(|scope| {
                let dialing = scope.spawn(|| fixture.dial(&endpoint, 1, 1).unwrap());
                while !dialing.is_finished() {
                    assert_eq!(poll_once(zero)[1], 0);
                }
                dialing.join().unwrap()
            })
        };
        let first = dial(&mut zero);
        while poll_once(&mut one) != [1, 0] {
            poll_once(&mut zero);
        }
        let second = dial(&mut zero);
        while handle.stats().links.iter().all(|link| link.shard != 0) {
            assert_eq!(poll_once(&mut zero)[1], 0);
        }
        drop((first, second));
        // While shard 1 is not polled, shard 0 must hold back the end event of the second link.
        while !handle.stats().links.is_empty() {
            assert_eq!(poll_once(&mut zero)[1], 0);
        }
        for _ in 0..20 {
            assert_eq!(poll_once(&mut zero)[1], 0);
        }
        while poll_once(&mut one)[1] == 0 {
            assert_eq!(poll_once(&mut zero)[1], 0);
        }
        while poll_once(&mut zero)[1] == 0 {
            poll_once(&mut one);
        }
    });
}
