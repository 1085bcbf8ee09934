//! Tests of nodes whose peers have host names, with a resolver that each test controls.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;
use replink_handshake::{Availability, DialTarget};
use replink_harness::skip::has_other_loopback_addresses;
use replink_harness::timeouts::{join_all, timed_out, with_growing_times};
use replink_harness::watchdog::with_watchdog;
use socket2::{Domain, Socket, Type};

use super::{DEADLINE, NoSources, config, listen};
use crate::blocking;
use crate::config::{Address, Config};
use crate::node::event::Event;
use crate::node::limits::LOOKUP_THREADS_MAX;
use crate::node::resolver::{Resolver, threaded_resolver};
use crate::node::{Node, NodeOptions};
use crate::os::link::Link;
use crate::report::warning::Warning;

/// A timeout or delay that outlasts the test.
const NEVER: Duration = Duration::from_hours(12);

#[expect(clippy::unnecessary_wraps, reason = "it is the type of `Node::resolver`")]
fn resolver(
    look_up: impl Fn(&Address) -> std::io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
) -> Option<Resolver> {
    Some(threaded_resolver(LOOKUP_THREADS_MAX, look_up))
}

/// How an unrelated server at the peer's first address reacts to the Hello.
type WrongServer = fn(TcpStream);

const WRONG_SERVERS: [(&str, WrongServer); 4] = [
    ("closes", drop),
    ("is silent", |mut stream| {
        let _ = stream.read(&mut [0; 1]); // Blocks until the dialer gives up.
    }),
    ("answers HTTP", |mut stream| {
        let _ = stream.write_all(&b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n".repeat(10));
    }),
    ("answers a little HTTP and waits", |mut stream| {
        let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
        let _ = stream.read(&mut [0; 1]);
    }),
];

/// Checks that one dial gets past `server` to the second address. The reconnect delay outlasts the test.
fn dial_succeeds_despite(driver: &str, what: &str, server: WrongServer, scale: u32) {
    let (first, second) = (listen(), listen());
    let addresses = vec![first.local_addr().unwrap(), second.local_addr().unwrap()];
    // These threads are not scoped, because after a timeout they would wait for a connection forever.
    let wrong = thread::spawn(move || {
        let mut stream = first.accept().unwrap().0;
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        stream.read_exact(&mut [0; 256]).map(|()| server(stream))
    });
    let accepting = thread::spawn(move || {
        let endpoint = config("auto").endpoint(ReplicaId(1), 0, 7).unwrap();
        let link = Link::new(second.accept().unwrap().0).unwrap();
        let deadline = Instant::now() + DEADLINE;
        blocking::accept(link, &endpoint, Availability::Open, deadline).unwrap()
    });
    let began = Instant::now();
    let ours = NodeOptions::new(ReplicaId(0));
    let mut config = config(driver);
    (config.link.reconnect_min, config.link.reconnect_max) = (NEVER, NEVER);
    config.auth.handshake_timeout *= scale;
    let mut node = Node::with_listener(config, ours, listen()).unwrap();
    let found = addresses.clone();
    node.resolver = resolver(move |_| Ok(found.clone()));
    let mut shards = node.into_shards(1).unwrap();
    let up = loop {
        if began.elapsed() >= DEADLINE {
            timed_out(format_args!("{driver}: {what}: no link"));
        }
        let mut events = shards[0].poll(Some(Duration::from_millis(10))).unwrap();
        if let Some(Event::Up(up)) = events.next() {
            break up;
        }
    };
    assert_eq!((up.peer.replica, up.address), (ReplicaId(1), addresses[1]), "{driver}: {what}");
    drop(accepting.join().unwrap());
    if wrong.join().unwrap().is_err() {
        timed_out("the dialer gave up on the first address before it had sent its Hello");
    }
}

#[test]
fn the_next_address_of_a_peer_is_tried_within_the_handshake_timeout() {
    with_growing_times(|scale| {
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for (what, server) in WRONG_SERVERS {
                for driver in ["poll", "auto"] {
                    threads.push(scope.spawn(move || dial_succeeds_despite(driver, what, server, scale)));
                }
            }
            join_all(threads);
        });
    });
}

/// Names are resolved after the start, and waiting for that is not a failure.
#[test]
fn a_pending_lookup_is_not_reported_as_unreachable() {
    with_watchdog(|| {
        let (config, one) = (config("auto"), listen());
        let address = one.local_addr().unwrap();
        let mut other = Node::with_listener(config.clone(), NodeOptions::new(ReplicaId(1)), one).unwrap();
        other.resolver = resolver(|_| Err(std::io::ErrorKind::NotFound.into()));
        let mut peer_shards = other.into_shards(1).unwrap();
        let mut node = Node::with_listener(config, NodeOptions::new(ReplicaId(0)), listen()).unwrap();
        let (answer, asked) = channel();
        let asked = Mutex::new(asked);
        node.resolver = resolver(move |_| {
            let _ = asked.lock().map(|asked| asked.recv());
            Ok(vec![address])
        });
        let mut local_shards = node.into_shards(1).unwrap();
        let began = Instant::now();
        loop {
            assert!(began.elapsed() < DEADLINE, "no link");
            // By now several dials have found no address.
            if began.elapsed() > Duration::from_millis(300) {
                let _ = answer.send(());
            }
            let _ = peer_shards[0].poll(Some(Duration::from_millis(1))).unwrap();
            let mut events = local_shards[0].poll(Some(Duration::from_millis(1))).unwrap();
            match events.next() {
                Some(Event::Up(_)) => return,
                Some(event) => panic!("{event:?}"),
                None => {}
            }
        }
    });
}

/// Only the peer with that name is affected. The start, other links, a reload and the shutdown all proceed.
#[test]
fn a_hanging_name_server_blocks_nothing_else() {
    with_watchdog(|| {
        let peer = listen();
        let with_names = |names: &[&str]| {
            let names = names.iter().enumerate().map(|(index, name)| {
                format!("[[cluster.nodes]]\nid = {}\naddress = \"{name}\"\n", index + 2)
            });
            let text = format!(
                "[cluster]\nname = \"orders\"\n\
             [cluster.auth]\nshared_secret = \"a-secret-for-tests-32-bytes-or-more\"\nhandshake_timeout = \"1s\"\n\
             [[cluster.nodes]]\nid = 0\naddress = \"127.0.0.1:7400\"\n\
             [[cluster.nodes]]\nid = 1\naddress = \"{}\"\n{}",
                peer.local_addr().unwrap(),
                names.collect::<String>()
            );
            Config::parse(&text, Path::new("/cluster.toml"), &NoSources).unwrap()
        };
        let (answer, never) = channel::<()>();
        let never = Mutex::new(never);
        let deadline = Instant::now() + DEADLINE;
        let one =
            Node::with_listener(with_names(&[]), NodeOptions::new(ReplicaId(1)), peer.try_clone().unwrap());
        let mut peer_shards = one.unwrap().into_shards(1).unwrap();
        let config = with_names(&["two.example:7402"]);
        let mut node = Node::with_listener(config, NodeOptions::new(ReplicaId(0)), listen()).unwrap();
        let closed_port = listen().local_addr().unwrap();
        node.resolver = resolver(move |name| {
            if name.to_string().starts_with("three") {
                return Ok(vec![closed_port]);
            }
            let _ = never.lock().map(|never| never.recv());
            Err(std::io::ErrorKind::TimedOut.into())
        });
        let mut local_shards = node.into_shards(1).unwrap();
        let handle = local_shards[0].handle();
        let mut seen = Vec::new();
        let mut wait_for = |wanted: &str| {
            while !seen.iter().any(|seen: &String| seen.starts_with(wanted)) {
                assert!(Instant::now() < deadline, "still waiting for {wanted} after {seen:?}");
                for shards in [&mut peer_shards, &mut local_shards] {
                    let mut events = shards[0].poll(Some(Duration::from_millis(1))).unwrap();
                    while let Some(event) = events.next() {
                        seen.push(format!("{event:?}"));
                    }
                }
            }
        };
        wait_for("Up(");
        wait_for("Unreachable(Unreachable { peer: ReplicaId(2), lane: 0, address: None, reason: Name");
        handle.reload(with_names(&["two.example:7402", "three.example:7403"])).unwrap();
        wait_for("Reloaded(Reloaded { changed: [\"cluster.nodes\"],");
        // The second lookup does not wait for the first.
        wait_for(&format!(
            "Unreachable(Unreachable {{ peer: ReplicaId(3), lane: 0, address: Some({closed_port})"
        ));
        handle.shutdown();
        wait_for("Stopped");
        drop(answer);
    });
}

/// A flood holds every gate slot that is not reserved for roster addresses. Nothing announces the replica's
/// new address, so its refused connection must trigger the lookup.
#[test]
fn a_replica_that_moves_during_a_flood_is_admitted() {
    if !has_other_loopback_addresses() {
        return;
    }
    with_watchdog(|| {
        let text = "[cluster]\nname = \"orders\"\n\
                [cluster.auth]\nshared_secret = \"a-secret-for-tests-32-bytes-or-more\"\nhandshake_timeout = \"1h\"\n\
                max_pending = 8\n\
                [[cluster.nodes]]\nid = 0\naddress = \"zero.example:7400\"\n\
                [[cluster.nodes]]\nid = 1\naddress = \"127.0.0.8:7401\"\n";
        let config = Config::parse(text, Path::new("/cluster.toml"), &NoSources).unwrap();
        let endpoint = config.endpoint(ReplicaId(0), 0, 7).unwrap();
        let listener = listen();
        let address = listener.local_addr().unwrap();
        let mut node = Node::with_listener(config, NodeOptions::new(ReplicaId(1)), listener).unwrap();
        let asked = AtomicBool::new(false);
        node.resolver = Some(Arc::new(move |_, answer| {
            let last = if asked.swap(true, Ordering::Relaxed) { 1 } else { 9 };
            answer(Ok(vec![SocketAddr::from(([127, 0, 0, last], 7400))]));
            Ok(())
        }));
        let mut shards = node.into_shards(1).unwrap();
        for _ in 0..3 {
            let _ = shards[0].poll(Some(Duration::ZERO)).unwrap(); // Resolves the name to the old address.
        }
        let flood: Vec<_> = (0..8)
            .map(|_| {
                let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
                socket.bind(&SocketAddr::from(([127, 0, 0, 5], 0)).into()).unwrap();
                socket.connect(&address.into()).unwrap();
                socket
            })
            .collect();
        let deadline = Instant::now() + DEADLINE;
        thread::scope(|scope| {
            let dialing = scope.spawn(|| {
                let dial =
                    || blocking::connect(&endpoint, DialTarget::new(ReplicaId(1)), &[address], deadline);
                while dial().is_err() && Instant::now() < deadline {
                    thread::sleep(Duration::from_millis(50));
                }
            });
            loop {
                assert!(Instant::now() < deadline, "the replica was never admitted");
                let mut events = shards[0].poll(Some(Duration::from_millis(10))).unwrap();
                if let Some(Event::Up(up)) = events.next() {
                    break assert_eq!(up.peer.replica, ReplicaId(0));
                }
            }
            dialing.join().unwrap();
        });
        drop(flood);
    });
}

/// The first address accepts but never answers. The name then resolves to the peer's real address.
#[test]
fn a_dial_to_a_stale_address_is_cancelled() {
    let (silent, one) = (listen(), listen());
    let addresses = [&silent, &one].map(|listener| listener.local_addr().unwrap());
    let mut other = Node::with_listener(config("auto"), NodeOptions::new(ReplicaId(1)), one).unwrap();
    other.resolver = resolver(|_| Err(std::io::ErrorKind::NotFound.into()));
    let mut peer_shards = other.into_shards(1).unwrap();
    let mut config = config("auto");
    config.auth.handshake_timeout = NEVER;
    config.link.reconnect_min = Duration::from_millis(10);
    config.link.reconnect_max = config.link.reconnect_min;
    let mut node = Node::with_listener(config.clone(), NodeOptions::new(ReplicaId(0)), listen()).unwrap();
    let asked = AtomicUsize::new(0);
    node.resolver = resolver(move |_| Ok(vec![addresses[asked.fetch_add(1, Ordering::Relaxed).min(1)]]));
    let mut local_shards = node.into_shards(1).unwrap();
    let (handle, began) = (local_shards[0].handle(), Instant::now());
    loop {
        assert!(began.elapsed() < DEADLINE, "the dial to the stale address was not cancelled");
        handle.reload(config.clone()).unwrap(); // Triggers a lookup.
        let _ = peer_shards[0].poll(Some(Duration::from_millis(1))).unwrap();
        let mut events = local_shards[0].poll(Some(Duration::from_millis(10))).unwrap();
        while let Some(event) = events.next() {
            if let Event::Up(_) = event {
                return;
            }
        }
    }
}

/// The name has two addresses and the first is dead. Only the first dial should try it.
#[test]
fn reconnects_start_at_the_last_working_address() {
    with_watchdog(|| {
        let (empty, one) = (listen(), listen());
        let addresses = [&empty, &one].map(|listener| listener.local_addr().unwrap());
        empty.set_nonblocking(true).unwrap();
        let mut config = config("auto");
        (config.link.reconnect_min, config.link.reconnect_max) =
            (Duration::from_millis(10), Duration::from_millis(10));
        let endpoint = config.endpoint(ReplicaId(1), 0, 7).unwrap();
        let mut node = Node::with_listener(config, NodeOptions::new(ReplicaId(0)), listen()).unwrap();
        node.resolver = resolver(move |_| Ok(addresses.to_vec()));
        let (mut shards, mut wasted_dials, mut ups) = (node.into_shards(1).unwrap(), 0, 0);
        let deadline = Instant::now() + DEADLINE;
        thread::scope(|scope| {
            let accepting = scope.spawn(|| {
                for _ in 0..3 {
                    let link = Link::new(one.accept().unwrap().0).unwrap();
                    blocking::accept(link, &endpoint, Availability::Open, deadline).unwrap();
                }
            });
            while ups < 3 {
                assert!(Instant::now() < deadline, "{ups} links, {wasted_dials} wasted dials");
                wasted_dials += usize::from(empty.accept().is_ok());
                let mut events = shards[0].poll(Some(Duration::from_millis(1))).unwrap();
                while let Some(event) = events.next() {
                    ups += usize::from(matches!(event, Event::Up(_)));
                }
            }
            accepting.join().unwrap();
        });
        assert_eq!(wasted_dials, 1);
    });
}

#[test]
fn a_node_warns_when_its_own_name_moves_away_from_its_listener() {
    let listener = listen();
    let old = listener.local_addr().unwrap();
    let new = SocketAddr::from(([192, 0, 2, 1], old.port()));
    // Replica 1 dials no peer, so nothing is sent to either address.
    let mut node = Node::with_listener(config("auto"), NodeOptions::new(ReplicaId(1)), listener).unwrap();
    let lookups = AtomicUsize::new(0);
    node.resolver =
        resolver(move |_| Ok(vec![if lookups.fetch_add(1, Ordering::Relaxed) == 0 { old } else { new }]));
    let (mut shards, began) = (node.into_shards(1).unwrap(), Instant::now());
    loop {
        assert!(began.elapsed() < DEADLINE, "no warning");
        let mut events = shards[0].poll(Some(Duration::from_secs(1))).unwrap();
        while let Some(event) = events.next() {
            if let Event::Warning(Warning::OwnAddress(mismatch)) = event {
                return assert_eq!((mismatch.listener, mismatch.resolved), (old, vec![new]));
            }
        }
    }
}
