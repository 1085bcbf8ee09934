//! Runs one replica of the log on stdin and stdout.
#![allow(clippy::print_stdout, reason = "this is a program, not a library")]

use std::io::{stderr, stdin};

use replicated_log::{Result, run};
use replink_tokio::{Cluster, Config, ReplicaId};
use tokio::sync::mpsc::{Receiver, channel};

/// Returns the lines of stdin. A read blocks, so it needs a thread of its own.
fn read_stdin() -> Receiver<String> {
    let (sender, receiver) = channel(100);
    std::thread::spawn(move || {
        for line in stdin().lines() {
            let Ok(line) = line else { break };
            if sender.blocking_send(line).is_err() {
                break;
            }
        }
    });
    receiver
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    tracing_subscriber::fmt().log_internal_errors(false).with_writer(stderr).init();
    let argument = std::env::args().nth(1).ok_or("usage: replicated-log ID")?;
    let id = ReplicaId(argument.parse()?);
    // A core dump would contain the key.
    replink_ops::disable_core_dumps()?;
    let config = Config::load("cluster.toml")?;
    let (cluster, incoming) = Cluster::start(config, id).await?;
    run(cluster, incoming, read_stdin(), |line| println!("{line}")).await
}
