//! A close that runs out of time while a shard's task blocks its runtime, which therefore reports no input.

use std::sync::mpsc;
use std::thread;

use bytes::Bytes;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, poll_until, prepare};
use replink_tests::watchdog::with_watchdog;
use replink_tokio::into_shards;
use replink_transport::frame::{GoodbyeReason, ReplicaId};
use replink_transport::mesh::{DownReason, Loss};
use replink_transport::node::{Event, Node, NodeOptions};
use tokio::runtime::Builder;

/// Without heartbeats, the timeout limits only the close.
const LINK: &str = "lanes = 2\nheartbeat_interval = \"0s\"\nheartbeat_timeout = \"300ms\"\n";

/// Shuts a node down while its shard 1 blocks, and its peer has sent `frames` to that shard. Returns the
/// reason that this shard reports.
fn reason_of_blocked_shard(frames: u32) -> DownReason {
    let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
    let fixture = ClusterFixture::new(2, "");
    let config = fixture.config(AUTH, &format!("{FAST_RECONNECT}{LINK}"));
    let mut peer = [Replica::start(&fixture, config.clone(), NodeOptions::new(ReplicaId(0)), 1)];
    let node = Node::with_listener(config, NodeOptions::new(ReplicaId(1)), fixture.listener(1)).unwrap();
    let [mut first, mut second] = into_shards(node, 2).unwrap().try_into().unwrap();
    let handle = first.handle();
    let first = thread::spawn(move || runtime().block_on(first.run(|_| ())).unwrap());
    let (tell_up, is_up) = mpsc::channel();
    let (resume, is_resumed) = mpsc::channel();
    let serve = async move {
        loop {
            let mut events = second.poll().await.unwrap();
            let mut has_come_up = false;
            while let Some(event) = events.next() {
                match event {
                    Event::Up(_) => has_come_up = true,
                    Event::Down(down) => return down.reason,
                    Event::Frame { .. } => panic!("a frame was delivered after the link's end"),
                    _ => {}
                }
            }
            if has_come_up {
                tell_up.send(()).unwrap();
                is_resumed.recv().unwrap();
            }
        }
    };
    let second = thread::spawn(move || runtime().block_on(serve));
    poll_until(&mut peer, "both lanes are up", |peer| peer[0].links() == 2 && is_up.try_recv().is_ok());
    for view in 0..frames {
        peer[0].handle().send((ReplicaId(1), 1), &prepare(view, 0), Bytes::new()).unwrap();
    }
    handle.shutdown();
    poll_until(&mut peer, "shard 0 has stopped", |peer| first.is_finished() && peer[0].links() == 0);
    resume.send(()).unwrap();
    second.join().unwrap()
}

#[test]
fn blocked_shard_reports_a_loss_only_for_an_unread_frame() {
    with_watchdog(|| {
        assert_eq!(reason_of_blocked_shard(0), DownReason::Ended(GoodbyeReason::SHUTDOWN));
        assert_eq!(reason_of_blocked_shard(1), DownReason::Lost(Loss::Unfinished));
    });
}
