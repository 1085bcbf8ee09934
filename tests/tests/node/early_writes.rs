//! Tests of when `queue` writes small frames without waiting for the shard's next poll.

use std::thread;
use std::time::Duration;

use replink_frame::ReplicaId;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, poll_until, prepare, start_all};
use replink_transport::node::{Handle, LinkSender};

const FOLLOWER: ReplicaId = ReplicaId(1);

/// Two linked replicas without heartbeats, so that only the test causes writes.
struct Pair {
    replicas: Vec<Replica>,
    leader: Handle,
    sender: LinkSender,
    _fixture: ClusterFixture,
}

impl Pair {
    fn new(lanes: usize) -> Self {
        let fixture = ClusterFixture::new(2, "");
        let link = format!("{FAST_RECONNECT}heartbeat_interval = \"0s\"\nlanes = {lanes}\n");
        let mut replicas = start_all(&fixture, AUTH, &link, 1);
        poll_until(&mut replicas, "the links are up", |all| all.iter().all(|one| one.ups().count() == lanes));
        let leader = replicas[0].handle();
        let sender = leader.sender(FOLLOWER, 0).unwrap();
        Self { replicas, leader, sender, _fixture: fixture }
    }

    /// Polls until the leader's last poll has yielded a frame.
    fn acknowledge(&mut self) {
        let before = self.replicas[0].frames().count();
        self.replicas[1].handle().send(ReplicaId(0), &prepare(0, 0), "").unwrap();
        poll_until(&mut self.replicas, "the leader has the frame", |all| all[0].frames().count() > before);
    }

    /// Polls until the follower has `count` frames and the leader's queue is empty.
    fn deliver(&mut self, count: usize) {
        poll_until(&mut self.replicas, "the frames have arrived", |all| {
            all[1].frames().count() == count && all[0].handle().stats().links[0].sent.queued_frames == 0
        });
    }

    fn queued_frames(&self) -> usize {
        self.leader.stats().links[0].sent.queued_frames
    }
}

fn queue(leader: &Handle, views: impl IntoIterator<Item = u32>, body_len: usize) {
    for view in views {
        leader.queue(FOLLOWER, &prepare(view, body_len), vec![1; body_len]).unwrap();
    }
}

#[test]
fn the_first_32_responses_of_each_poll_are_written_early() {
    let mut pair = Pair::new(1);
    for first in [0, 100] {
        pair.acknowledge();
        queue(&pair.leader, first..first + 31, 1024);
        assert_eq!(pair.queued_frames(), 31);
        queue(&pair.leader, [first + 31], 1024);
        assert_eq!(pair.queued_frames(), 0);
        let arrived = first as usize + 32;
        poll_until(&mut pair.replicas[1..], "they have arrived", |all| all[0].frames().count() == arrived);
        queue(&pair.leader, first + 32..first + 100, 1024);
        assert_eq!(pair.queued_frames(), 68, "the rest waits for the next poll");
        pair.deliver(first as usize + 100);
    }
    assert!(pair.replicas[1].frames().map(|(_, _, frame)| frame.header.view.get()).eq(0..200));
}

#[test]
fn a_link_sender_writes_early_except_in_queue_all() {
    let mut pair = Pair::new(1);
    pair.acknowledge();
    pair.sender.queue_all((0..40).map(|view| (prepare(view, 0), ""))).unwrap();
    assert_eq!(pair.queued_frames(), 40);
    pair.deliver(40);
    pair.acknowledge();
    (0..40).for_each(|view| pair.sender.queue(&prepare(view, 0), "").unwrap());
    assert_eq!(pair.queued_frames(), 8);
}

#[test]
fn nothing_is_written_early_after_a_poll_without_frames() {
    let mut pair = Pair::new(1);
    pair.acknowledge();
    pair.replicas[0].poll(Duration::ZERO);
    queue(&pair.leader, 0..100, 0);
    assert_eq!(pair.queued_frames(), 100);
}

#[test]
fn other_threads_do_not_write_early() {
    let mut pair = Pair::new(1);
    pair.acknowledge();
    let leader = pair.leader.clone();
    thread::spawn(move || queue(&leader, 0..100, 0)).join().unwrap();
    assert_eq!(pair.queued_frames(), 100);
    pair.deliver(100);
}

#[test]
fn large_frames_are_not_written_early() {
    let mut pair = Pair::new(1);
    pair.acknowledge();
    queue(&pair.leader, 0..100, 1025);
    assert_eq!(pair.queued_frames(), 100);
}

#[test]
fn a_shard_with_more_than_16_links_does_not_write_early() {
    for (lanes, left) in [(16, 8), (17, 40)] {
        let mut pair = Pair::new(lanes);
        pair.acknowledge();
        queue(&pair.leader, 0..40, 0);
        assert_eq!(pair.queued_frames(), left, "{lanes} links");
    }
}

#[test]
fn a_withdrawable_frame_is_not_written_early() {
    let mut pair = Pair::new(1);
    pair.acknowledge();
    queue(&pair.leader, 0..10, 0);
    let vote = pair.sender.queue_withdrawable(&prepare(1000, 0), "").unwrap();
    queue(&pair.leader, 10..100, 0);
    assert!(pair.sender.withdraw(vote));
    pair.deliver(100);
    assert!(pair.replicas[1].frames().map(|(_, _, frame)| frame.header.view.get()).eq(0..100));

    pair.acknowledge();
    queue(&pair.leader, 0..32, 0);
    assert_eq!(pair.queued_frames(), 0, "early writes resume once the queue has been flushed");
}
