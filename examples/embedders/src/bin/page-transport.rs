//! The program of replink-transport's README.
#![allow(clippy::print_stdout, reason = "the program prints what it receives")]

use std::time::Duration;

use replink_transport::config::Config;
use replink_transport::frame::{Command, GenericHeader, ReplicaId};
use replink_transport::node::{Event, Node, NodeOptions};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::bind(Config::load("cluster.toml")?, NodeOptions::new(ReplicaId(0)))?;
    let mut shards = node.into_shards(1)?; // one for each of your threads
    let shard = &mut shards[0];
    let handle = shard.handle(); // sends from any thread
    loop {
        let mut events = shard.poll(Some(Duration::from_secs(1)))?;
        while let Some(event) = events.next() {
            match event {
                Event::Up(up) => {
                    let hello = GenericHeader::new(handle.cluster(), Command::PREPARE, 5);
                    match handle.queue((up.peer.replica, up.peer.lane), &hello, "hello") {
                        Err(error) if !error.is_gone() => return Err(error.into()),
                        _ => {} // where the link is gone there will be another one
                    }
                }
                Event::Frame { peer, frame, .. } => println!("replica {peer}: {} bytes", frame.body().len()),
                _ => {}
            }
        }
    }
}
