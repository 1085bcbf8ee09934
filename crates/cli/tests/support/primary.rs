//! An in-process replica 0 that sends Prepares with predictable bodies and records every acknowledgement.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_transport::config::Config;
use replink_transport::frame::{Command, GenericHeader, ReplicaId};
use replink_transport::mesh::DownReason;
use replink_transport::node::{Event, Node, NodeOptions, NodeStats, Shard};

use super::process::TEST_TIMEOUT;

/// Replica 0, which dials replica 1.
pub struct Primary {
    shard: Shard,
    /// The number of links that have come up.
    pub ups: u32,
    /// The view and body hash of each acknowledgement.
    pub answers: Vec<(u32, [u8; 32])>,
    /// Why links ended.
    pub downs: Vec<DownReason>,
}

/// Returns the body of the Prepare with this view. Its length identifies the view.
pub fn body(view: u32) -> Vec<u8> {
    vec![u8::try_from(view % 251).unwrap(); 100 + view as usize]
}

impl Primary {
    pub fn start(config: &Path) -> Self {
        let config = Config::load(config).unwrap();
        let node = Node::bind(config, NodeOptions::new(ReplicaId(0))).unwrap();
        let shard = node.into_shards(1).unwrap().remove(0);
        Self { shard, ups: 0, answers: Vec::new(), downs: Vec::new() }
    }

    pub fn stats(&self) -> NodeStats {
        self.shard.handle().stats()
    }

    /// Polls the shard until `done` returns true.
    pub fn poll_until(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        while !done(self) {
            assert!(
                Instant::now() < deadline,
                "timed out waiting until {what}; {:?}, {:?}",
                self.answers,
                self.downs
            );
            let mut events = self.shard.poll(Some(Duration::from_millis(5))).unwrap();
            while let Some(event) = events.next() {
                match event {
                    Event::Up(_) => self.ups += 1,
                    Event::Down(down) => self.downs.push(down.reason),
                    Event::Frame { frame, .. } => {
                        let header = frame.header();
                        assert_eq!(header.command, Command::PREPARE_OK);
                        let hash = header.reserved_command[..32].try_into().unwrap();
                        self.answers.push((header.view.get(), hash));
                    }
                    _ => {}
                }
            }
        }
    }

    /// Sends a Prepare. Ignores the error if the link has just ended.
    pub fn send(&self, view: u32) {
        let body = Bytes::from(body(view));
        let mut prepare = GenericHeader::new(self.shard.handle().cluster(), Command::PREPARE, body.len());
        prepare.view = view.into();
        let _ = self.shard.send(ReplicaId(1), &prepare, body);
    }

    /// Sends a Prepare, waits for its acknowledgement and returns the acknowledged hash.
    pub fn exchange(&mut self, view: u32) -> [u8; 32] {
        self.send(view);
        self.poll_until("a Prepare is answered", |primary| {
            primary.answers.last().is_some_and(|(answered, _)| *answered == view)
        });
        self.answers.last().unwrap().1
    }
}
