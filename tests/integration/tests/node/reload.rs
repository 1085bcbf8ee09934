//! Tests of reloading the configuration of a running node, and of shutdown.

use std::assert_matches;
use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::{Flags, GoodbyeReason, ReplicaId};
use replink_handshake::{Authentication, ControlMessage};
use replink_tests::links::{AUTH, receive, receive_control};
use replink_tests::nodes::{
    ClusterFixture, FAST_RECONNECT, Replica, Seen, connected, expect_no_link_timeout, heartbeats, poll_until,
    poll_while, prepare, replaced,
};
use replink_tests::timeouts::{Rounds, racing, timed_out, with_growing_times};
use replink_tests::watchdog::with_watchdog;
use replink_transport::SendCause;
use replink_transport::config::Address;
use replink_transport::mesh::{DownReason, LEAVE_MAX, MeshWarning, RETIRE_SPREAD};
use replink_transport::node::{Node, NodeOptions, Placement, ReloadError, Warning};

/// For a replica that is polled so rarely that a handshake could exceed the default timeout.
const SLOW_HANDSHAKES: &str = "handshake_timeout = \"1h\"";

const BOTH: &str = "shared_secret = \"the-new-secret-which-is-long-enough\"\n\
                    accept_secrets = [\"a-secret-for-tests-32-bytes-or-more\"]";
const NEW: &str = "shared_secret = \"the-new-secret-which-is-long-enough\"";

fn reload(fixture: &ClusterFixture, replicas: &mut [Replica], auth: &str) {
    reload_with(fixture, replicas, (auth, FAST_RECONNECT));
}

fn reload_with(fixture: &ClusterFixture, replicas: &mut [Replica], (auth, link): (&str, &str)) {
    for at in 0..replicas.len() {
        let before = replicas[at].count(|seen| matches!(seen, Seen::Reloaded));
        replicas[at].handle().reload(fixture.config(auth, link)).unwrap();
        poll_until(replicas, "the reload is applied", |all| {
            all[at].count(|seen| matches!(seen, Seen::Reloaded)) > before
        });
    }
}

/// Fails if the frames from `peer` are not numbered from 0 on. Call this before a timeout can make the test
/// repeat.
#[track_caller]
fn assert_no_gap(replica: &Replica, peer: u8) {
    let views = views(replica, peer);
    assert!(views.iter().copied().eq((0..).take(views.len())), "{views:?}");
}

#[test]
fn two_step_key_rotation_loses_no_accepted_frame() {
    with_growing_times(|_| {
        let (fixture, mut replicas) = connected(2, "");
        let authentication = replicas[0].ups().next().unwrap().peer.authentication;
        let Authentication::PreSharedKey(old_key) = authentication else { panic!("{authentication:?}") };
        // Every replica sends to every other throughout the rotation.
        let mut sent: BTreeMap<(u8, u8), u32> = BTreeMap::new();
        let mut flow = |replicas: &mut [Replica]| {
            for from in 0..3u8 {
                for to in (0..3u8).filter(|&to| to != from) {
                    let next = sent.entry((from, to)).or_default();
                    match replicas[usize::from(from)].handle().send(
                        ReplicaId(to),
                        &prepare(*next, 0),
                        Bytes::new(),
                    ) {
                        Ok(_) => *next += 1,
                        Err(error) => panic!("send failed during the rotation: {error}"),
                    }
                }
            }
        };
        flow(&mut replicas);
        reload(&fixture, &mut replicas, BOTH);
        flow(&mut replicas);
        for replica in &replicas {
            assert_eq!(replica.downs().count(), 0, "the old key is still accepted");
            assert_eq!(replica.handle().key_in_use(old_key), 2);
            let keys = replica.handle().stats().keys;
            assert_eq!(
                keys.iter().map(|key| (key.offered, key.links)).collect::<Vec<_>>(),
                [(true, 0), (false, 2)]
            );
        }
        // After this fixed time, an acceptor may close its old link without waiting for the new one. A slow
        // handshake, as under emulation, then leaves the lane without a link for a moment.
        let renewal_deadline = Instant::now() + RETIRE_SPREAD;
        reload(&fixture, &mut replicas, NEW);
        poll_until(&mut replicas, "all links have the new key", |replicas| {
            racing(renewal_deadline, "the renewal", || flow(replicas));
            replicas.iter().all(|one| one.handle().key_in_use(old_key) == 0 && one.links() == 2)
        });
        let renewed = |one: &Replica| one.count(|seen| matches!(seen, Seen::Renewed(..)));
        poll_until(&mut replicas, "all renewals are reported", |all| all.iter().all(|one| renewed(one) >= 2));
        for replica in &replicas {
            let counts = (replica.ups().count(), renewed(replica), replica.downs().count());
            assert_eq!(counts, (4, 2, 0), "expected one renewal per link and no Down: {:#?}", replica.seen);
            let stats = replica.handle().stats();
            assert!(stats.links_renewed.iter().all(|&(_, count)| count == 1), "{:?}", stats.links_renewed);
            assert_eq!((stats.links_renewed.len(), stats.links_ended), (2, vec![]));
        }
        // No frame is lost, duplicated or reordered across the renewals.
        for _ in 0..10 {
            flow(&mut replicas);
        }
        poll_until(&mut replicas, "the last ones arrive", |all| {
            sent.iter().all(|(&(from, to), &count)| last(&all[usize::from(to)], from) == Some(count - 1))
        });
        for replica in &replicas {
            for from in (0..3u8).filter(|&from| from != replica.id.0) {
                let views = views(replica, from);
                assert!(views.iter().copied().eq(0..u32::try_from(views.len()).unwrap()), "{views:?}");
            }
        }
        // A replica that has only the old key is rejected.
        let outdated = fixture.endpoint(0, 3);
        let failed = poll_while(&mut replicas[1..], || fixture.dial(&outdated, 1, 1).unwrap_err());
        assert!(failed.to_string().contains("unknown_key"), "{failed}");
    });
}

/// The peer reads so slowly that draining the queue takes longer than the time limit for a graceful close.
#[test]
#[ignore = "slow: .ci/run full runs it"]
fn a_rotation_loses_nothing_of_a_long_queue() {
    const LARGE: u32 = 80;
    with_growing_times(|scale| {
        let leave_max = Duration::from_secs(1) * scale;
        let link = format!("{FAST_RECONNECT}{}", heartbeats(200 * scale, 1000 * scale));
        let (fixture, mut replicas) = connected(1, "");
        reload_with(&fixture, &mut replicas, (BOTH, &link));
        expect_no_link_timeout(&replicas);
        let body = Bytes::from(vec![7; 1 << 20]);
        for view in 0..LARGE {
            replicas[0].handle().send(ReplicaId(1), &prepare(view, body.len()), body.clone()).unwrap();
        }
        // A link that is not renewed in time is closed.
        let renewal_deadline = Instant::now() + leave_max.max(LEAVE_MAX);
        for replica in &replicas {
            replica.handle().reload(fixture.config(&format!("{NEW}\n{SLOW_HANDSHAKES}"), &link)).unwrap();
        }
        // The kernel decides how much each poll reads, and gives slow readers small windows. So bound this
        // phase by time.
        let (mut next_poll, mut sent) = (Instant::now(), LARGE);
        let slowly_until = next_poll + 2 * leave_max;
        // The old link is cut off if its reader makes no progress for `leave_max`.
        let mut rounds = Rounds::default();
        let mut expect_no_timeout = |replicas: &[Replica]| {
            assert_no_gap(&replicas[1], 0);
            rounds.begin();
            rounds.expect_shorter_than(leave_max * 3 / 4);
            expect_no_link_timeout(replicas);
        };
        while Instant::now() < slowly_until {
            expect_no_timeout(&replicas);
            replicas[0].poll(Duration::from_millis(1));
            replicas[2].poll(Duration::from_millis(1));
            if Instant::now() >= next_poll {
                replicas[1].poll(Duration::ZERO);
                next_poll = Instant::now() + Duration::from_millis(150) * scale;
                expect_no_timeout(&replicas);
                // Once the new link is up, these frames use it, and are delivered after everything on the old
                // link.
                racing(renewal_deadline, "the renewal", || {
                    replicas[0].handle().send(ReplicaId(1), &prepare(sent, 0), Bytes::new()).unwrap();
                });
                sent += 1;
            }
        }
        assert!(views(&replicas[1], 0).len() < LARGE as usize, "the queue drained too early");
        // One more frame turns the loss of the last ones into a gap.
        racing(renewal_deadline, "the renewal", || {
            replicas[0].handle().send(ReplicaId(1), &prepare(sent, 0), Bytes::new()).unwrap();
        });
        poll_until(&mut replicas, "all frames have arrived", |all| {
            expect_no_timeout(all);
            views(&all[1], 0).len() >= sent as usize
        });
        let renewed = |one: &Replica| one.count(|seen| matches!(seen, Seen::Renewed(..)));
        poll_until(&mut replicas, "all renewals are reported", |all| {
            expect_no_timeout(all);
            all.iter().all(|one| renewed(one) == 2)
        });
        for replica in &replicas {
            assert_eq!(replica.downs().count(), 0, "{:?}", replica.downs().collect::<Vec<_>>());
            assert_eq!(replica.warnings().count(), 0, "{:?}", replica.warnings().collect::<Vec<_>>());
        }
    });
}

/// A link is renewed a second time before the first link has drained. The `Renewed` events must form a chain,
/// because the embedder waits for replies on the link that each event names.
#[test]
fn successive_renewals_are_reported_in_order() {
    const LARGE: u32 = 110;
    const LAST: &str = "shared_secret = \"one-more-secret-which-is-long-enough\"";
    with_growing_times(|scale| {
        let link = format!("{FAST_RECONNECT}heartbeat_timeout = \"{}s\"\n", 20 * scale);
        let (fixture, mut replicas) = connected(1, "");
        reload_with(&fixture, &mut replicas, (BOTH, &link));
        let body = Bytes::from(vec![7; 1 << 20]);
        for view in 0..LARGE {
            replicas[0].handle().send(ReplicaId(1), &prepare(view, body.len()), body.clone()).unwrap();
        }
        // Replica 1 reads so slowly that its first link is still draining when two newer ones exist.
        let both = format!("{LAST}\naccept_secrets = [\"the-new-secret-which-is-long-enough\"]");
        for (reloads, auth, ups) in [(2, NEW, 4), (3, &both, 4), (4, LAST, 6)] {
            for replica in &replicas {
                replica
                    .handle()
                    .reload(fixture.config(&format!("{auth}\n{SLOW_HANDSHAKES}"), &link))
                    .unwrap();
            }
            let done = |one: &Replica| {
                one.count(|seen| matches!(seen, Seen::Reloaded)) == reloads && one.ups().count() == ups
            };
            while !replicas.iter().all(done) {
                replicas[1].poll(Duration::ZERO);
                let next = Instant::now() + Duration::from_millis(300) * scale;
                while Instant::now() < next {
                    replicas[0].poll(Duration::from_millis(1));
                    replicas[2].poll(Duration::from_millis(1));
                }
            }
        }
        assert_no_gap(&replicas[1], 0);
        if views(&replicas[1], 0).len() == LARGE as usize {
            timed_out("the renewals took longer than the draining of the queue");
        }
        let renewed = |one: &Replica| one.count(|seen| matches!(seen, Seen::Renewed(..)));
        poll_until(&mut replicas, "all renewals are reported", |all| {
            expect_no_link_timeout(all);
            assert_eq!(all.iter().flat_map(Replica::downs).next(), None);
            all.iter().all(|one| renewed(one) == 4)
        });
        assert!(views(&replicas[1], 0).into_iter().eq(0..LARGE));
        for (replica, peer) in [(&replicas[0], 1), (&replicas[1], 0)] {
            let links = replica.ups().filter(|up| up.peer.replica.0 == peer).map(|up| up.link);
            let links: Vec<_> = links.collect();
            let renewals = replica.seen.iter().filter_map(|seen| match seen {
                Seen::Renewed(link, by) if links.contains(link) => Some([*link, *by]),
                _ => None,
            });
            let (in_order, found) = (links.array_windows::<2>().copied(), renewals.collect::<Vec<_>>());
            assert!(found.iter().copied().eq(in_order), "{links:?}: {found:?}");
        }
    });
}

/// Migrates from unsealed to sealed links without any link going down.
#[test]
fn links_are_sealed_by_two_reloads() {
    with_watchdog(|| {
        let (fixture, mut replicas) = connected(2, "sealed = \"off\"\n");
        let sealed = |one: &Replica| {
            let links = one.handle().stats().links;
            links.iter().filter(|link| link.peer.flags.contains(Flags::SEALED)).count()
        };
        assert!(replicas.iter().all(|one| sealed(one) == 0));
        for policy in ["optional", "required"] {
            for at in 0..replicas.len() {
                let config = fixture.config(AUTH, &format!("{FAST_RECONNECT}sealed = \"{policy}\"\n"));
                replicas[at].handle().reload(config).unwrap();
                let reloads = if policy == "optional" { 1 } else { 2 };
                poll_until(&mut replicas, "the reload is applied", |all| {
                    all[at].count(|seen| matches!(seen, Seen::Reloaded)) == reloads
                });
            }
            // A dialer renews only once for an optional flag, and the peer may not have reloaded by then.
            let renewed = |one: &Replica| one.count(|seen| matches!(seen, Seen::Renewed(..)));
            poll_until(&mut replicas, "all links were renewed", |all| {
                all.iter().all(|one| renewed(one) >= 2)
            });
        }
        poll_until(&mut replicas, "all are sealed", |all| all.iter().all(|one| sealed(one) == 2));
        assert!(replicas.iter().all(|one| one.downs().count() == 0), "{replicas:#?}");
    });
}

/// Replica 1 dials replica 2 and is dialed by replica 0, so its reload covers both ends.
#[test]
fn a_larger_receive_buffer_renews_the_links_without_loss() {
    with_watchdog(|| {
        let (fixture, mut replicas) = connected(1, "receive_buffer_size = \"64KiB\"\n");
        let larger = format!("{FAST_RECONNECT}receive_buffer_size = \"128KiB\"\n");
        replicas[1].handle().reload(fixture.config(AUTH, &larger)).unwrap();
        let mut sent = BTreeMap::from([(0, 1), (1, 0), (1, 2), (2, 1)].map(|pair: (u8, u8)| (pair, 0)));
        let renewed = |one: &Replica| one.count(|seen| matches!(seen, Seen::Renewed(..)));
        poll_until(&mut replicas, "both links of replica 1 are renewed", |all| {
            for (&(from, to), next) in &mut sent {
                let handle = all[usize::from(from)].handle();
                match handle.send(ReplicaId(to), &prepare(*next, 0), Bytes::new()) {
                    Ok(_) => *next += 1,
                    Err(error) if error.is_backpressure() => {}
                    // The acceptor has no link between its goodbye and the dialer's next handshake.
                    Err(error) => assert_eq!((from, to), (1, 0), "{error}"),
                }
            }
            all.iter().map(renewed).eq([1, 2, 1])
        });
        poll_until(&mut replicas, "all frames have arrived", |all| {
            sent.iter()
                .all(|(&(from, to), &count)| views(&all[usize::from(to)], from).into_iter().eq(0..count))
        });
        assert!(replicas.iter().all(|one| one.downs().count() == 0), "{replicas:#?}");
    });
}

fn views(replica: &Replica, from: u8) -> Vec<u32> {
    replica
        .frames()
        .filter(|(peer, ..)| peer.0 == from)
        .map(|(_, _, frame)| frame.header.view.get())
        .collect()
}

fn last(replica: &Replica, from: u8) -> Option<u32> {
    views(replica, from).last().copied()
}

#[test]
fn reload_of_a_fixed_setting_is_refused_and_has_no_effect() {
    with_watchdog(|| {
        let (fixture, mut replicas) = connected(1, "");
        let handle = replicas[0].handle();
        let before = handle.stats().keys;
        for (auth, link, what) in [
            (AUTH, "lanes = 2\n", "cluster.link.lanes"),
            (
                "shared_secret = \"another-secret-that-is-long-enough\"\napp = \"other\"",
                "",
                "cluster.auth.app",
            ),
            ("enabled = false", "", "cluster.auth.enabled"),
        ] {
            let error = handle.reload(fixture.config(auth, link)).unwrap_err();
            assert_eq!(error, ReloadError::Fixed(what));
            assert!(error.to_string().contains("the old configuration stays in force"), "{error}");
        }
        let without = fixture.roster(AUTH, FAST_RECONNECT, |id| (id != 0).then_some(""));
        let error = handle.reload(without).unwrap_err();
        assert_matches!(error, ReloadError::Config(_), "the node is not on the roster: {error}");
        let mut another = fixture.config(AUTH, FAST_RECONNECT);
        another.replica_id = Some(ReplicaId(1));
        let refusal = handle.reload(another).unwrap_err();
        assert_eq!(refusal, ReloadError::Fixed("cluster.replica_id"));
        assert!(refusal.to_string().ends_with("a host name that has changed?"), "{refusal}");
        for _ in 0..20 {
            for replica in &mut replicas {
                replica.poll(Duration::ZERO);
            }
        }
        assert_eq!(handle.stats().keys, before);
        assert_eq!(replicas[0].links(), 2);
        assert_eq!(replicas[0].count(|seen| matches!(seen, Seen::Reloaded | Seen::Down(_))), 0);
    });
}

#[test]
fn the_roster_can_lose_and_gain_a_replica() {
    with_watchdog(|| {
        let (fixture, mut replicas) = connected(1, "");
        let without = || fixture.roster(AUTH, FAST_RECONNECT, |id| (id != 2).then_some(""));
        replicas[0].handle().reload(without()).unwrap();
        poll_until(&mut replicas, "the link to replica 2 is down", |all| {
            all[0].downs().count() == 1 && all[2].downs().count() >= 1
        });
        let down = replicas[0].downs().next().unwrap();
        assert_eq!(
            (down.peer.replica, down.reason),
            (ReplicaId(2), DownReason::Ended(GoodbyeReason::OPERATOR))
        );
        let at_peer = replicas[2].downs().next().unwrap();
        assert_eq!(at_peer.reason, DownReason::Left(GoodbyeReason::OPERATOR));
        assert_eq!(replicas[0].links(), 1, "the other one stays");
        let cause =
            replicas[0].handle().send(ReplicaId(2), &prepare(1, 0), Bytes::new()).unwrap_err().cause();
        assert_eq!(cause, SendCause::NotConnected);

        // If the acceptor removes the dialer, it rejects the dialer's next attempt.
        replicas[1]
            .handle()
            .reload(fixture.roster(AUTH, FAST_RECONNECT, |id| (id != 0).then_some("")))
            .unwrap();
        poll_until(&mut replicas, "the dialer is rejected", |all| {
            all[1].refusals().any(|refusal| refusal.status == replink_frame::Status::NOT_ALLOWED)
        });
        assert_eq!(replicas[1].downs().next().unwrap().reason, DownReason::Ended(GoodbyeReason::OPERATOR));

        // Restoring the roster reconnects at once.
        replicas[1].handle().reload(fixture.config(AUTH, FAST_RECONNECT)).unwrap();
        replicas[0].handle().reload(fixture.config(AUTH, FAST_RECONNECT)).unwrap();
        poll_until(&mut replicas, "all are connected", |all| all.iter().all(|one| one.links() == 2));
    });
}

#[test]
fn reload_applies_the_limits() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let mut node = [Replica::start(
            &fixture,
            fixture.config(AUTH, FAST_RECONNECT),
            NodeOptions::new(ReplicaId(1)),
            1,
        )];
        // The limit comes first, because a successful handshake exempts its address from it.
        reload(&fixture, &mut node, &format!("{AUTH}\nmax_pending = 2\nmax_pending_per_address = 1"));
        let silent = fixture.raw(1, 1);
        poll_until(&mut node, "one handshake is pending", |node| node[0].handle().stats().pending == 1);
        let mut refused = fixture.raw(1, 1);
        assert!(poll_while(&mut node, || refused.is_over()));
        assert_eq!(node[0].handle().stats().closed_unread, 1);
        drop(silent);
        poll_until(&mut node, "no handshake is pending", |node| node[0].handle().stats().pending == 0);
        let endpoint = fixture.endpoint(0, 3);
        let link = poll_while(&mut node, || fixture.dial(&endpoint, 1, 1).unwrap());
        poll_until(&mut node, "the link is up", |node| node[0].links() == 1);
        // A new frame size limit applies only to new links.
        let smaller = fixture.config(AUTH, &format!("{FAST_RECONNECT}max_frame_size = \"1KiB\"\n"));
        node[0].handle().reload(smaller).unwrap();
        poll_until(&mut node, "the reload is applied", |node| {
            node[0].count(|seen| matches!(seen, Seen::Reloaded)) == 2
        });
        let large = || (prepare(1, 2000), Bytes::from(vec![0; 2000]));
        let send = |node: &Replica| node.handle().send(ReplicaId(0), &large().0, large().1);
        send(&node[0]).unwrap();
        drop(link);
        poll_until(&mut node, "the link is down", |node| node[0].links() == 0);
        let _link = poll_while(&mut node, || fixture.dial(&endpoint, 1, 1).unwrap());
        poll_until(&mut node, "the link is up again", |node| node[0].links() == 1);
        assert_matches!(send(&node[0]).unwrap_err().cause(), SendCause::Frame(_));
    });
}

#[test]
fn a_shutdown_sends_what_is_queued_and_then_says_goodbye() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let options = NodeOptions::new(ReplicaId(1));
        // The heartbeat timeout also limits the close, and a slow machine needs longer than its default.
        let link = format!("{FAST_RECONNECT}heartbeat_timeout = '1h'");
        let mut node = [Replica::start(&fixture, fixture.config(AUTH, &link), options, 3)];
        let endpoint = fixture.endpoint(0, 3);
        let (sender, mut receiver) = poll_while(&mut node, || fixture.dial(&endpoint, 1, 1).unwrap());
        poll_until(&mut node, "the link is up", |node| node[0].links() == 1);
        let body = Bytes::from(vec![9; 500_000]);
        let handle = node[0].handle();
        for view in 0..60 {
            handle.send(ReplicaId(0), &prepare(view, body.len()), body.clone()).unwrap();
        }
        assert!(handle.stats().links[0].sent.queued_frames > 0, "some frames should be queued");
        handle.shutdown();
        poll_until(&mut node, "the node is closing its link", |node| node[0].links() == 0);
        let cause = handle.send(ReplicaId(0), &prepare(99, 0), Bytes::new()).unwrap_err().cause();
        assert_matches!(cause, SendCause::NotConnected | SendCause::Leaving);
        poll_while(&mut node, || {
            for view in 0..60 {
                let frame = receive(&mut receiver).unwrap().frame();
                assert_eq!((frame.header.view.get(), frame.body.len()), (view, 500_000));
            }
            let last = receive_control(&mut receiver);
            assert_eq!(last, ControlMessage::Goodbye(GoodbyeReason::SHUTDOWN));
            sender.goodbye(GoodbyeReason::SHUTDOWN).unwrap();
        });
        poll_until(&mut node, "all shards have stopped", |node| {
            node[0].shards.iter().all(replink_transport::node::Shard::is_stopped)
        });
        let reason = node[0].downs().next().unwrap().reason;
        assert_eq!(reason, DownReason::Ended(GoodbyeReason::SHUTDOWN));
        assert_eq!(node[0].count(|seen| matches!(seen, Seen::Stopped)), 3);
        assert_eq!(handle.reload(fixture.config(AUTH, FAST_RECONNECT)), Err(ReloadError::Stopping));
    });
}

/// H-13: version 1 has only one lane, but the shards would keep sending on the others.
#[test]
fn reload_cannot_switch_to_version_1_with_several_lanes() {
    with_watchdog(|| {
        let version_1 = format!("{AUTH}\nversion = 1\nmin_version = 1");
        for (link, is_fixed) in [("lanes = 2\n", true), ("", false)] {
            let fixture = ClusterFixture::new(2, "");
            let config = |auth: &str| fixture.config(auth, &format!("{FAST_RECONNECT}{link}"));
            let replica = Replica::start(&fixture, config(AUTH), NodeOptions::new(ReplicaId(0)), 2);
            let reloaded = replica.handle().reload(config(&version_1));
            let fixed = ReloadError::Fixed("cluster.auth.version where there are lanes");
            assert_eq!(reloaded, if is_fixed { Err(fixed) } else { Ok(()) });
        }
    });
}

#[test]
fn simultaneous_shutdown_stops_all_nodes_without_a_lost_link() {
    with_watchdog(|| {
        let (_fixture, mut replicas) = connected(2, "lanes = 2\n");
        for replica in &replicas {
            replica.handle().shutdown();
        }
        poll_until(&mut replicas, "all have stopped", |all| {
            all.iter().all(|one| one.shards.iter().all(replink_transport::node::Shard::is_stopped))
        });
        for replica in &replicas {
            assert_eq!((replica.ups().count(), replica.downs().count()), (4, 4));
            assert!(replica.downs().all(|down| !matches!(down.reason, DownReason::Lost(_))), "{replica:#?}");
        }
    });
}

/// Both ends say goodbye at once. A shard may read the peer's goodbye before it learns that its own node is
/// closing the link.
#[test]
fn crossed_goodbyes_do_not_delay_shutdown() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        // An end that misses the other's goodbye would wait for an hour.
        let link = format!("{FAST_RECONNECT}heartbeat_timeout = \"1h\"\n");
        let on_shard_1 = Placement::Function(Arc::new(|_| 1));
        let mut replicas: Vec<Replica> = (0..2)
            .map(|id| {
                let options = NodeOptions::new(ReplicaId(id)).placement(on_shard_1.clone());
                Replica::start(&fixture, fixture.config(AUTH, &link), options, 2)
            })
            .collect();
        poll_until(&mut replicas, "the nodes are linked", |replicas| {
            replicas.iter().all(|replica| replica.ups().count() == 1)
        });
        replicas[1].handle().shutdown();
        for _ in 0..3 {
            replicas[1].poll(Duration::ZERO); // writes its goodbye to the socket
        }
        let (first, rest) = replicas[0].shards.split_at_mut(1);
        first[0].handle().shutdown();
        let mut events = rest[0].poll(Some(Duration::ZERO)).unwrap();
        let _ = first[0].poll(Some(Duration::ZERO)).unwrap(); // shard 0 also closes, and notifies shard 1
        while events.next().is_some() {} // shard 1 reads the goodbye
        poll_until(&mut replicas, "all have stopped", |replicas| {
            replicas.iter().all(|replica| replica.handle().is_stopped())
        });
    });
}

/// The reload must abort the dial to the old address, which would otherwise last until the handshake timeout.
#[test]
fn a_corrected_address_is_dialed_at_once() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        silent.set_nonblocking(true).unwrap();
        let right = fixture.config(&format!("{AUTH}\nhandshake_timeout = \"1h\""), FAST_RECONNECT);
        let mut wrong = right.clone();
        wrong.nodes[1].address = Address::Ip(silent.local_addr().unwrap());
        let mut replicas: Vec<_> = [(0, wrong), (1, right.clone())]
            .map(|(id, config)| Replica::start(&fixture, config, NodeOptions::new(ReplicaId(id)), 1))
            .into();
        let mut dialed = None;
        poll_until(&mut replicas, "the node dials the wrong address", |_| {
            dialed = dialed.take().or_else(|| silent.accept().ok());
            dialed.is_some()
        });
        replicas[0].handle().reload(right).unwrap();
        poll_until(&mut replicas, "the link is up", |replicas| replicas[0].links() == 1);
    });
}

/// Replica 1 has moved to another machine, but the old instance is still running.
#[test]
fn reload_probes_the_new_address_of_a_linked_peer() {
    with_watchdog(|| {
        let (fixture, mut replicas, moved) = replaced();
        replicas[0].handle().reload(moved).unwrap();
        let is_duplicate =
            |warning: &Warning| matches!(warning, Warning::Mesh(MeshWarning::Duplicate { .. }));
        poll_until(&mut replicas, "the duplicate is reported", |all| all[0].warnings().any(is_duplicate));
        assert_eq!(replicas[0].downs().count(), 0, "the existing link must stay up");
        drop(replicas.remove(1));
        poll_until(&mut replicas, "the new one is linked", |all| {
            all[0].ups().last().is_some_and(|up| up.address == fixture.address(2))
        });
    });
}

/// A node that was given its listener ignores the configured listen address.
#[test]
fn listen_address_is_fixed_only_if_the_node_bound_it() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let config = |port: u16| {
            let mut config = fixture.config(AUTH, FAST_RECONNECT);
            config.listen = Some(Address::Ip(([127, 0, 0, 1], port).into()));
            config
        };
        let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let options = || NodeOptions::new(ReplicaId(0));
        let bound = Node::bind(config(0), options()).unwrap().into_shards(1).unwrap();
        let given =
            Node::with_listener(config(0), options(), fixture.listener(0)).unwrap().into_shards(1).unwrap();
        let fixed = ReloadError::Fixed("the address that this replica listens on");
        assert_eq!(bound[0].handle().reload(config(free)), Err(fixed));
        assert_eq!(given[0].handle().reload(config(free)), Ok(()));
        assert_eq!(given[0].handle().reload(config(0)), Ok(()), "a later reload is accepted too");
    });
}
