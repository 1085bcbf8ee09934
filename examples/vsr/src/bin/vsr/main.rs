//! A Viewstamped Replication server with two shards, and a demo that runs three of them.
//!
//! ```text
//! vsr [demo [auto|io_uring|poll]]      run the demo, with this `cluster.link.driver`
//! vsr replica CONFIG ID new|recover    run one replica
//! ```
//!
//! With `--metrics ADDRESS`, a replica serves the metrics that `replink status` and `replink rotate` read.
//! With `--listener-on-stdin`, it inherits its listening socket instead of binding one. It logs to stderr,
//! reloads CONFIG when that changes or on SIGHUP, and stops on SIGINT or SIGTERM.

mod demo;
mod operations;
mod report;
mod server;

use std::io;
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;

use replink_transport::{ReplicaId, incarnation};
use vsr::Start;

use crate::operations::Operations;

type Failure = Box<dyn std::error::Error + Send + Sync>;

const USAGE: &str = "usage: vsr [demo [auto|io_uring|poll]], or \
                     vsr replica CONFIG ID new|recover [--metrics ADDRESS] [--listener-on-stdin]";

#[expect(clippy::print_stderr, reason = "the program reports its failure")]
fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let result = match arguments[..] {
        [] | ["demo"] => demo::run("auto"),
        ["demo", driver @ ("auto" | "io_uring" | "poll")] => demo::run(driver),
        ["replica", config, id, start, ref flags @ ..] => run_replica(config, id, start, flags),
        _ => Err(USAGE.into()),
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("vsr: {error}");
    ExitCode::FAILURE
}

fn run_replica(config: &str, id: &str, start: &str, flags: &[&str]) -> Result<(), Failure> {
    let id = ReplicaId(id.parse().map_err(|_| USAGE)?);
    let start = match start {
        "new" => Start::New,
        "recover" => Start::Recover { nonce: incarnation()? },
        _ => return Err(USAGE.into()),
    };
    let mut listener = None;
    let mut metrics_address = None;
    let mut flags = flags.iter().copied();
    while let Some(flag) = flags.next() {
        match flag {
            "--listener-on-stdin" => {
                listener = Some(TcpListener::from(io::stdin().as_fd().try_clone_to_owned()?));
            }
            "--metrics" => metrics_address = Some(flags.next().ok_or(USAGE)?),
            _ => return Err(USAGE.into()),
        }
    }
    let file = Path::new(config);
    let operations = Operations::prepare(file, metrics_address)?;
    server::run(server::load_config(file)?, id, start, listener, operations)
}
