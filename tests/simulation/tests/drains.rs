//! Rotations under a backlog that takes minutes to arrive, between two nodes in virtual time (D-14, R-3).
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::assert_matches;
use std::time::Duration;

use replink_handshake::Secret;
use replink_sim::{Application, Context, Simulation, address};
use replink_transport::mesh::DownReason;
use replink_transport::{Bytes, Command, Config, Event, GenericHeader, ReplicaId};

const DIALER: ReplicaId = ReplicaId(0);
const ACCEPTOR: ReplicaId = ReplicaId(1);
const SECOND: Duration = Duration::from_secs(1);

/// The default send queue takes these frames whole, and the network needs about three minutes for them.
const BACKLOG: u32 = 1000;
static BODY: [u8; 64 * 1024] = [7; 64 * 1024];

#[derive(Default)]
struct Stream {
    sent: u32,
    received: u32,
    downs: Vec<DownReason>,
}

impl Application for Stream {
    fn on_event(&mut self, event: Event<'_>, _: &mut Context<'_>) {
        match event {
            Event::Frame { frame, .. } => {
                assert!(frame.header().view.get() == self.received || !self.downs.is_empty(), "a silent gap");
                self.received += 1;
            }
            Event::Down(down) => self.downs.push(down.reason),
            _ => {}
        }
    }
}

/// Returns the default settings with the numbered `keys`, of which the first is offered.
fn config(keys: &[u8]) -> Config {
    let secret =
        |key| Secret::new(format!("the-public-secret-of-this-simulation-number-{key}").into_bytes()).unwrap();
    let builder = Config::builder("drains").shared_secret(secret(keys[0]));
    let builder = keys[1..].iter().fold(builder, |builder, &key| builder.accept_secret(secret(key)));
    builder.node(DIALER, address(DIALER)).node(ACCEPTOR, address(ACCEPTOR)).build().unwrap()
}

/// Two nodes, of which `sender` has a backlog for `receiver`.
struct Backlog {
    sim: Simulation<Stream>,
    sender: ReplicaId,
    receiver: ReplicaId,
}

impl Backlog {
    /// Returns one for each direction, on key 1.
    fn in_each_direction() -> impl Iterator<Item = Self> {
        [(DIALER, ACCEPTOR), (ACCEPTOR, DIALER)].into_iter().map(|(sender, receiver)| {
            let mut sim = Simulation::new(1, config(&[1]));
            sim.set_tick_interval(SECOND);
            sim.start_all(|_| Stream::default());
            sim.run_for(5 * SECOND);
            sim.set_delay(SECOND * 7 / 10..=SECOND * 7 / 10);
            let mut backlog = Self { sim, sender, receiver };
            backlog.send(BACKLOG);
            backlog
        })
    }

    fn send(&mut self, frames: u32) {
        self.sim.call(self.sender, |stream, cx| {
            for _ in 0..frames {
                let mut header = GenericHeader::new(cx.handle().cluster(), Command::PREPARE, BODY.len());
                header.view = stream.sent.into();
                cx.handle().queue(self.receiver, &header, Bytes::from_static(&BODY)).unwrap();
                stream.sent += 1;
            }
        });
    }

    fn reload(&mut self, replica: ReplicaId, config: Config) {
        self.sim.call(replica, |_, cx| cx.handle().reload(config).unwrap());
    }

    /// Takes both phases of a rotation, and then sends more than the new link's connection holds.
    fn rotate(&mut self, old: u8, new: u8) {
        for keys in [&[new, old][..], &[new]] {
            for replica in [DIALER, ACCEPTOR] {
                self.reload(replica, config(keys));
                self.sim.run_for(4 * SECOND);
            }
        }
        self.send(20);
    }

    fn closing_links(&mut self, replica: ReplicaId) -> usize {
        self.sim.call(replica, |_, cx| cx.handle().stats().closing_links.len())
    }

    fn downs(&self, replica: ReplicaId) -> &[DownReason] {
        &self.sim.application(replica).downs
    }
}

#[test]
fn a_backlog_outlasts_the_minute_of_its_key_and_further_rotations() {
    for mut backlog in Backlog::in_each_direction() {
        backlog.rotate(1, 2);
        backlog.sim.run_for(70 * SECOND);
        // For a moment no accepted link vouches for the first one, whose own minute is long over.
        backlog.rotate(2, 3);
        backlog.rotate(3, 1);
        assert_eq!([DIALER, ACCEPTOR].map(|replica| backlog.closing_links(replica)), [3, 3]);

        let sent = backlog.sim.application(backlog.sender).sent;
        backlog
            .sim
            .run_until(600 * SECOND, |sim| sim.application(backlog.receiver).received == sent)
            .unwrap();
        backlog.sim.run_for(10 * SECOND);
        for replica in [DIALER, ACCEPTOR] {
            assert_eq!(backlog.downs(replica), []);
            assert_eq!(backlog.closing_links(replica), 0);
        }
    }
}

#[test]
fn a_removal_ends_a_draining_link_at_the_heartbeat_timeout() {
    for mut backlog in Backlog::in_each_direction() {
        backlog.rotate(1, 2);
        let mut alone = config(&[2]);
        alone.nodes.retain(|node| node.id == backlog.receiver);
        let timeout = alone.link.heartbeat_timeout;
        backlog.reload(backlog.receiver, alone);
        backlog.sim.run_for(timeout + SECOND / 10);
        assert_eq!(backlog.closing_links(backlog.receiver), 0);
        assert_matches!(backlog.downs(backlog.receiver), [DownReason::Lost(_), _]);
        assert_ne!(backlog.downs(backlog.sender), []);
    }
}

#[test]
fn a_backlog_without_a_replacement_gets_a_minute_from_the_reload() {
    for mut backlog in Backlog::in_each_direction() {
        backlog.reload(backlog.receiver, config(&[2]));
        backlog.sim.run_for(59 * SECOND);
        assert_eq!(backlog.downs(backlog.receiver), []);
        backlog.sim.run_for(SECOND + SECOND / 10);
        assert_matches!(backlog.downs(backlog.receiver), [DownReason::Lost(_)]);
        assert_ne!(backlog.downs(backlog.sender), []);
    }
}
