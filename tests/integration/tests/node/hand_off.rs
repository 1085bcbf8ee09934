//! Tests of hot upgrades: a node hands off its links to a new process under traffic, without the peers
//! noticing.

use std::assert_matches;
use std::collections::BTreeMap;
use std::io::Read;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::{Command, GoodbyeReason, ReplicaId};
use replink_handshake::cluster_id;
use replink_tests::alone::alone;
use replink_tests::fixtures::SECRET;
use replink_tests::links::{AUTH, PLAIN_PEERS, receive, shake_hands};
use replink_tests::nodes::{
    ClusterFixture, FAST_RECONNECT, Replica, Seen, connected, expect_no_link_timeout, heartbeats, poll_until,
    poll_while, prepare, replaced,
};
use replink_tests::raw_peer::RawPeer;
use replink_tests::timeouts::{timed_out, with_growing_times};
use replink_tests::watchdog::{test_deadline, with_watchdog};
use replink_transport::blocking::{self, LinkEnd};
use replink_transport::config::{Address, Config};
use replink_transport::hand_off::{HandOffError, Predecessor, RefusalCode};
use replink_transport::internals::attach_layer;
use replink_transport::internals::testing::simulate_hand_off;
use replink_transport::membership::{CommittedRoster, LogRosters};
use replink_transport::mesh::{DownReason, Loss, MeshWarning};
use replink_transport::node::{
    HandOverError, HandedOver, LinkDown, Node, NodeOptions, Placement, ReloadError, TakeOverError, Warning,
};
use replink_transport::{Inbound, Outbound, SendCause};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The last view received from each peer and lane. Views count up from 1.
#[derive(Default)]
struct LastViews(BTreeMap<(u8, u16), u32>);

impl LastViews {
    /// Removes the received frames from `replica.seen`, and asserts that they are in sequence.
    fn take(&mut self, replica: &mut Replica) {
        replica.seen.retain(|seen| {
            let Seen::Frame(_, peer, lane, frame) = seen else { return true };
            let last = self.0.entry((peer.0, *lane)).or_default();
            *last += 1;
            assert_eq!(frame.header.view.get(), *last, "from {peer} on lane {lane}");
            assert_eq!(frame.body, body(*last));
            false
        });
    }
}

/// Returns the body of frame `view`. Most are small, and every 64th exceeds the read-ahead buffer.
fn body(view: u32) -> Bytes {
    let len = if view.is_multiple_of(64) { 300_000 } else { (view as usize * 37) % 3000 };
    vec![u8::try_from(view % 251).unwrap(); len].into()
}

/// Tries to send the next frame on a lane. Returns whether the node accepted it.
fn send(from: &Replica, to: u8, lane: u16, sent: &mut BTreeMap<(u8, u8, u16), u32>) -> bool {
    let next = sent.entry((from.id.0, to, lane)).or_default();
    let body = body(*next + 1);
    match from.handle().send((ReplicaId(to), lane), &prepare(*next + 1, body.len()), body) {
        Ok(_) => {
            *next += 1;
            true
        }
        Err(error) => {
            let cause = error.cause();
            assert_matches!(
                cause,
                SendCause::Backpressure { .. } | SendCause::NotConnected | SendCause::HandedOff
            );
            false
        }
    }
}

#[test]
fn successor_keeps_all_links_and_loses_no_frame() {
    with_watchdog(|| {
        let link = "lanes = 2\n";
        let (fixture, mut replicas) = connected(2, link);
        let mut sent = BTreeMap::new();
        let mut got: Vec<LastViews> = (0..3).map(|_| LastViews::default()).collect();
        // Replica 0 dials both others; replica 1 is dialed by it and dials replica 2.
        for generation in 0..3 {
            let upgraded = [1u8, 0, 1][generation];
            let (ours, theirs) = UnixStream::pair().unwrap();
            let config = fixture.config(AUTH, &format!("{FAST_RECONNECT}{link}"));
            let handle = replicas[usize::from(upgraded)].handle();
            let incarnation = incarnations(&replicas, upgraded);
            let giving = thread::spawn(move || handle.hand_over(&ours, test_deadline()));
            let taking = thread::spawn(move || {
                let options = NodeOptions::new(ReplicaId(upgraded)).release(8);
                Node::take_over(config, options, &theirs, test_deadline())
            });
            while !(giving.is_finished() && taking.is_finished()) {
                pump(&mut replicas, &mut sent, &mut got);
            }
            let handed = giving.join().unwrap().unwrap();
            assert_eq!((handed.links, handed.lost.len()), (4, 0));
            let node = taking.join().unwrap().unwrap();
            assert_eq!(node.taken_over(), 4);
            let next = Replica::of(ReplicaId(upgraded), replink_tests::drivers::shards(node, 2));
            let mut old = std::mem::replace(&mut replicas[usize::from(upgraded)], next);
            // The old node only has its final events left.
            old.poll(Duration::ZERO);
            got[usize::from(upgraded)].take(&mut old);
            assert!(old.downs().all(|down| down.reason == DownReason::HandedOver), "{:?}", old.seen);
            assert_eq!(old.downs().count(), 4);
            assert_eq!(old.seen.iter().filter(|seen| matches!(seen, Seen::Stopped)).count(), 2);
            drop(old);
            for _ in 0..50 {
                pump(&mut replicas, &mut sent, &mut got);
            }
            assert_eq!(incarnations(&replicas, upgraded), incarnation);
        }
        // Every accepted frame arrives, and replica 2, which was never upgraded, saw no link go down.
        poll_until(&mut replicas, "every frame has arrived", |replicas| {
            for (replica, got) in replicas.iter_mut().zip(&mut got) {
                got.take(replica);
            }
            sent.iter().all(|(&(from, to, lane), &count)| {
                got[usize::from(to)].0.get(&(from, lane)).copied().unwrap_or(0) == count
            })
        });
        assert_eq!(replicas[2].downs().count(), 0);
        assert_eq!(replicas[2].ups().count(), 4);
        assert!(sent.values().all(|&count| count > 200), "{sent:?}");
    });
}

/// The successor routes the inherited links of the lanes that it lacks, until it has closed them.
#[test]
fn successor_with_fewer_lanes_closes_the_other_links_and_keeps_its_own() {
    for is_dialer in [true, false] {
        with_watchdog(move || {
            let (fixture, mut replicas) = connected(1, &format!("{NO_TIMEOUT}lanes = 3\n"));
            if !is_dialer {
                replicas.reverse(); // Both others dial replica 2.
            }
            let (id, peer) = (replicas[0].id, replicas[1].id);
            let config = fixture.config(AUTH, &format!("{FAST_RECONNECT}{NO_TIMEOUT}lanes = 1\n"));
            take_over_first(&mut replicas, config, NodeOptions::new(id));
            poll_until(&mut replicas, "only lane 0 is left", |all| all[0].downs().count() == 4);
            assert!(replicas[0].downs().all(|down| down.peer.lane > 0), "{:?}", replicas[0].seen);

            let successor = replicas[0].handle();
            let refused = successor.queue((peer, 2), &prepare(1, 0), Bytes::new()).unwrap_err();
            assert_eq!(refused.cause(), SendCause::NoSuchLink);
            successor.queue((peer, 0), &prepare(1, 0), Bytes::new()).unwrap();
            poll_until(&mut replicas, "the frame has arrived", |all| all[1].frames().count() == 1);
        });
    }
}

/// The successor's configuration has a new address for a peer that is still linked at its old address.
#[test]
fn successor_probes_the_new_address_of_a_linked_peer() {
    with_watchdog(|| {
        let (_fixture, mut replicas, moved) = replaced();
        upgrade_first(&mut replicas, moved);
        let is_duplicate =
            |warning: &Warning| matches!(warning, Warning::Mesh(MeshWarning::Duplicate { .. }));
        poll_until(&mut replicas, "the duplicate is reported", |all| all[0].warnings().any(is_duplicate));
    });
}

/// The successor inherits the listener, whatever address its configuration gives it.
#[test]
fn successor_may_be_configured_with_another_own_address() {
    with_watchdog(|| {
        let (fixture, mut replicas) = connected(1, "");
        let moved = |port: u16| {
            let mut config = fixture.config(AUTH, FAST_RECONNECT);
            config.nodes[0].address = Address::Ip(([127, 0, 0, 1], port).into());
            config
        };
        upgrade_first(&mut replicas, moved(1));
        assert_eq!(replicas[0].handle().reload(moved(2)), Ok(()));
        // If the configured address is the one that the listener is bound to, a reload cannot change it.
        upgrade_first(&mut replicas, fixture.config(AUTH, FAST_RECONNECT));
        assert_matches!(replicas[0].handle().reload(moved(2)), Err(ReloadError::Fixed(_)));
    });
}

/// Replica 2 has joined, so the successor's file lacks it. The roster comes with the options, or after the
/// start.
#[test]
fn successor_keeps_the_link_of_a_member_that_only_its_roster_has() {
    for is_known_at_start in [true, false] {
        with_watchdog(move || {
            let (fixture, mut replicas) = connected(1, NO_TIMEOUT);
            let roster = CommittedRoster::new(1, fixture.config(AUTH, "").nodes);
            let mut options = NodeOptions::new(ReplicaId(0));
            if is_known_at_start {
                options = options.roster(roster.nodes(), roster.clone());
            }
            take_over_first(&mut replicas, founders_only(&fixture, NO_TIMEOUT), options);
            replicas[2].handle().send(ReplicaId(0), &prepare(1, 0), Bytes::new()).unwrap();
            if !is_known_at_start {
                poll_until(&mut replicas, "the founder's link is up", |all| all[0].links() == 1);
                assert_eq!(replicas[0].frames().count(), 0, "a parked link delivers nothing");
                replicas[0].handle().follow_log(LogRosters::new(roster.clone(), roster)).unwrap();
            }
            poll_until(&mut replicas, "the joiner's frame arrives", |all| all[0].frames().count() == 1);
            assert_eq!((replicas[2].downs().count(), replicas[2].ups().count()), (0, 2));
        });
    }
}

/// The successor's first roster lacks replica 2 as its file does, or it never gets a roster.
#[test]
fn successor_closes_the_link_of_a_replica_that_is_no_member() {
    for sets_roster in [true, false] {
        with_watchdog(move || {
            let (fixture, mut replicas) = connected(1, NO_TIMEOUT);
            let link = if sets_roster { NO_TIMEOUT.to_owned() } else { heartbeats(100, 300) };
            let config = founders_only(&fixture, &link);
            let roster = CommittedRoster::new(1, config.nodes.clone());
            take_over_first(&mut replicas, config, NodeOptions::new(ReplicaId(0)));
            replicas[2].handle().send(ReplicaId(0), &prepare(1, 0), Bytes::new()).unwrap();
            if sets_roster {
                replicas[0].handle().follow_log(LogRosters::new(roster.clone(), roster)).unwrap();
            }
            poll_until(&mut replicas, "replica 2 has lost its link", |all| all[2].downs().count() > 0);
            assert_eq!(replicas[0].frames().count(), 0);
        });
    }
}

/// No link, parked or not, times out before the test does.
const NO_TIMEOUT: &str = "heartbeat_timeout = \"1h\"\n";

fn founders_only(fixture: &ClusterFixture, link: &str) -> Config {
    fixture.roster(AUTH, &format!("{FAST_RECONNECT}{link}"), |id| (id < 2).then_some(""))
}

/// Hands off the first replica's links to a new node with `config`, and waits until they are up there.
fn upgrade_first(replicas: &mut [Replica], config: Config) {
    let links = replicas[0].links();
    let options = NodeOptions::new(replicas[0].id);
    take_over_first(replicas, config, options);
    poll_until(replicas, "the successor has all links", |all| all[0].links() == links);
}

/// Hands off the first replica's links to a new node, which replaces it in `replicas`.
fn take_over_first(replicas: &mut [Replica], config: Config, options: NodeOptions) {
    let (ours, theirs) = UnixStream::pair().unwrap();
    let (id, handle) = (replicas[0].id, replicas[0].handle());
    let links = replicas[0].links();
    let node = poll_while(replicas, || {
        let giving = thread::spawn(move || handle.hand_over(&ours, test_deadline()));
        let taken = Node::take_over(config, options, &theirs, test_deadline());
        assert_eq!(giving.join().unwrap().unwrap().links, links);
        taken.unwrap()
    });
    replicas[0] = Replica::of(id, replink_tests::drivers::shards(node, 1));
}

/// One shard is not polled during the hand-off. Only its link is lost.
#[test]
fn late_shard_loses_only_its_own_links() {
    with_growing_times(|scale| {
        let fixture = ClusterFixture::new(3, "");
        // The heartbeat timeout decides when a shard is late.
        let link = format!("{FAST_RECONNECT}{}", heartbeats(1000 * scale, 5000 * scale));
        let config = || fixture.config(AUTH, &link);
        let options = |id| NodeOptions::new(ReplicaId(id)).placement(Placement::ByPeer);
        let mut replicas: Vec<_> = [(0, 2), (1, 1), (2, 1)]
            .map(|(id, shards)| Replica::start(&fixture, config(), options(id), shards))
            .into();
        poll_until(&mut replicas, "the nodes are linked", |replicas| {
            replicas.iter().all(|one| one.links() == 2)
        });
        let (ours, theirs) = UnixStream::pair().unwrap();
        let (handle, next) = (replicas[0].handle(), config());
        let deadline = test_deadline();
        // This exceeds the socket buffer, so the late shard still has data to write.
        let body = vec![1; 30 << 20];
        replicas[0].handle().send(ReplicaId(1), &prepare(1, body.len()), body).unwrap();
        let giving = thread::spawn(move || handle.hand_over(&ours, deadline));
        let taking = thread::spawn(move || Node::take_over(next, options(0), &theirs, deadline));
        while !(giving.is_finished() && taking.is_finished()) {
            expect_no_link_timeout(&replicas[2..]);
            replicas[0].poll_shard(0, Duration::from_millis(1));
            replicas[1..].iter_mut().for_each(|peer| peer.poll(Duration::ZERO));
        }
        let handed = giving.join().unwrap().unwrap();
        if matches!(handed.lost[..], [HandOffError::Late, HandOffError::Late]) {
            timed_out("the shard that the test polls was late too");
        }
        assert_matches!((handed.links, &handed.lost[..]), (1, [HandOffError::Late]), "{handed:?}");
        let node = taking.join().unwrap().unwrap();
        replicas.push(Replica::of(ReplicaId(0), replink_tests::drivers::shards(node, 1)));
        let (mut old, mut peers) = (replicas.remove(0), replicas);
        poll_until(&mut peers, "the lost link is reconnected", |peers| peers[2].links() == 2);
        expect_no_link_timeout(&peers[1..]);
        // The late shard owned the link to replica 1.
        assert_eq!([0, 1].map(|peer: usize| peers[peer].downs().count()), [1, 0]);

        // Shard 0 stops without waiting for the late shard, which then reports its link as lost.
        while !old.shards[0].is_stopped() {
            assert!(Instant::now() < deadline, "{old:?}");
            old.poll_shard(0, Duration::from_millis(1));
        }
        old.poll_shard(1, Duration::from_millis(1));
        let (given, kept): (Vec<&LinkDown>, Vec<&LinkDown>) =
            old.downs().partition(|down| down.reason == DownReason::HandedOver);
        assert_eq!((given.len(), given[0].peer.replica), (1, ReplicaId(2)), "{given:?}");
        assert_eq!(kept[0].reason, DownReason::Lost(Loss::Unserved), "{kept:?}");
        // The count includes any ping that became due behind the large frame.
        assert!(kept[0].undelivered >= 1, "{kept:?}");
    });
}

/// If shard 0 is the late one, no link is handed off, and the result still counts them all as lost.
#[test]
fn late_shard_0_loses_all_links_and_reports_them() {
    with_watchdog(|| {
        let (fixture, mut replicas) = connected(1, "");
        let (ours, theirs) = UnixStream::pair().unwrap();
        let (handle, config) = (replicas[0].handle(), fixture.config(AUTH, FAST_RECONNECT));
        let deadline = test_deadline();
        let giving = thread::spawn(move || handle.hand_over(&ours, deadline));
        let taking =
            thread::spawn(move || Node::take_over(config, NodeOptions::new(ReplicaId(0)), &theirs, deadline));
        poll_until(&mut replicas[1..], "the peers have lost their links", |peers| {
            peers.iter().all(|peer| peer.links() == 1)
        });
        let handed = giving.join().unwrap().unwrap();
        assert_eq!((handed.links, handed.lost.len()), (0, 2), "{handed:?}");
        assert_eq!(taking.join().unwrap().unwrap().taken_over(), 0);
    });
}

/// Otherwise the successor would receive the listener without any links.
#[test]
fn hand_off_is_refused_after_shutdown() {
    with_watchdog(|| {
        let (_fixture, replicas) = connected(1, "");
        let (ours, theirs) = UnixStream::pair().unwrap();
        replicas[0].handle().shutdown();
        let handed = replicas[0].handle().hand_over(&ours, test_deadline());
        assert_matches!(handed, Err(HandOverError::Stopping));
        theirs.set_nonblocking(true).unwrap();
        assert!((&theirs).read(&mut [0]).is_err(), "data was sent to the successor");
    });
}

/// A shard that is dropped during a hand-off, as by a panic, gives up no links and must not be waited for.
#[test]
fn dropped_shard_does_not_block_a_hand_off() {
    with_watchdog(|| {
        let (_fixture, mut replicas) = connected(2, "lanes = 2\n");
        let export = simulate_hand_off(&replicas[0].handle()).unwrap();
        drop(replicas[0].shards.remove(1));
        poll_until(&mut replicas, "the node has stopped", |replicas| replicas[0].shards[0].is_stopped());
        assert!(export.is_complete());
    });
}

/// Runs one round in which every replica sends on every link and then receives.
fn pump(replicas: &mut [Replica], sent: &mut BTreeMap<(u8, u8, u16), u32>, got: &mut [LastViews]) {
    for from in 0..3u8 {
        for to in (0..3u8).filter(|&to| to != from) {
            for lane in 0..2 {
                for _ in 0..8 {
                    if !send(&replicas[usize::from(from)], to, lane, sent) {
                        break;
                    }
                }
            }
        }
    }
    for (replica, got) in replicas.iter_mut().zip(got) {
        replica.poll(Duration::ZERO);
        got.take(replica);
    }
}

/// Returns the incarnation that each link of the other replicas records for `replica`.
fn incarnations(replicas: &[Replica], replica: u8) -> Vec<u64> {
    let others = replicas.iter().filter(|other| other.id.0 != replica);
    let links = others.flat_map(|other| other.handle().stats().links);
    links.filter(|link| link.peer.replica.0 == replica).map(|link| link.peer.incarnation).collect()
}

/// Shard 1 reads the peer's goodbye after shard 0 has released the link for the hand-off, so the old process
/// can no longer answer it.
#[test]
fn goodbye_during_a_hand_off_is_answered_by_the_successor() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        // The peer would wait an hour for an answer to its goodbye.
        let config = || fixture.config(AUTH, &format!("{FAST_RECONNECT}heartbeat_timeout = \"1h\"\n"));
        let options = || NodeOptions::new(ReplicaId(0)).placement(Placement::Function(Arc::new(|_| 1)));
        let mut replicas = vec![
            Replica::start(&fixture, config(), options(), 2),
            Replica::start(&fixture, config(), NodeOptions::new(ReplicaId(1)), 1),
        ];
        poll_until(&mut replicas, "the nodes are linked", |replicas| {
            replicas.iter().all(|replica| replica.links() == 1)
        });
        let [old, peer] = &mut replicas[..] else { unreachable!() };
        peer.handle().shutdown();
        (0..5).for_each(|_| peer.poll(Duration::from_millis(1)));

        let (ours, theirs) = UnixStream::pair().unwrap();
        let (handle, next) = (old.handle(), config());
        let giving = thread::spawn(move || handle.hand_over(&ours, test_deadline()));
        let taking = thread::spawn(move || Node::take_over(next, options(), &theirs, test_deadline()));
        let handle = old.handle();
        let (first, second) = old.shards.split_at_mut(1);
        let mut events = second[0].poll(Some(Duration::ZERO)).unwrap();
        while handle.link(ReplicaId(1), 0).is_some() {
            let mut events = first[0].poll(Some(Duration::from_millis(1))).unwrap();
            while events.next().is_some() {}
        }
        while events.next().is_some() {}
        while !(giving.is_finished() && taking.is_finished()) {
            old.poll(Duration::from_millis(1));
        }
        assert_eq!(giving.join().unwrap().unwrap().links, 1);
        let node = taking.join().unwrap().unwrap();
        replicas[0] = Replica::of(ReplicaId(0), replink_tests::drivers::shards(node, 1));
        poll_until(&mut replicas, "the peer has left", |replicas| replicas[1].shards[0].is_stopped());
        let left = DownReason::Left(GoodbyeReason::SHUTDOWN);
        assert!(replicas[0].downs().any(|down| down.reason == left), "{:?}", replicas[0].seen);
    });
}

#[test]
fn node_keeps_running_if_the_successor_is_gone() {
    with_watchdog(|| {
        let (_fixture, mut replicas) = connected(1, "");
        let (ours, theirs) = UnixStream::pair().unwrap();
        drop(theirs);
        replicas[0].handle().hand_over(&ours, test_deadline()).unwrap_err();
        let body = Bytes::from_static(b"still here");
        replicas[0].handle().send(ReplicaId(1), &prepare(1, body.len()), body).unwrap();
        poll_until(&mut replicas, "the frame has arrived", |replicas| replicas[1].frames().count() == 1);
    });
}

/// Otherwise the wrong process would take the listener, and this one would stop with its links lost.
#[test]
fn hand_off_to_another_replica_or_cluster_is_refused() {
    with_watchdog(|| {
        let (fixture, mut replicas) = connected(1, "");
        let config = || fixture.config(AUTH, FAST_RECONNECT);
        let mut other_cluster = config();
        (other_cluster.name, other_cluster.cluster) = ("payments".to_owned(), cluster_id("payments"));
        for (id, config) in [(1, config()), (0, other_cluster)] {
            let (ours, theirs) = UnixStream::pair().unwrap();
            let handle = replicas[0].handle();
            let (given, taken) = poll_while(&mut replicas, || {
                let giving = thread::spawn(move || handle.hand_over(&ours, test_deadline()));
                let taken =
                    Node::take_over(config, NodeOptions::new(ReplicaId(id)), &theirs, test_deadline());
                (giving.join().unwrap(), taken)
            });
            let refused = HandOffError::Refused(RefusalCode::NODE);
            assert_eq!(given.unwrap_err().to_string(), HandOverError::NotBegun(refused).to_string());
            assert_matches!(taken, Err(TakeOverError::HandOff(HandOffError::Another { .. })));
        }
        assert!(replicas.iter().all(|replica| replica.links() == 2 && replica.downs().count() == 0));
    });
}

/// The kernel reports only that the descriptor is missing, so the error must name the likely cause.
#[test]
fn successor_reports_the_open_file_limit() {
    alone(None, || {
        let fixture = ClusterFixture::new(2, "");
        let (config, endpoint) = (fixture.config(AUTH, FAST_RECONNECT), fixture.endpoint(0, 1));
        let (ours, theirs) = UnixStream::pair().unwrap();
        let listener = fixture.listener(0);
        let limit = Rlimit { current: Some(0), ..getrlimit(Resource::Nofile) };
        setrlimit(Resource::Nofile, limit).unwrap();
        let giving = thread::spawn(move || {
            Predecessor::begin(&ours, &endpoint, test_deadline())
                .unwrap()
                .listener(&listener)
                .unwrap_err()
                .to_string()
        });
        let taken = Node::take_over(config, NodeOptions::new(ReplicaId(0)), &theirs, test_deadline());
        let error = taken.unwrap_err().to_string();
        assert!(
            error.starts_with("can't take over the listener: ") && error.contains("open files"),
            "{error}"
        );
        let expected = HandOffError::Refused(RefusalCode::DESCRIPTOR).to_string();
        assert_eq!(giving.join().unwrap(), expected);
    });
}

/// Checks the behaviour documented on [`HandOverError::BrokenOff`].
#[test]
fn successor_keeps_no_link_from_an_incomplete_transfer() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let (node, peer) = (fixture.endpoint(0, 1), fixture.endpoint(1, 1));
        let (dialed, accepted) = shake_hands(&node, &peer);
        let (link, session) = dialed.unwrap().into_parts();
        let ((receiving, sending), limits) = (session.split(), node.outbound_limits());
        let (inbound, outbound) =
            (Inbound::new(receiving, limits.frame_size), Outbound::new(sending, limits));
        let (_sender, mut receiver) = blocking::open(accepted.unwrap(), peer.outbound_limits()).unwrap();
        let (ours, theirs) = UnixStream::pair().unwrap();
        let config = fixture.config(AUTH, FAST_RECONNECT);
        let taking = thread::spawn(move || {
            Node::take_over(config, NodeOptions::new(ReplicaId(0)), &theirs, test_deadline())
        });
        let mut predecessor = Predecessor::begin(&ours, &node, test_deadline()).unwrap();
        predecessor.listener(&fixture.listener(0)).unwrap();
        predecessor.link(link, inbound, outbound).unwrap();
        ours.shutdown(Shutdown::Both).unwrap();
        let taken = taking.join().unwrap();
        assert_matches!(taken, Err(TakeOverError::HandOff(HandOffError::Closed)));
        assert_matches!(receive(&mut receiver), Err(LinkEnd::Closed));
    });
}

#[test]
fn successor_with_another_key_gets_no_link() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let mut replicas = replink_tests::nodes::start_all(&fixture, AUTH, FAST_RECONNECT, 1);
        poll_until(&mut replicas, "the nodes are linked", |replicas| {
            replicas.iter().all(|replica| replica.links() == 1)
        });
        let (ours, theirs) = UnixStream::pair().unwrap();
        let handle = replicas[0].handle();
        let config =
            fixture.config("shared_secret = \"quite-another-secret-of-32-bytes-or-more\"", FAST_RECONNECT);
        let giving = thread::spawn(move || handle.hand_over(&ours, test_deadline()));
        let taking = thread::spawn(move || {
            Node::take_over(config, NodeOptions::new(ReplicaId(0)), &theirs, test_deadline())
        });
        poll_until(&mut replicas, "the transfer is over", |_| giving.is_finished() && taking.is_finished());
        let handed = giving.join().unwrap().unwrap();
        assert_eq!((handed.links, handed.lost.len()), (0, 1), "{handed:?}");
        assert_eq!(taking.join().unwrap().unwrap().taken_over(), 0);
        poll_until(&mut replicas, "the peer has lost its link", |replicas| replicas[1].downs().count() == 1);
    });
}

/// A dialer considers the link up once it has sent its Finish. Dropping that handshake would lose the frames
/// that it then sends.
#[test]
fn handshake_that_the_peer_has_finished_is_handed_off() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let options = NodeOptions::new(ReplicaId(1));
        let mut node = [Replica::start(&fixture, fixture.config(AUTH, PLAIN_PEERS), options, 1)];
        let (peer, mut link, _silent) = (RawPeer::new(0, SECRET), fixture.raw(1, 1), fixture.raw(1, 1));
        let hello = peer.hello();
        link.send(&hello);
        let challenge = poll_while(&mut node, || link.read());
        let export = simulate_hand_off(&node[0].handle()).unwrap();
        node[0].poll(Duration::ZERO);
        link.send(&peer.finish(&hello, &challenge));
        poll_until(&mut node, "the links are exported", |_| export.is_complete());
        assert_eq!(node[0].ups().count(), 1);
        assert_eq!(node[0].downs().next().unwrap().reason, DownReason::HandedOver);
        poll_until(&mut node, "the node has stopped", |node| node[0].shards[0].is_stopped());
    });
}

/// Hands off a node within `time`, while a peer that has the Challenge sends its Finish after `delay`, or
/// never.
fn hand_off_during_a_handshake(delay: Option<Duration>, time: Duration) -> HandedOver {
    let fixture = ClusterFixture::new(2, "");
    let config = fixture.config(&format!("{AUTH}\nhandshake_timeout = \"10m\""), PLAIN_PEERS);
    let options = || NodeOptions::new(ReplicaId(1));
    let mut node = [Replica::start(&fixture, config.clone(), options(), 1)];
    let (peer, mut link) = (RawPeer::new(0, SECRET), fixture.raw(1, 1));
    let hello = peer.hello();
    link.send(&hello);
    let challenge = poll_while(&mut node, || link.read());
    let (ours, theirs) = UnixStream::pair().unwrap();
    let handle = node[0].handle();
    poll_while(&mut node, || {
        let giving = thread::spawn(move || handle.hand_over(&ours, Instant::now() + time));
        let taking = thread::spawn(move || Node::take_over(config, options(), &theirs, test_deadline()));
        if let Some(delay) = delay {
            thread::sleep(delay);
            link.send(&peer.finish(&hello, &challenge));
        }
        taking.join().unwrap().unwrap();
        giving.join().unwrap().unwrap()
    })
}

#[test]
fn slow_handshake_gets_the_time_of_a_drain() {
    with_watchdog(|| {
        let done = hand_off_during_a_handshake(Some(Duration::from_millis(1500)), Duration::from_secs(600));
        assert!(done.links == 1 && done.lost.is_empty(), "{done:?}");
    });
}

#[test]
fn handshake_that_outlasts_a_hand_off_is_reported_with_its_lane() {
    with_watchdog(|| {
        let done = hand_off_during_a_handshake(None, Duration::from_secs(8));
        assert_matches!(
            done.lost[..],
            [HandOffError::Unfinished { peer: ReplicaId(0), lane: 0 }],
            "{done:?}"
        );
    });
}

/// M-29: a layer that found no link would go on to close. It would then clear *handing off* on a link that
/// still takes frames, and the peer would report a loss.
#[test]
fn a_message_layer_has_a_link_until_its_shard_has_exported_it() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let mut replicas = [0, 1].map(|id| {
            let options = NodeOptions::new(ReplicaId(id)).placement(Placement::Function(Arc::new(|_| 1)));
            Replica::start(&fixture, fixture.config(AUTH, FAST_RECONNECT), options, 2)
        });
        poll_until(&mut replicas, "the link is up", |all| all.iter().all(|one| one.ups().count() == 1));
        let [old, _peer] = &mut replicas;
        let host = attach_layer(&old.handle(), Command(247), Duration::ZERO);
        let link = old.ups().next().unwrap().link;

        let export = simulate_hand_off(&old.handle()).unwrap();
        while host.link(link).is_some() {
            old.poll_shard(0, Duration::from_millis(1));
        }
        assert!(host.has_links(), "only control has given the link up");
        while !export.is_complete() {
            old.poll(Duration::from_millis(1));
        }
        assert!(!host.has_links());
    });
}
