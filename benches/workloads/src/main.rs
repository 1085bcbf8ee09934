//! Compares replink with raw TCP, tokio-rustls, tonic and quinn on consensus traffic. Runs on Linux only.
//!
//! A *window* is one measurement of one contender on one workload. Each window runs in a child process of its
//! own, so that no contender inherits another's heap, threads or sockets. A *round* runs every window once.
//! Ratios compare windows of the same round, so a temporary slowdown of the machine affects both sides.
//!
//! The parent process is `options`, `rounds` and `report`. It passes a [`job::Job`] to each child, which runs
//! `window` and prints a [`job::Outcome`].

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is a command-line tool")]
#![allow(clippy::cast_precision_loss, reason = "measurements are approximate")]

mod contenders;
mod delay_line;
mod exit;
mod job;
mod meter;
mod network;
mod options;
mod quorum;
mod report;
mod rounds;
mod testbed;
mod window;

use anyhow::{Context, Result};
use clap::Parser;

use crate::network::ShapedLink;
use crate::options::Options;

fn main() -> Result<()> {
    let options = Options::parse();
    if let Some(job) = &options.job {
        rounds::exit_with_parent()?;
        let job = serde_json::from_str(job).context("invalid job")?;
        println!("{}", serde_json::to_string(&window::run(job)?)?);
    } else if options.probe_delay_line {
        ShapedLink::with_delay()?;
    } else {
        let series = rounds::run(&options)?;
        print!("{}", report::render(&options, &series));
    }
    Ok(())
}
