//! Shards as tasks: whole nodes on loopback.

use std::cell::Cell;
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_tests::links::AUTH;
use replink_tests::nodes::{Ground, prepare};
use replink_tests::watchdog::watched;
use replink_tokio::{AsyncShard, into_shards};
use replink_transport::frame::ReplicaId;
use replink_transport::node::{Event, Handle, Node, NodeOptions};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::{LocalSet, spawn_local, yield_now};

/// Links that nothing happens on unless it is sent: what nobody is woken for shows.
const SILENT: &str = "heartbeat_interval = \"0s\"\nreconnect_min = \"5ms\"\nreconnect_max = \"50ms\"\n";

/// What a test sees of a node.
#[derive(Debug, PartialEq, Eq)]
enum Seen {
    Up,
    Down,
    /// A frame with this view.
    Frame(u32),
    Stopped,
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Runs `test` on a thread of its own, in a runtime of one thread, where tasks can be spawned that stay there.
fn on_one_thread<F: Future<Output = ()> + 'static>(test: impl FnOnce() -> F + Send + 'static) {
    watched(move || runtime().block_on(LocalSet::new().run_until(async move { test().await })));
}

fn shards(ground: &Ground, replica: u8, shards: usize, link: &str) -> Vec<AsyncShard> {
    let options = NodeOptions::new(ReplicaId(replica)).release(7);
    let node = Node::with_listener(ground.config(AUTH, link), options, ground.listener(replica)).unwrap();
    into_shards(node, shards).unwrap()
}

fn tell(seen: &UnboundedSender<Seen>, event: Event<'_>) {
    let _ = match event {
        Event::Up(_) => seen.send(Seen::Up),
        Event::Down(_) => seen.send(Seen::Down),
        Event::Frame { frame, .. } => seen.send(Seen::Frame(frame.header().view.get())),
        Event::Stopped => seen.send(Seen::Stopped),
        _ => Ok(()),
    };
}

/// Has a task poll this shard until the node is shut down.
fn start(mut shard: AsyncShard) -> (Handle, UnboundedReceiver<Seen>) {
    let (sender, seen) = unbounded_channel();
    let handle = shard.handle();
    tokio::spawn(async move { shard.run(|event| tell(&sender, event)).await.unwrap() });
    (handle, seen)
}

/// Two replicas, a task each, and connected.
async fn connected() -> [(Handle, UnboundedReceiver<Seen>); 2] {
    let ground = Ground::new(2, "");
    let mut both = [0, 1].map(|replica| start(shards(&ground, replica, 1, SILENT).remove(0)));
    for (_, seen) in &mut both {
        assert_eq!(seen.recv().await, Some(Seen::Up));
    }
    both
}

fn queue(handle: &Handle, to: u8, view: u32) {
    handle.queue(ReplicaId(to), &prepare(view, 5), "hello").unwrap();
}

/// The task that polls the shard sleeps; what another one of its thread queues wakes it.
#[test]
fn what_another_task_of_the_thread_queues_goes_out_at_once() {
    on_one_thread(|| async {
        let [(handle, _), (_, mut seen)] = connected().await;
        for view in 0..100 {
            queue(&handle, 1, view);
            assert_eq!(seen.recv().await, Some(Seen::Frame(view)));
        }
    });
}

#[test]
fn what_another_thread_queues_goes_out_at_once() {
    on_one_thread(|| async {
        let [(handle, _), (_, mut seen)] = connected().await;
        let (go_on, wait) = std::sync::mpsc::channel();
        let other = thread::spawn(move || {
            for view in wait {
                queue(&handle, 1, view);
            }
        });
        for view in 0..100 {
            go_on.send(view).unwrap();
            assert_eq!(seen.recv().await, Some(Seen::Frame(view)));
        }
        drop(go_on);
        other.join().unwrap();
    });
}

/// Whoever stops waiting, however often, sees each frame once, and in order.
#[test]
fn giving_up_waiting_loses_and_doubles_nothing() {
    on_one_thread(|| async {
        let ground = Ground::new(2, "");
        let (handle, _seen) = start(shards(&ground, 0, 1, SILENT).remove(0));
        let mut shard = shards(&ground, 1, 1, SILENT).remove(0);
        let sending = spawn_local(async move {
            for view in 0..2000 {
                while handle.queue(ReplicaId(1), &prepare(view, 100), vec![1; 100]).is_err() {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                if view % 50 == 0 {
                    yield_now().await;
                }
            }
        });
        let mut next = 0;
        while next < 2000 {
            // It is asked once and given up.
            tokio::select! {
                biased;
                events = shard.poll() => {
                    let mut events = events.unwrap();
                    // Not all are taken, either.
                    for _ in 0..3 {
                        if let Some(Event::Frame { frame, .. }) = events.next() {
                            assert_eq!(frame.header().view.get(), next);
                            next += 1;
                        }
                    }
                }
                () = yield_now() => {}
            }
        }
        sending.await.unwrap();
    });
}

#[test]
fn it_runs_until_the_node_is_shut_down() {
    on_one_thread(|| async {
        let [(handle, mut seen), _other] = connected().await;
        handle.shutdown();
        assert_eq!(seen.recv().await, Some(Seen::Down));
        assert_eq!(seen.recv().await, Some(Seen::Stopped));
        assert_eq!(seen.recv().await, None, "the task has ended");
        assert!(handle.is_stopped());
    });
}

/// A shard that always has something to do lets the other tasks of its thread have their turn.
#[test]
fn a_busy_shard_leaves_time_for_others() {
    on_one_thread(|| async {
        let [(handle, _seen), _other] = connected().await;
        let frames = Rc::new(Cell::new(0));
        let counted = Rc::clone(&frames);
        let flooding = spawn_local(async move {
            loop {
                while handle.queue(ReplicaId(1), &prepare(0, 64), vec![0; 64]).is_ok() {
                    counted.set(counted.get() + 1);
                }
                yield_now().await;
            }
        });
        for _ in 0..50 {
            let before = Instant::now();
            tokio::time::sleep(Duration::from_millis(2)).await;
            assert!(before.elapsed() < Duration::from_secs(2), "{:?}", before.elapsed());
        }
        flooding.abort();
        assert!(frames.get() > 1000, "{}", frames.get());
    });
}

/// The runtime waits for the links, and a ring waits by itself.
#[test]
fn a_node_that_is_to_have_io_uring_says_that_a_runtime_has_none() {
    let ground = Ground::new(2, "");
    let config = ground.config(AUTH, "driver = \"io_uring\"\n");
    let node = Node::with_listener(config, NodeOptions::new(ReplicaId(0)), ground.listener(0)).unwrap();
    let error = into_shards(node, 1).unwrap_err();
    assert!(error.to_string().contains("cluster.link.driver"), "{error}");
}

/// A task of [`tokio::spawn`] goes from thread to thread.
#[test]
fn any_task_of_a_runtime_of_several_threads_polls_it() {
    watched(|| {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let ground = Ground::new(2, "");
        let (zero, one) = (shards(&ground, 0, 2, SILENT), shards(&ground, 1, 1, SILENT));
        let handle = zero[0].handle();
        runtime.block_on(async move {
            for shard in zero {
                start(shard);
            }
            let (_, mut seen) = start(one.into_iter().next().unwrap());
            assert_eq!(seen.recv().await, Some(Seen::Up));
            let sending = tokio::spawn(async move {
                for view in 0..500 {
                    while handle.queue(ReplicaId(1), &prepare(view, 5), "hello").is_err() {
                        yield_now().await;
                    }
                    if view % 10 == 0 {
                        yield_now().await;
                    }
                }
            });
            for view in 0..500 {
                assert_eq!(seen.recv().await, Some(Seen::Frame(view)));
            }
            sending.await.unwrap();
        });
    });
}

/// Sockets take a few MiB at a time, and tell when there is room again.
#[test]
fn more_than_a_socket_takes_goes_out_when_there_is_room() {
    on_one_thread(|| async {
        let [(handle, _seen), (_, mut seen)] = connected().await;
        let body = Bytes::from(vec![7; 1 << 20]);
        spawn_local(async move {
            for view in 0..64 {
                let sender = handle.when_up(ReplicaId(1), 0).await.unwrap();
                while sender.queue(&prepare(view, body.len()), body.clone()).is_err() {
                    sender.when_room().await.unwrap();
                }
            }
        });
        for view in 0..64 {
            assert_eq!(seen.recv().await, Some(Seen::Frame(view)));
        }
    });
}

/// What has come meanwhile the runtime has not looked at either: its thread was busy with something else.
#[test]
fn a_runtime_that_was_kept_busy_takes_nobody_for_silent() {
    const LINK: &str = "heartbeat_interval = \"50ms\"\nheartbeat_timeout = \"400ms\"\n";
    watched(|| {
        let ground = Ground::new(2, "");
        let (zero, one) = (shards(&ground, 0, 1, LINK).remove(0), shards(&ground, 1, 1, LINK).remove(0));
        let (over, is_over) = tokio::sync::oneshot::channel::<()>();
        let peer = thread::spawn(move || {
            runtime().block_on(async {
                let (_handle, _seen) = start(one);
                let _ = is_over.await;
            });
        });
        runtime().block_on(async {
            let (handle, mut seen) = start(zero);
            assert_eq!(seen.recv().await, Some(Seen::Up));
            for _ in 0..3 {
                // The shard's task is woken before, and so runs before the runtime looks at any socket.
                thread::sleep(Duration::from_millis(700));
                queue(&handle, 1, 0);
                yield_now().await;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
            assert_eq!(seen.try_recv().ok(), None, "the link stays up");
        });
        over.send(()).unwrap();
        peer.join().unwrap();
    });
}

/// The runtime looks at other sockets as well while one peer sends more than is taken.
#[test]
fn a_peer_that_floods_the_shard_leaves_the_others_their_turn() {
    /// Frames of 64 KiB that the shard may take between two looks at all of its links.
    const FRAMES_MAX: u32 = 2_500;
    watched(|| {
        let ground = Ground::new(3, "");
        let flooded = Arc::new(AtomicU32::new(0));
        let over = Arc::new(AtomicBool::new(false));
        let mut peers = Vec::new();
        for replica in [1, 2] {
            let (mut shard, over) = (shards(&ground, replica, 1, SILENT).remove(0), Arc::clone(&over));
            let flooded = Arc::clone(&flooded);
            peers.push(thread::spawn(move || {
                runtime().block_on(async move {
                    let handle = shard.handle();
                    tokio::spawn(async move { shard.run(|_| {}).await.unwrap() });
                    let sender = handle.when_up(ReplicaId(0), 0).await.unwrap();
                    let body = Bytes::from(vec![0; 64 << 10]);
                    while !over.load(Ordering::Relaxed) {
                        if replica == 1 {
                            while sender.queue(&prepare(0, body.len()), body.clone()).is_ok() {}
                            let _ = tokio::time::timeout(Duration::from_millis(5), sender.when_room()).await;
                        } else {
                            queue(&handle, 0, flooded.load(Ordering::Relaxed));
                            tokio::time::sleep(Duration::from_millis(20)).await;
                        }
                    }
                });
            }));
        }
        let mut shard = shards(&ground, 0, 1, SILENT).remove(0);
        let (sender, mut waited) = unbounded_channel();
        let stop = over;
        runtime().block_on(async move {
            // Not the runtime's main task, behind which it always looks.
            tokio::spawn(async move {
                let taking = shard.run(|event| {
                    let Event::Frame { peer, frame, .. } = event else { return };
                    if peer == ReplicaId(1) {
                        flooded.fetch_add(1, Ordering::Relaxed);
                        thread::sleep(Duration::from_micros(100)); // slower than it comes
                    } else {
                        let _ = sender.send(flooded.load(Ordering::Relaxed) - frame.header().view.get());
                    }
                });
                taking.await.unwrap();
            });
            for _ in 0..5 {
                let frames = waited.recv().await.unwrap();
                assert!(frames < FRAMES_MAX, "{frames}");
            }
            // Before this replica goes: nobody queues anything for it then.
            stop.store(true, Ordering::Relaxed);
        });
        for peer in peers {
            peer.join().unwrap();
        }
    });
}
