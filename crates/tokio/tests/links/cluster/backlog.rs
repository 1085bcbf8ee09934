//! Tests of a follower that lags while `majority` commits without it (M-63).
//!
//! `A` leads, `B` answers at once, and `C` takes nothing until all entries are committed.

use std::assert_matches;
use std::sync::atomic::AtomicBool;
use std::thread;

use replink_requests::{Messenger, Received as Item};
use replink_tests::drivers;
use replink_transport::Shard;

use super::*;

const ENTRY_LEN: usize = 16 * 1024;

/// The number of entries that fill the backlog.
const BACKLOG: usize = (4 << 20) / (ENTRY_LEN + 64);

/// So many entries overflow the backlog and the follower's window together. That of a `Messenger` has 8 MiB.
const TOO_MANY: usize = 4 * BACKLOG;

/// A request that the follower answers last. The end of a session would fail it.
const HELD: Bytes = Bytes::from_static(b"held");

/// What the follower has received from the leader.
#[derive(PartialEq, Eq, Debug)]
enum Seen {
    Entry(usize),
    Down,
    Up,
}

impl Seen {
    fn entry(payload: &Bytes) -> Self {
        Self::Entry(u64::from_le_bytes(*payload.first_chunk().unwrap()).try_into().unwrap())
    }
}

/// Takes items until a message arrives, and then answers [`HELD`].
async fn follow(incoming: &mut Incoming) -> Vec<Seen> {
    let (_, held) = request(incoming).await;
    let mut seen = Vec::new();
    loop {
        match incoming.recv().await.unwrap() {
            Received::Request(entry, _) => seen.push(Seen::entry(&entry)),
            Received::PeerDown(A) => seen.push(Seen::Down),
            Received::PeerUp(A) => seen.push(Seen::Up),
            Received::Message(..) => break,
            other => panic!("the follower got {other:?}"),
        }
    }
    held.reply(&HELD).await.unwrap();
    seen
}

/// Like [`follow`], but also reports the first `PeerUp`. It takes nothing while `is_stalled`, and stops the
/// node at the end.
fn follow_as_messenger(mut shard: Shard, is_stalled: &AtomicBool) -> Vec<Seen> {
    let mut messenger = Messenger::new(&mut shard);
    let (mut held, mut seen, mut is_done) = (None, Vec::new(), false);
    while !shard.is_stopped() {
        messenger.flush();
        let events = shard.poll(Some(Duration::from_millis(1))).unwrap();
        messenger.handle_events(events, |_| {});
        while !is_stalled.load(Ordering::Relaxed)
            && let Some(item) = messenger.recv()
        {
            match item {
                _ if is_done => {}
                Item::Request(payload, request) if payload == HELD => held = Some(request),
                Item::Request(entry, request) => {
                    seen.push(Seen::entry(&entry));
                    messenger.refuse(request);
                }
                Item::PeerDown(A) => seen.push(Seen::Down),
                Item::PeerUp(A) => seen.push(Seen::Up),
                Item::Message(..) => {
                    messenger.reply(held.take().unwrap(), HELD).unwrap();
                    messenger.shutdown(LONG);
                    is_done = true;
                }
                _ => {}
            }
        }
    }
    seen
}

async fn commit(leader: &Cluster, number: usize) {
    leader.request_all(&numbered(number, ENTRY_LEN)).majority(|_, _| true).await.unwrap();
}

/// Commits [`TOO_MANY`] entries, and one more once the leader has heard of the loss. `follower` is first
/// polled in between.
async fn outrun<T>((leader, incoming): &mut Replica, follower: impl Future<Output = T>) -> T {
    let mut held = leader.request(C, &HELD).into_future().boxed_local();
    assert!((&mut held).now_or_never().is_none());
    for number in 0..TOO_MANY {
        commit(leader, number).await;
    }
    let lead = async {
        assert_matches!(incoming.recv().await, Some(Received::PeerDown(C)));
        assert_matches!(incoming.recv().await, Some(Received::PeerUp(C)));
        commit(leader, TOO_MANY).await;
        leader.send(C, &Bytes::new()).await.unwrap();
        assert_eq!(held.await.unwrap(), HELD);
    };
    futures_util::future::join(lead, follower).await.1
}

/// Checks that the follower of [`outrun`] got at least the backlog, then the report, and then the last entry.
fn assert_one_gap(seen: &[Seen]) {
    let (before, after) = seen.split_at(seen.len() - 3);
    assert!((BACKLOG..TOO_MANY).contains(&before.len()), "{seen:?}");
    assert_eq!(before, (0..before.len()).map(Seen::Entry).collect::<Vec<_>>());
    assert_eq!(after, [Seen::Down, Seen::Up, Seen::Entry(TOO_MANY)]);
}

#[test]
fn lagging_follower_gets_the_backlog_in_order() {
    run(|| async {
        for link in ["", TWO_LANES] {
            let (_fixture, [(a, mut a_incoming), (_b, b_incoming), (_c, mut c_incoming)]) =
                connected(link, |options| options.receive_window(SMALL_WINDOW)).await;
            tokio::spawn(echo(b_incoming));
            for number in 0..BACKLOG {
                if number % 2 == 0 {
                    commit(&a, number).await;
                } else {
                    // A caller that counts its own quorum leaves the request behind too.
                    let (peer, reply) = a.request_all(&numbered(number, ENTRY_LEN)).next().await.unwrap();
                    assert!(peer == B && reply.is_ok());
                }
            }
            a.try_send(C, &Bytes::new()).unwrap();
            for number in 0..BACKLOG {
                assert_eq!(Seen::entry(&request(&mut c_incoming).await.0), Seen::Entry(number));
            }
            assert_eq!(message(&mut c_incoming).await, "");
            assert!(a_incoming.recv().now_or_never().is_none());
        }
    });
}

#[test]
fn both_ends_hear_of_a_gap_and_the_session_continues() {
    run(|| async {
        for link in ["", TWO_LANES] {
            let (_fixture, [mut a, (_b, b_incoming), (_c, mut c_incoming)]) =
                connected(link, |options| options.receive_window(SMALL_WINDOW)).await;
            tokio::spawn(echo(b_incoming));
            assert_one_gap(&outrun(&mut a, follow(&mut c_incoming)).await);
        }
    });
}

#[test]
fn messenger_hears_of_a_gap() {
    run(|| async {
        let fixture = ClusterFixture::new(3, "");
        let node =
            Node::with_listener(config(&fixture, ""), NodeOptions::new(C), fixture.listener(C.0)).unwrap();
        let is_stalled = Arc::new(AtomicBool::new(true));
        let follower = thread::spawn({
            let is_stalled = Arc::clone(&is_stalled);
            move || follow_as_messenger(drivers::shards(node, 1).remove(0), &is_stalled)
        });
        let mut a: Replica = Cluster::start(config(&fixture, ""), options(&fixture, A)).await.unwrap();
        let (_b, b_incoming) = Cluster::start(config(&fixture, ""), options(&fixture, B)).await.unwrap();
        tokio::spawn(echo(b_incoming));
        for _ in [B, C] {
            assert_matches!(a.1.recv().await, Some(Received::PeerUp(_)));
        }

        outrun(&mut a, async { is_stalled.store(false, Ordering::Relaxed) }).await;
        until(|| follower.is_finished()).await;
        let seen = follower.join().unwrap();
        assert_eq!(seen[0], Seen::Up);
        assert_one_gap(&seen[1..]);
    });
}
