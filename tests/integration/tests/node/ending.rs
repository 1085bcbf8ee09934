//! Tests of `Handle::end_link` on real sockets. The simulation calls it beside renewals, moves and hand-offs.

use std::assert_matches;
use std::time::Duration;

use replink_frame::{GoodbyeReason, ReplicaId};
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, Seen, poll_until, prepare, start_all};
use replink_tests::shard_threads::wait_until;
use replink_tests::watchdog::with_watchdog;
use replink_transport::mesh::{DownReason, Loss};
use replink_transport::node::Event;

/// The indices of the replica that ends the link and of its peer. Replica 0 dials.
const ROLES: [(usize, usize); 2] = [(0, 1), (1, 0)];

const ENDED: DownReason = DownReason::Lost(Loss::EndedByServer);

/// Starts two replicas with two shards each, and waits for their `lanes` links.
fn pair(auth: &str, lanes: usize) -> (ClusterFixture, Vec<Replica>) {
    let fixture = ClusterFixture::new(2, "");
    let link = format!("{FAST_RECONNECT}lanes = {lanes}\nheartbeat_timeout = '10m'\n");
    let mut replicas = start_all(&fixture, auth, &link, 2);
    await_ups(&mut replicas, lanes);
    (fixture, replicas)
}

fn await_ups(replicas: &mut [Replica], count: usize) {
    poll_until(replicas, "the links are up", |all| all.iter().all(|replica| replica.ups().count() == count));
}

fn await_reconnect(replicas: &mut [Replica], ups: usize) {
    await_ups(replicas, ups);
    poll_until(replicas, "both ends have a `Down`", |all| {
        all.iter().all(|replica| replica.downs().count() > 0)
    });
}

fn other(replica: &Replica) -> ReplicaId {
    ReplicaId(1 - replica.id.0)
}

fn send(from: &Replica, lane: u16, views: impl IntoIterator<Item = u32>) {
    for view in views {
        from.handle().send((other(from), lane), &prepare(view, 0), "").unwrap();
    }
}

fn views(replica: &Replica) -> Vec<u32> {
    replica.frames().map(|(_, _, frame)| frame.header.view.get()).collect()
}

fn reasons(replica: &Replica) -> Vec<DownReason> {
    replica.downs().map(|down| down.reason).collect()
}

/// Polls until the frame `bad` arrives, and ends its link in the middle of that poll.
fn refuse_in_the_loop(judge: &mut Replica, bad: u32) {
    let (handle, mut has_ended) = (judge.handle(), false);
    wait_until("the bad frame arrives", || {
        for shard in &mut judge.shards {
            let mut events = shard.poll(Some(Duration::ZERO)).unwrap();
            while let Some(event) = events.next() {
                match event {
                    Event::Frame { link, frame, .. } => {
                        let view = frame.header().view.get();
                        assert!(!has_ended, "frame {view} has followed the call");
                        has_ended = view == bad;
                        if has_ended {
                            handle.end_link(link);
                        }
                    }
                    Event::Up(up) => judge.seen.push(Seen::Up(up)),
                    Event::Down(down) => judge.seen.push(Seen::Down(down)),
                    _ => {}
                }
            }
        }
        has_ended
    });
}

#[test]
fn no_frame_follows_the_call_and_only_that_lane_reconnects() {
    with_watchdog(|| {
        for (judge, peer) in ROLES {
            let (_fixture, mut replicas) = pair(AUTH, 2);
            send(&replicas[peer], 1, 1..100);
            refuse_in_the_loop(&mut replicas[judge], 10);
            await_reconnect(&mut replicas, 3);
            send(&replicas[peer], 1, [100]);
            poll_until(&mut replicas, "a frame arrives", |all| all[judge].frames().count() > 0);

            assert_eq!(views(&replicas[judge]), [100]);
            assert_eq!(reasons(&replicas[judge]), [ENDED]);
            assert_eq!(reasons(&replicas[peer]), [DownReason::Left(GoodbyeReason::PROTOCOL_VIOLATION)]);
        }
    });
}

#[test]
fn a_link_without_goodbyes_closes_at_once() {
    with_watchdog(|| {
        for (judge, peer) in ROLES {
            let (_fixture, mut replicas) = pair(&format!("{AUTH}\nversion = 1\nmin_version = 1"), 1);
            let link = replicas[judge].ups().next().unwrap().link;
            replicas[judge].handle().end_link(link);
            await_reconnect(&mut replicas, 2);
            assert_eq!(reasons(&replicas[judge]), [ENDED]);
            assert_matches!(reasons(&replicas[peer])[..], [DownReason::Lost(_)]);
        }
    });
}

#[test]
fn queued_frames_still_arrive_and_a_pause_delays_no_down() {
    with_watchdog(|| {
        for (judge, peer) in ROLES {
            let (_fixture, mut replicas) = pair(AUTH, 1);
            let (handle, to) = (replicas[judge].handle(), other(&replicas[judge]));
            let _pause = handle.pause(to, 0);
            send(&replicas[peer], 0, 1..10);
            for view in 1..=3 {
                handle.queue(to, &prepare(view, 0), "").unwrap();
            }
            handle.end_link(handle.link(to, 0).unwrap());
            await_reconnect(&mut replicas, 2);
            assert_eq!(reasons(&replicas[judge]), [ENDED]);
            assert_eq!(views(&replicas[peer]), [1, 2, 3]);
            assert_eq!(replicas[judge].frames().count(), 0);
        }
    });
}
