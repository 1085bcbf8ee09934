//! One of two replicas, which holds its link in the given way and returns each frame.
//! `tests/compat/test_ways.py` links it with a released replica.
//!
//! ```text
//! compat-way CONFIG REPLICA_ID WAY
//! ```
#![allow(
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "the test reads the output, and notices a panic"
)]
#![allow(dead_code, reason = "the scenarios use the rest of these modules")]

mod support {
    pub(crate) mod threads;
}
mod ways;

use std::env;
use std::net::{SocketAddr, TcpListener};

use replink_transport::{Config, ReplicaId};
use tokio::sync::mpsc::unbounded_channel;

use crate::ways::{Place, Way};

fn main() {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [config, replica, way] = arguments.as_slice() else {
        panic!("usage: compat-way CONFIG REPLICA_ID WAY")
    };
    let config = Config::load(config).unwrap();
    let replica = ReplicaId(replica.parse().unwrap());
    let way = Way::ALL.into_iter().find(|known| format!("{known:?}") == *way).unwrap();

    let address = |id| config.node(id).unwrap().address.to_string().parse::<SocketAddr>().unwrap();
    let listener = TcpListener::bind(address(replica)).unwrap();
    let dials = (replica == ReplicaId(0)).then(|| address(ReplicaId(1)));
    let mut has_run = false;
    way.block_on(async |runtime| {
        has_run = true;
        println!("running");
        let (publish, mut links) = unbounded_channel();
        let _server = runtime.serve(&config, Place { replica, listener, dials }, publish);
        let mut link = links.recv().await.unwrap();
        println!("link {}", link.peer.flags);
        while let Ok(frame) = link.receiver.receive().await {
            link.sender.send(frame).await.unwrap();
        }
    });
    if !has_run {
        println!("unavailable");
    }
}
