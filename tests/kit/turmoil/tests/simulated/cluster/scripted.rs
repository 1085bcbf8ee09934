//! Scripted tests of two `Cluster`s, whose outcome depends on the time.

use std::assert_matches;
use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use replink_tests::warnings::Warnings;
use replink_tokio::transport::Event;
use replink_tokio::transport::config::{Address, ConfigBuilder};
use replink_tokio::turmoil::start_cluster;
use replink_tokio::{
    Bytes, Cluster, ClusterOptions, Config, ErrorKind, Incoming, Received, ReplicaId, Responder,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::{sleep, timeout};
use turmoil::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use turmoil::net::{TcpListener, TcpStream};

use super::hosts::{LATENCY, SECOND, address, config, host};

const A: ReplicaId = ReplicaId(0);
const B: ReplicaId = ReplicaId(1);

/// The port of `B`. Both replicas run on host 0, so that one task can use both.
const PORT: u16 = 7401;

/// The tasks that forward the relay's connections, oldest first.
type Connections = Arc<Mutex<Vec<AbortHandle>>>;

/// Runs `test` on host 0. On host 1, a relay forwards the connections from `A` to `B`.
fn simulate<F: Future<Output = ()> + 'static>(test: impl FnOnce(Connections) -> F) {
    let mut sim = turmoil::Builder::new()
        .rng_seed(0)
        .tick_duration(LATENCY / 2)
        .min_message_latency(LATENCY)
        .max_message_latency(LATENCY)
        .simulation_duration(120 * SECOND)
        .build();
    let connections = Connections::default();
    let test = test(Arc::clone(&connections));
    sim.host(host(1), move || relay(Arc::clone(&connections)));
    sim.client(host(0), async move {
        test.await;
        Ok(())
    });
    sim.run().unwrap();
}

async fn relay(connections: Connections) -> turmoil::Result {
    let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
    loop {
        let (near, _) = listener.accept().await?;
        let all = Arc::clone(&connections);
        let position = all.lock().unwrap().len();
        let task = tokio::spawn(async move {
            let is_replaced = || all.lock().unwrap().len() > position + 1;
            let (from_a, to_a) = near.into_split();
            let (from_b, to_b) = TcpStream::connect((host(0), PORT)).await?.into_split();
            tokio::try_join!(biased; forward(from_a, to_b, &is_replaced), forward(from_b, to_a, &is_replaced))
        });
        connections.lock().unwrap().push(task.abort_handle());
    }
}

/// Copies one direction of a connection. It is slow once a newer connection exists, so that a renewal takes a
/// while.
async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    is_replaced: impl Fn() -> bool,
) -> io::Result<()> {
    let mut buffer = vec![0; 64 * 1024];
    while let len @ 1.. = from.read(&mut buffer).await? {
        if is_replaced() {
            sleep(LATENCY).await;
        }
        to.write_all(&buffer[..len]).await?;
    }
    to.shutdown().await
}

/// Returns a roster in which `B` has the relay's address. A simulated replica listens on its own host
/// regardless.
fn relayed() -> ConfigBuilder {
    let relay: Address = format!("{}:{PORT}", host(1)).parse().unwrap();
    config(0).node(A, address(0)).node(B, relay)
}

/// Starts `A` and `B`, and waits until their link is up.
async fn pair(config: Config, adjust: impl Fn(ClusterOptions) -> ClusterOptions) -> [(Cluster, Incoming); 2] {
    let a = start_cluster(config.clone(), adjust(A.into()), 0).await.unwrap();
    let b = start_cluster(config, adjust(B.into()), 0).await.unwrap();
    a.0.wait_for_peer(B).await.unwrap();
    b.0.wait_for_peer(A).await.unwrap();
    [a, b]
}

async fn next_responder(incoming: &mut Incoming) -> Responder {
    loop {
        if let Received::Request(_, responder) = incoming.recv().await.unwrap() {
            return responder;
        }
    }
}

fn blob(len: usize) -> Bytes {
    vec![7; len].into()
}

/// Lets `A` send bulk messages and a stream of small parts without end, while `B` runs `ask`. Fails unless
/// `ask` ends within a few bulk messages.
fn assert_answered_beside_bulk_and_a_stream(ask: impl AsyncFnOnce(&Cluster, &mut Incoming) + 'static) {
    const BULK_LEN: usize = 128 * 1024;
    // An equal share of the bytes needs about four: for the answer, and for the small parts that are queued
    // before it.
    const BULK_MESSAGES_MAX: usize = 32;
    simulate(|_| async {
        let config = relayed().bulk_rate(2 << 20).build().unwrap();
        let [(a, mut at_a), (b, mut at_b)] =
            pair(config, |options| options.request_timeout(100 * SECOND)).await;
        for _ in 0..4 {
            let a = a.clone();
            spawn_local(async move { while a.send_bulk(B, &blob(BULK_LEN)).await.is_ok() {} });
        }
        let mut log = b.request(A, &Bytes::new()).stream().await.unwrap();
        let mut log_sender = next_responder(&mut at_a).await.stream().unwrap();
        spawn_local(async move { while log_sender.send(&blob(200)).await.is_ok() {} });
        log.next().await.unwrap().unwrap();
        spawn_local(async move { while let Some(Ok(_)) = log.next().await {} });

        let count_bulk = async {
            let mut count = 0;
            while count < BULK_MESSAGES_MAX {
                count += usize::from(matches!(at_b.recv().await, Some(Received::Message(..))));
            }
        };
        tokio::select! {
            biased;
            () = ask(&b, &mut at_a) => {}
            () = count_bulk => panic!("no answer has arrived beside {BULK_MESSAGES_MAX} bulk messages"),
        }
    });
}

#[test]
fn large_reply_gets_its_share_beside_bulk_and_a_stream() {
    assert_answered_beside_bulk_and_a_stream(async |b, at_a| {
        let reply = blob(100 * 1024);
        let answer = async { next_responder(at_a).await.reply(&reply).await };
        let (received, ()) =
            tokio::try_join!(biased; b.request(A, &Bytes::new()).into_future(), answer).unwrap();
        assert_eq!(received, reply);
    });
}

#[test]
fn second_stream_gets_its_share_beside_bulk_and_a_stream() {
    assert_answered_beside_bulk_and_a_stream(async |b, at_a| {
        let mut stream = b.request(A, &Bytes::new()).stream().await.unwrap();
        let mut sender = next_responder(at_a).await.stream().unwrap();
        sender.send(&blob(200)).await.unwrap();
        assert_eq!(stream.next().await.unwrap().unwrap(), blob(200));
    });
}

#[test]
fn cancelled_read_does_not_end_its_stream() {
    simulate(|_| async {
        let [(a, _at_a), (_b, mut at_b)] = pair(relayed().build().unwrap(), |options| options).await;
        let mut stream = a.request(B, &Bytes::new()).timeout(SECOND).stream().await.unwrap();
        let mut sender = next_responder(&mut at_b).await.stream().unwrap();
        timeout(LATENCY, stream.next()).await.unwrap_err();
        sleep(2 * SECOND).await;
        let sent = sender.send(&"entry".into()).await;
        assert_eq!(stream.next().await.unwrap().unwrap(), "entry");
        sent.unwrap();

        // The time limit still applies to a read that waits.
        assert_eq!(stream.next().await.unwrap().unwrap_err().kind(), ErrorKind::Timeout);
    });
}

#[test]
fn dropping_the_handles_does_not_shorten_a_shutdown() {
    const MESSAGES: usize = 200;
    simulate(|_| async {
        let adjust = |options: ClusterOptions| options.request_timeout(SECOND).receive_window(64 * 1024);
        let [(a, at_a), (_b, mut at_b)] = pair(relayed().build().unwrap(), adjust).await;
        for _ in 0..MESSAGES {
            a.try_send(B, &blob(8192)).unwrap();
        }
        drop(a.shutdown(30 * SECOND));
        drop((a, at_a));
        sleep(3 * SECOND).await;
        let mut arrived = 0;
        loop {
            match at_b.recv().await.unwrap() {
                Received::Message(..) => arrived += 1,
                Received::PeerDown(_) => break,
                _ => {}
            }
        }
        assert_eq!(arrived, MESSAGES);
    });
}

/// Answers requests, and starts a push whenever the peer comes up. Counts the pushes that fail with
/// `Unsupported`.
async fn push_after_each_reconnect(cluster: Cluster, mut incoming: Incoming, unsupported: Rc<Cell<usize>>) {
    while let Some(received) = incoming.recv().await {
        match received {
            Received::Request(_, responder) => drop(responder.reply(&Bytes::new()).await),
            Received::PeerUp(peer) => {
                let push = cluster.request(peer, &Bytes::new()).push();
                let unsupported = Rc::clone(&unsupported);
                spawn_local(async move {
                    if push.await.is_err_and(|error| error.kind() == ErrorKind::Unsupported) {
                        unsupported.set(unsupported.get() + 1);
                    }
                });
            }
            _ => {}
        }
    }
}

#[test]
fn peer_is_not_taken_for_an_old_release_after_a_cut_during_a_renewal() {
    const RENEWALS: usize = 3;
    simulate(|connections| async move {
        let renewals = Arc::new(AtomicUsize::new(0));
        // The first end that finishes a renewal cuts the old connection, so that the other end cannot finish
        // it.
        let cut_old_connections = |options: ClusterOptions| {
            let connections = Arc::clone(&connections);
            let renewals = Arc::clone(&renewals);
            options.on_event(move |event| {
                if matches!(event, Event::Renewed { .. }) {
                    renewals.fetch_add(1, Ordering::Relaxed);
                    connections.lock().unwrap().iter().rev().skip(1).for_each(AbortHandle::abort);
                }
            })
        };
        let config = relayed().link_max_age(Duration::from_millis(400)).build().unwrap();
        let [(a, at_a), (b, at_b)] = pair(config, cut_old_connections).await;
        let unsupported = Rc::default();
        spawn_local(push_after_each_reconnect(a.clone(), at_a, Rc::clone(&unsupported)));
        spawn_local(push_after_each_reconnect(b.clone(), at_b, Rc::clone(&unsupported)));
        let request = blob(70_000);
        while renewals.load(Ordering::Relaxed) < RENEWALS {
            spawn_local(a.request(B, &request).into_future());
            spawn_local(b.request(A, &request).into_future());
            sleep(LATENCY / 2).await;
        }
        let has_lost_a_link = [&a, &b].iter().any(|cluster| !cluster.stats().links_ended.is_empty());
        assert!(has_lost_a_link, "no cut has interrupted a renewal");
        assert_eq!(unsupported.get(), 0, "pushes have failed with Unsupported");
    });
}

/// The hook sees each event before the cluster does, so the call names a link that the node has already
/// replaced. Without a `Down` for the replacement, the peer would stay down for good.
#[test]
fn disconnect_in_a_renewal_gives_both_ends_one_reconnect() {
    let moments: [fn(&Event<'_>) -> bool; 2] =
        [|event| matches!(event, Event::Up(_)), |event| matches!(event, Event::Renewed { .. })];
    for (judge, peer) in [(A, B), (B, A)] {
        for is_moment in moments {
            simulate(move |_| async move {
                let armed = Arc::new(Mutex::new(None::<Cluster>));
                let starting = Cell::new(A); // `pair` starts `A` first.
                let disconnect_once = |options: ClusterOptions| {
                    let armed = Arc::clone(&armed);
                    let is_judge = starting.replace(B) == judge;
                    options.on_event(move |event| {
                        let cluster = armed.lock().unwrap().take_if(|_| is_judge && is_moment(event));
                        if let Some(cluster) = cluster {
                            cluster.disconnect(peer);
                        }
                    })
                };
                let config = relayed().link_max_age(SECOND).build().unwrap();
                let mut ends = pair(config, disconnect_once).await;
                *armed.lock().unwrap() = Some(ends[usize::from(judge.0)].0.clone());
                for (_, incoming) in &mut ends {
                    assert_matches!(incoming.recv().await, Some(Received::PeerUp(_)));
                    assert_matches!(incoming.recv().await, Some(Received::PeerDown(_)));
                    assert_matches!(incoming.recv().await, Some(Received::PeerUp(_)));
                }
                ends[usize::from(peer.0)].0.send(judge, &blob(1)).await.unwrap();
                let next = ends[usize::from(judge.0)].1.recv().await;
                assert_matches!(next, Some(Received::Message(..)));
            });
        }
    }
}

/// A thread would write the warning at a moment that no seed repeats.
#[test]
fn a_refusal_is_logged_on_the_only_thread_after_its_sender_has_returned() {
    thread_local!(static LOGGED_HERE: Cell<usize> = const { Cell::new(0) });
    let _guard = tracing::subscriber::set_default(Warnings::with_fault(|text| {
        LOGGED_HERE.set(LOGGED_HERE.get() + usize::from(text.contains("was not sent")));
    }));
    simulate(|_| async {
        let config = relayed().max_frame_size(64 << 10).build().unwrap();
        let [(a, _a), _b] = pair(config, |options| options).await;
        assert_eq!(a.broadcast(&blob(100_000))[0].kind(), ErrorKind::TooLarge);
        assert_eq!(LOGGED_HERE.get(), 0);
        sleep(LATENCY).await;
        assert_eq!(LOGGED_HERE.get(), 1);
    });
}
