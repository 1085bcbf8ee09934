//! Tests of `NodeOptions::poll_bytes` on real sockets. The simulation counts the bytes that a poll reads,
//! because a shard on a busy machine falls behind, and then reads more.

use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, Seen, poll_until, prepare};
use replink_tests::watchdog::with_watchdog;
use replink_transport::NodeOptions;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

const MIB: u64 = 1024 * 1024;

/// With [`BODY`], these are more than the sockets hold.
const FRAMES: u32 = 256;
static BODY: [u8; 100_000] = [7; 100_000];

/// Returns two linked replicas that have no timer for a long time, so that none hides a missed wake-up.
fn linked(poll_bytes: usize, link: &str) -> [Replica; 2] {
    let fixture = ClusterFixture::new(2, "");
    let link = format!("{FAST_RECONNECT}heartbeat_interval = \"10m\"\nheartbeat_timeout = \"1h\"\n{link}");
    let mut replicas = [0, 1].map(|id| {
        let options = NodeOptions::new(ReplicaId(id)).poll_bytes(poll_bytes);
        Replica::start(&fixture, fixture.config(AUTH, &link), options, 1)
    });
    poll_until(&mut replicas, "both are linked", |all| all.iter().all(|replica| replica.ups().count() == 1));
    replicas
}

fn queue_stream(sender: &Replica) {
    let peer = ReplicaId(1 - sender.id.0);
    for view in 0..FRAMES {
        sender.handle().queue(peer, &prepare(view, BODY.len()), Bytes::from_static(&BODY)).unwrap();
    }
}

fn assert_stream_is_whole(receiver: &Replica) {
    let views: Vec<_> = receiver.frames().map(|(_, _, frame)| frame.header.view.get()).collect();
    assert_eq!(views, (0..FRAMES).collect::<Vec<_>>());
}

/// Polls `replica` as an outer event loop does, until `is_done`.
fn run_event_loop(replica: &mut Replica, is_done: impl Fn(&Replica) -> bool) {
    while !is_done(replica) {
        let shard = &replica.shards[0];
        let mut descriptors = [PollFd::new(shard, PollFlags::IN)];
        let timeout = Timespec::try_from(shard.timeout().unwrap()).unwrap();
        let _interrupted = poll(&mut descriptors, Some(&timeout));
        replica.poll(Duration::ZERO);
    }
}

/// The sender shuts down while its whole stream is still queued.
#[test]
fn an_event_loop_never_sleeps_on_work_that_a_poll_has_left() {
    with_watchdog(|| {
        for poll_bytes in [0, 256 * 1024] {
            let fixture = ClusterFixture::new(2, "");
            let config = fixture.config(AUTH, "heartbeat_interval = \"10m\"\nheartbeat_timeout = \"1h\"\n");
            let start = |id| {
                let options = NodeOptions::new(ReplicaId(id)).poll_bytes(poll_bytes);
                Replica::start(&fixture, config.clone(), options, 1)
            };
            let (mut sender, mut receiver) = (start(0), start(1));
            let sending = thread::spawn(move || {
                run_event_loop(&mut sender, |sender| sender.ups().count() == 1);
                queue_stream(&sender);
                sender.handle().shutdown();
                run_event_loop(&mut sender, |sender| sender.count(|seen| matches!(seen, Seen::Stopped)) == 1);
            });
            run_event_loop(&mut receiver, |receiver| receiver.downs().count() == 1);
            assert_stream_is_whole(&receiver);
            drop(receiver);
            sending.join().unwrap();
        }
    });
}

#[test]
fn a_poll_exceeds_the_limit_by_at_most_one_write() {
    for link in ["", "sealed = \"off\"\n"] {
        for poll_bytes in [0, 256 * 1024] {
            let began = Instant::now();
            let mut replicas = linked(poll_bytes, link);
            queue_stream(&replicas[0]);
            let mut written_before = replicas[0].handle().stats().sent().written_bytes;
            poll_until(&mut replicas, "the stream has arrived", |replicas| {
                let [sender, receiver] = replicas else { unreachable!() };
                let written = sender.handle().stats().sent().written_bytes;
                // A busy link pings once a second (C-2). A ping and a pong each cause one more write.
                let writes = if began.elapsed() < Duration::from_secs(1) { 1 } else { 3 };
                let limit = poll_bytes as u64 + writes * MIB;
                assert!(written - written_before <= limit, "{written_before} to {written}");
                written_before = written;
                receiver.frames().count() == FRAMES as usize || receiver.downs().count() > 0
            });
            assert_stream_is_whole(&replicas[1]);
        }
    }
}

/// A goodbye is written like a ping and a pong, and a test can choose its moment.
#[test]
fn a_control_frame_causes_only_one_more_write() {
    let [mut sender, _receiver] = linked(0, "");
    queue_stream(&sender);
    let writes_before = sender.handle().stats().sent().writes;
    sender.handle().shutdown();
    sender.poll(Duration::ZERO);
    let stats = sender.handle().stats();
    assert!(stats.links.is_empty(), "the goodbye is queued");
    assert!(stats.sent().writes - writes_before <= 2, "{:?}", stats.sent());
}
