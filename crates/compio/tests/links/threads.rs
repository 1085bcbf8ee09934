//! Wake-ups between threads. The waker of a compio task has two hazards on a thread other than its own: it
//! spins while its runtime has 64 wake-ups pending, and it aborts the process if the calling thread unwinds.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::mpsc::{Sender, channel};
use std::task::{Poll, Waker};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use compio::runtime::{Runtime, spawn};
use compio::time::sleep;
use replink_compio::AsyncShard;
use replink_tests::alone::alone;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, Replica, poll_until, prepare};
use replink_tests::waiting_call::Call;
use replink_tests::watchdog::{TEST_TIME_MAX, with_watchdog};
use replink_transport::{Config, Node, NodeOptions, ReplicaId, Shard};

use crate::support::{PATIENT, endpoint, join, link_by_hand, on_each_driver, sized, wait_until};

/// The wake-ups from other threads that a runtime holds by default.
const SYNC_QUEUE_SIZE: usize = 64;

/// `[cluster.link]` settings under which no timer wakes an idle shard.
const SILENT: &str = "heartbeat_interval = \"0s\"\nheartbeat_timeout = \"1h\"\n";

const PEER: ReplicaId = ReplicaId(0);

fn shards(fixture: &ClusterFixture, config: &Config, count: usize) -> Vec<Shard> {
    // A panic can take seconds to print its backtrace. A ping on behalf of the busy shard would meanwhile
    // write its queued frames.
    let options = NodeOptions::new(ReplicaId(1)).busy_max(Duration::ZERO);
    let node = Node::with_listener(config.clone(), options, fixture.listener(1));
    node.unwrap().into_shards(count).unwrap()
}

async fn drive(shard: Shard) {
    let mut shard = AsyncShard::new(shard).unwrap();
    while !shard.shard().is_stopped() {
        let mut events = shard.poll(None).await.unwrap();
        while events.next().is_some() {}
    }
}

/// Runs `future` as a task of a new thread's runtime, and returns once that task waits.
async fn wait_on_new_thread<T: Send + 'static>(
    future: impl AsyncFnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let (waits, is_waiting) = channel();
    let thread = thread::spawn(move || {
        let task = async move {
            let mut future = pin!(future());
            poll_fn(|context| {
                let poll = future.as_mut().poll(context);
                let _ = waits.send(poll.is_pending());
                poll
            })
            .await
        };
        Runtime::new().unwrap().block_on(async { spawn(task).await.unwrap() })
    });
    wait_until(|| is_waiting.try_recv().inspect(|&is_pending| assert!(is_pending)).is_ok()).await;
    thread
}

/// Drops `value` while a task unwinds.
async fn drop_in_a_panic<T: 'static>(value: T) {
    let task = spawn(async move {
        let _value = value;
        panic!("this task fails on purpose");
    });
    assert!(task.await.is_err());
}

/// Starts a task that never ends, and sends its waker to `wakers`.
fn spawn_idle_task(wakers: Sender<Waker>) {
    spawn(async move {
        wakers.send(poll_fn(|context| Poll::Ready(context.waker().clone())).await).unwrap();
        pending::<()>().await;
    })
    .detach();
}

/// Two threads that waited for each other's runtime in this way would never go on.
#[test]
fn queueing_does_not_wait_for_the_runtime_of_the_shard() {
    on_each_driver(async |_| {
        let fixture = ClusterFixture::new(2, "");
        let config = fixture.config(AUTH, SILENT);
        let shard = shards(&fixture, &config, 1).remove(0);
        let node = shard.handle();
        let _polling = spawn(drive(shard));
        let mut link = endpoint(&config, 0).dial(ReplicaId(1), [fixture.address(1)]).await.unwrap();
        node.when_up(PEER, 0).await.unwrap();
        let (waker_sender, wakers) = channel();
        for _ in 0..SYNC_QUEUE_SIZE {
            spawn_idle_task(waker_sender.clone());
        }
        sleep(Duration::from_millis(50)).await; // The shard's task begins to wait.
        let mut tasks = Vec::new();
        wait_until(|| {
            tasks.extend(wakers.try_iter());
            tasks.len() == SYNC_QUEUE_SIZE
        })
        .await;

        let (done, is_done) = channel();
        thread::spawn(move || {
            tasks.into_iter().for_each(Waker::wake);
            let _ = done.send(node.queue(PEER, &prepare(7, 0), ""));
        });
        // This blocks the runtime, which therefore takes none of the wake-ups.
        let queued = is_done.recv_timeout(TEST_TIME_MAX / 4);
        queued.expect("`queue` waits for the runtime").unwrap();
        assert!(link.receive().await.unwrap() == sized(7, 0));
    });
}

#[test]
fn a_panic_of_one_shard_stops_the_shard_of_another_thread() {
    alone(None, || {
        on_each_driver(async |_| {
            let fixture = ClusterFixture::new(2, "");
            let [first, second] = shards(&fixture, &fixture.config(AUTH, SILENT), 2).try_into().unwrap();
            let node = first.handle();
            let other = wait_on_new_thread(async || drive(second).await).await;
            sleep(Duration::from_millis(50)).await; // Its first poll only yields.
            drop_in_a_panic(first).await;
            join(other).await;
            assert_eq!((node.is_stopped(), node.lost_shard()), (true, Some(0)));
        });
    });
}

#[test]
fn a_panic_of_a_shard_ends_the_waits_of_other_threads() {
    alone(None, || {
        on_each_driver(async |_| {
            let fixture = ClusterFixture::new(2, "");
            let config = fixture.config(AUTH, &format!("{SILENT}lanes = 2"));
            let mut shard = AsyncShard::new(shards(&fixture, &config, 1).remove(0)).unwrap();
            let node = shard.shard().handle();
            let (dialer, address) = (endpoint(&config, 0), fixture.address(1));
            let _link = spawn(async move { dialer.dial(ReplicaId(1), [address]).await });
            while node.link(PEER, 0).is_none() {
                shard.poll(None).await.unwrap();
            }
            // The shard is not polled again, so this frame stays in the queue.
            let sender = node.sender(PEER, 0).unwrap();
            sender.queue(&prepare(0, 0), "").unwrap();

            let for_room = wait_on_new_thread(async move || sender.when_drained().await).await;
            let for_link = wait_on_new_thread(async move || node.when_up(PEER, 1).await.map(drop)).await;
            drop_in_a_panic(shard).await;
            assert!(join(for_room).await.is_err());
            assert!(join(for_link).await.is_err());
        });
    });
}

#[test]
fn a_panic_of_the_task_that_has_a_link_wakes_the_dialer_on_another_thread() {
    alone(None, || {
        on_each_driver(async |_| {
            let fixture = ClusterFixture::new(2, "");
            let config = fixture.config(AUTH, PATIENT);
            let endpoint = endpoint(&config, 1);
            let (link, _sender, _receiver) = link_by_hand(&fixture, &config, &endpoint).await;
            let dialer = wait_on_new_thread(async move || endpoint.link_needed(PEER).await).await;
            drop_in_a_panic(link).await;
            join(dialer).await;
        });
    });
}

/// Each shard serves 256 tasks of the other thread. If it woke them all at once, both threads could wait for
/// each other's runtime.
#[test]
fn many_tasks_of_two_threads_wait_for_room_on_each_others_lane() {
    for call in Call::ALL {
        wait_for_room_on_each_others_lane(call);
    }
}

fn wait_for_room_on_each_others_lane(call: Call) {
    const TASKS: usize = 256;
    const FRAMES_PER_TASK: usize = 20;
    with_watchdog(move || {
        let fixture = ClusterFixture::new(2, "");
        let config = fixture.config(AUTH, &format!("{SILENT}lanes = 2\nsend_queue_frames = 16"));
        let shards = shards(&fixture, &config, 2);
        let node = shards[0].handle();
        for shard in shards {
            let (node, other_lane) = (shard.handle(), 1 - shard.lane());
            let stream = move || {
                let node = node.clone();
                async move {
                    for _ in 0..FRAMES_PER_TASK {
                        call.send(&node, (PEER, other_lane), &prepare(0, 0), "").await.unwrap();
                    }
                }
            };
            thread::spawn(move || {
                Runtime::new().unwrap().block_on(async {
                    (0..TASKS).for_each(|_| spawn(stream()).detach());
                    spawn(drive(shard)).await.unwrap();
                });
            });
        }
        let mut peer = [Replica::start(&fixture, config, NodeOptions::new(PEER), 1)];
        poll_until(&mut peer, "every frame has arrived", |peer| {
            peer[0].frames().count() == 2 * TASKS * FRAMES_PER_TASK
        });
        node.shutdown();
    });
}
