//! The example's server, in a program that exits on SIGHUP. Its handler is chained, so replink cannot detect
//! it.
#![expect(clippy::print_stdout, reason = "this is the program's output")]

#[path = "../../src/bus.rs"]
mod bus;
#[path = "../../src/message.rs"]
mod message;
#[path = "../../src/replication.rs"]
mod replication;
#[path = "../../src/server.rs"]
mod server;
#[path = "../../src/settings.rs"]
mod settings;

use std::env;
use std::error::Error;
use std::sync::Arc;

use replink_compio::transport::ReplicaId;
use signal_hook::consts::{SIGHUP, SIGTERM};
use signal_hook::flag;

type Failure = Box<dyn Error + Send + Sync>;

fn main() -> Result<(), Failure> {
    flag::register_conditional_shutdown(SIGHUP, 1, Arc::new(true.into()))?;
    let is_stopping = Arc::default();
    flag::register(SIGTERM, Arc::clone(&is_stopping))?;
    let file = env::args().nth(1).ok_or("no file")?;
    let replica = env::args().nth(2).ok_or("no replica")?;
    server::run(file.into(), ReplicaId(replica.parse()?), is_stopping)
}
