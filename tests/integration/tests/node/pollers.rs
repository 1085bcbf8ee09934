//! Tests of nodes that use a custom `Poller`, as under an async runtime.

use std::collections::HashSet;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use replink_frame::ReplicaId;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, prepare};
use replink_tests::watchdog::with_watchdog;
use replink_transport::driver::poll::{Poller, Readiness, SystemPoller, Watched};
use replink_transport::driver::{Token, Waker};
use replink_transport::node::{Event, Node, NodeOptions, Placement};

/// The sockets registered with a poller.
type Sockets = Arc<Mutex<HashSet<RawFd>>>;

/// Wraps the system poller. On each wake-up, records how many sockets the other shard's poller has.
struct RecordingPoller {
    system: SystemPoller,
    sockets: Sockets,
    others: Sockets,
    seen: Arc<Mutex<Vec<usize>>>,
}

impl Poller for RecordingPoller {
    fn register(&mut self, token: Token, socket: &Watched) -> io::Result<()> {
        self.sockets.lock().unwrap().insert(socket.as_fd().as_raw_fd());
        self.system.register(token, socket)
    }

    fn deregister(&mut self, token: Token, socket: BorrowedFd<'_>) {
        self.sockets.lock().unwrap().remove(&socket.as_raw_fd());
        self.system.deregister(token, socket);
    }

    fn wait(&mut self, timeout: Option<Duration>, ready: &mut Vec<Readiness>) -> io::Result<bool> {
        self.system.wait(timeout, ready)
    }

    fn waker(&self) -> Waker {
        let (others, seen, system) = (Arc::clone(&self.others), Arc::clone(&self.seen), self.system.waker());
        Arc::new(move || {
            seen.lock().unwrap().push(others.lock().unwrap().len());
            system();
        })
    }

    fn is_waited_for_elsewhere(&self) -> bool {
        true
    }
}

/// Reports every socket as readable on each wait, like a poller whose readiness predates the last read.
struct StalePoller(SystemPoller, HashSet<Token>);

impl Poller for StalePoller {
    fn register(&mut self, token: Token, socket: &Watched) -> io::Result<()> {
        self.1.insert(token);
        self.0.register(token, socket)
    }

    fn deregister(&mut self, token: Token, socket: BorrowedFd<'_>) {
        self.1.remove(&token);
        self.0.deregister(token, socket);
    }

    fn wait(&mut self, timeout: Option<Duration>, ready: &mut Vec<Readiness>) -> io::Result<bool> {
        let stale =
            self.1.iter().map(|&token| Readiness { token, readable: true, writable: false, ended: false });
        ready.extend(stale);
        self.0.wait(timeout, ready)
    }

    fn waker(&self) -> Waker {
        self.0.waker()
    }

    fn is_waited_for_elsewhere(&self) -> bool {
        true
    }
}

/// C-1: a hung peer times out even though its socket is still reported as readable and another peer keeps the
/// shard busy.
#[test]
fn stale_readiness_does_not_count_as_liveness() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(3, "");
        let beating = "heartbeat_interval = \"100ms\"\nheartbeat_timeout = \"500ms\"\n";
        let config = || fixture.config(AUTH, &format!("{FAST_RECONNECT}{beating}"));
        let options = NodeOptions::new(ReplicaId(0)).busy_max(Duration::ZERO);
        let node = Node::with_listener(config(), options, fixture.listener(0)).unwrap();
        let mut shards =
            node.into_shards_by(vec![StalePoller(SystemPoller::new().unwrap(), HashSet::new())]).unwrap();
        let start = |id| Replica::start(&fixture, config(), NodeOptions::new(ReplicaId(id)), 1);
        let (mut hangs, mut talks) = (start(1), start(2));
        let (mut is_up, mut is_down) = (false, false);
        while !is_down {
            // Consume one event per poll, so that the shard usually has more pending.
            match shards[0].poll(Some(Duration::from_millis(1))).unwrap().next() {
                Some(Event::Up(up)) => is_up |= up.peer.replica == hangs.id,
                Some(Event::Down(down)) => is_down = down.peer.replica == hangs.id,
                _ => {}
            }
            if !is_up {
                hangs.poll(Duration::from_millis(1));
            }
            for view in 0..4 {
                let _ = talks.handle().queue(ReplicaId(0), &prepare(view, 0), "");
            }
            talks.poll(Duration::ZERO);
        }
    });
}

/// The shards of a runtime may share one poller, which refuses to register a socket twice.
#[test]
fn link_is_deregistered_before_it_moves_to_another_shard() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let options = NodeOptions::new(ReplicaId(0)).placement(Placement::Function(Arc::new(|_| 1)));
        let node =
            Node::with_listener(fixture.config(AUTH, FAST_RECONNECT), options, fixture.listener(0)).unwrap();
        let (sockets, seen) = ([Sockets::default(), Sockets::default()], Arc::default());
        let pollers = [0, 1].map(|shard| RecordingPoller {
            system: SystemPoller::new().unwrap(),
            sockets: Arc::clone(&sockets[shard]),
            others: Arc::clone(&sockets[1 - shard]),
            seen: if shard == 1 { Arc::clone(&seen) } else { Arc::default() },
        });
        let mut shards = node.into_shards_by(pollers.into()).unwrap();
        let mut peer =
            Replica::start(&fixture, fixture.config(AUTH, FAST_RECONNECT), NodeOptions::new(ReplicaId(1)), 1);
        let mut is_up = false;
        while !is_up {
            for shard in &mut shards {
                let mut events = shard.poll(Some(Duration::from_millis(1))).unwrap();
                while let Some(event) = events.next() {
                    is_up |= matches!(event, Event::Up(_));
                }
            }
            peer.poll(Duration::from_millis(1));
        }
        // The only socket left on shard 0 is the listener.
        let most = seen.lock().unwrap().iter().max().copied();
        assert_eq!(most, Some(1));
    });
}
