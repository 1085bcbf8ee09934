//! [`Runtime`]: the loops that poll a server's shards, as the manual has them.

use std::thread;

use futures_util::future::join_all;
use replink_tests::drivers;
use replink_transport::{Node, Shard};

use super::server::{Server, Shape};
use crate::support::threads::spawn;

/// `Threads` gives each shard a thread. The others run all shards as tasks of one thread.
#[derive(Clone, Copy)]
pub(super) enum Runtime {
    Threads,
    Compio,
    Tokio,
}

impl Runtime {
    /// Polls the shards of `node` until it has stopped.
    pub(super) fn start(self, node: Node, shape: Shape) -> Server {
        match self {
            Self::Threads => on_threads(drivers::shards(node, shape.shards), shape),
            Self::Compio => on_compio(drivers::shards(node, shape.shards), shape),
            Self::Tokio => on_tokio(replink_tokio::into_shards(node, shape.shards).unwrap(), shape),
        }
    }
}

fn on_threads(shards: Vec<Shard>, shape: Shape) -> Server {
    let server = Server::new(shards[0].handle(), shape);
    for mut shard in shards {
        let server = server.clone();
        spawn(move || {
            while !shard.is_stopped() {
                thread::sleep(server.take(shard.poll(None).unwrap()));
            }
        });
    }
    server
}

fn on_compio(shards: Vec<Shard>, shape: Shape) -> Server {
    async fn drive(shard: Shard, server: Server) {
        let mut shard = replink_compio::AsyncShard::new(shard).unwrap();
        while !shard.shard().is_stopped() {
            let absence = server.take(shard.poll(None).await.unwrap());
            if !absence.is_zero() {
                compio::time::sleep(absence).await;
            }
        }
    }

    let server = Server::new(shards[0].handle(), shape);
    let shared = server.clone();
    spawn(move || {
        let tasks = shards.into_iter().map(|shard| compio::runtime::spawn(drive(shard, shared.clone())));
        compio::runtime::Runtime::new().unwrap().block_on(async { join_all(tasks).await });
    });
    server
}

fn on_tokio(shards: Vec<replink_tokio::AsyncShard>, shape: Shape) -> Server {
    async fn drive(mut shard: replink_tokio::AsyncShard, server: Server) {
        while !shard.is_stopped() {
            let absence = server.take(shard.poll().await.unwrap());
            if !absence.is_zero() {
                tokio::time::sleep(absence).await;
            }
        }
    }

    let server = Server::new(shards[0].handle(), shape);
    let shared = server.clone();
    spawn(move || {
        let tasks = shards.into_iter().map(|shard| tokio::spawn(drive(shard, shared.clone())));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async { join_all(tasks).await });
    });
    server
}
