//! Checks the guide's rule for a protocol that logs in once for each connection: greet at a lane's first `Up`
//! and after each `Down`, and never after `Renewed`.

use std::time::Duration;

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, Seen, poll_until, prepare};
use replink_tests::watchdog::with_watchdog;
use replink_transport::config::Config;
use replink_transport::node::NodeOptions;

const OLD: &str = "\"a-secret-for-tests-32-bytes-or-more\"";
const NEW: &str = "\"the-new-secret-which-is-long-enough\"";

/// The view of a greeting. A request has any other.
const GREETING: u32 = 0;

/// A server that follows the rule, with one peer.
struct Server {
    node: Replica,
    peer: ReplicaId,
    is_greeting_due: bool,
    /// Whether the peer has greeted since the last `Down`.
    is_peer_logged_in: bool,
    greetings_received: usize,
    /// The views of the peer's requests that have arrived while it was logged in.
    served: Vec<u32>,
    /// The views of the others.
    ignored: Vec<u32>,
}

impl Server {
    fn start(fixture: &ClusterFixture, id: u8) -> Self {
        let options = NodeOptions::new(ReplicaId(id));
        Self {
            node: Replica::start(fixture, config(fixture, &format!("shared_secret = {OLD}")), options, 1),
            peer: ReplicaId(1 - id),
            is_greeting_due: true,
            is_peer_logged_in: false,
            greetings_received: 0,
            served: Vec::new(),
            ignored: Vec::new(),
        }
    }

    fn poll(&mut self) {
        let handled = self.node.seen.len();
        self.node.poll(Duration::from_millis(1));
        for at in handled..self.node.seen.len() {
            match &self.node.seen[at] {
                Seen::Up(_) | Seen::Drained(_) => self.greet_if_due(),
                Seen::Down(_) => {
                    self.is_peer_logged_in = false;
                    self.is_greeting_due = true;
                    self.greet_if_due(); // The next link may already have had its `Up`.
                }
                Seen::Frame(_, _, _, frame) => self.receive(frame.header.view.get()),
                _ => {}
            }
        }
    }

    fn greet_if_due(&mut self) {
        if self.is_greeting_due && self.queue(GREETING) {
            self.is_greeting_due = false;
        }
    }

    fn receive(&mut self, view: u32) {
        if view == GREETING {
            self.is_peer_logged_in = true;
            self.greetings_received += 1;
        } else if self.is_peer_logged_in {
            self.served.push(view);
        } else {
            self.ignored.push(view);
        }
    }

    fn queue(&self, view: u32) -> bool {
        self.node.handle().queue(self.peer, &prepare(view, 0), Bytes::new()).is_ok()
    }

    fn renewals(&self) -> usize {
        self.node.count(|seen| matches!(seen, Seen::Renewed(..)))
    }
}

/// Returns a configuration with these `keys`. Only the test may end a link, however slow the machine is.
fn config(fixture: &ClusterFixture, keys: &str) -> Config {
    let auth = format!("{keys}\nhandshake_timeout = \"1h\"");
    fixture.config(&auth, &format!("{FAST_RECONNECT}heartbeat_timeout = \"1h\""))
}

/// The dialer and the acceptor.
struct Pair {
    fixture: ClusterFixture,
    servers: [Server; 2],
    last_view: u32,
}

impl Pair {
    fn logged_in() -> Self {
        let fixture = ClusterFixture::new(2, "");
        let servers = [0, 1].map(|id| Server::start(&fixture, id));
        let mut pair = Self { fixture, servers, last_view: GREETING };
        pair.wait_for_logins();
        pair
    }

    fn poll_until(&mut self, what: &str, mut done: impl FnMut(&[Server; 2]) -> bool) {
        poll_until(&mut [], what, |_| {
            self.servers.iter_mut().for_each(Server::poll);
            done(&self.servers)
        });
    }

    fn wait_for_logins(&mut self) {
        self.poll_until("both are logged in", |servers| {
            servers.iter().all(|server| server.is_peer_logged_in)
        });
    }

    /// Sends a request from `from`, and returns whether its peer has served it.
    fn is_served(&mut self, from: usize) -> bool {
        self.last_view += 1;
        let view = self.last_view;
        self.poll_until("the request is queued", |servers| servers[from].queue(view));
        self.poll_until("the request arrives", |servers| {
            servers[1 - from].served.contains(&view) || servers[1 - from].ignored.contains(&view)
        });
        self.servers[1 - from].served.contains(&view)
    }

    fn reload(&mut self, id: usize, keys: &str) {
        let reloads = |servers: &[Server; 2]| servers[id].node.count(|seen| matches!(seen, Seen::Reloaded));
        let before = reloads(&self.servers);
        self.servers[id].node.handle().reload(config(&self.fixture, keys)).unwrap();
        self.poll_until("the reload applies", |servers| reloads(servers) > before);
    }

    /// Makes both servers offer the key `to`. The dialer then drops `from`, and so renews the link.
    fn begin_rotation(&mut self, from: &str, to: &str) {
        for id in 0..2 {
            self.reload(id, &format!("shared_secret = {to}\naccept_secrets = [{from}]"));
        }
        self.reload(0, &format!("shared_secret = {to}"));
    }
}

#[test]
fn one_greeting_lasts_through_rotations() {
    with_watchdog(|| {
        let mut pair = Pair::logged_in();
        for (count, from, to) in [(1, OLD, NEW), (2, NEW, OLD)] {
            pair.begin_rotation(from, to);
            while pair.servers.iter().any(|server| server.renewals() < count) {
                assert!(pair.is_served(0) && pair.is_served(1));
            }
            pair.reload(1, &format!("shared_secret = {to}"));
        }
        assert!(pair.is_served(0) && pair.is_served(1));
        for server in &pair.servers {
            assert_eq!((server.node.ups().count(), server.greetings_received), (3, 1));
        }
    });
}

/// A pause holds back the old link's `Renewed`, so the server has two links that are up.
#[test]
fn a_link_that_fails_during_a_rotation_leads_to_new_logins() {
    with_watchdog(|| {
        for (paused, ending) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            let mut pair = Pair::logged_in();
            let pause = pair.servers[paused].node.handle().pause(pair.servers[paused].peer, 0);
            assert!(pair.servers[1 - paused].queue(u32::MAX));
            pair.begin_rotation(OLD, NEW);
            pair.poll_until("the new link is up", |servers| {
                servers.iter().all(|one| one.node.ups().count() == 2)
            });
            assert_eq!(pair.servers[paused].renewals(), 0);

            let new_link = pair.servers[ending].node.ups().last().unwrap().link;
            pair.servers[ending].node.handle().end_link(new_link);
            drop(pause);
            pair.poll_until("only a third link is left", |servers| {
                servers
                    .iter()
                    .all(|one| (one.node.ups().count(), one.renewals() + one.node.downs().count()) == (3, 2))
            });
            pair.wait_for_logins();
            assert!(pair.is_served(0) && pair.is_served(1));
        }
    });
}

/// A server that waited for an `Up` after the `Down` would never greet again.
#[test]
fn a_greeting_follows_a_down_that_comes_after_the_next_up() {
    with_watchdog(|| {
        let mut pair = Pair::logged_in();
        // The acceptor's `Down` waits behind a frame of its paused lane.
        let [dialer, acceptor] = &pair.servers;
        let pause = acceptor.node.handle().pause(acceptor.peer, 0);
        assert!(dialer.queue(u32::MAX));
        dialer.node.handle().end_link(dialer.node.ups().next().unwrap().link);
        pair.poll_until("the new link is up", |servers| {
            servers.iter().all(|one| one.node.ups().count() == 2)
        });
        assert_eq!(pair.servers[1].node.downs().count(), 0);
        assert!(!pair.is_served(1), "a frame of the new link can precede its greeting");

        drop(pause);
        pair.poll_until("the old link is down", |[_, acceptor]| acceptor.node.downs().count() == 1);
        pair.wait_for_logins();
        assert!(pair.is_served(0) && pair.is_served(1));
        assert_eq!(pair.servers[1].node.ups().count(), 2);
    });
}
