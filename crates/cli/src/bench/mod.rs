//! `replink bench`: compares sealed and unsealed links with raw TCP in one run on this machine. The
//! measurements are in the `replink-bench` crate.

mod report;

use std::io::{IsTerminal, Write, stderr};
use std::process::ExitCode;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;

use replink_bench::{Comparison, Driver, Failure, Placement, Plan, ReplicaLink, compare};
use replink_transport::config;

use crate::arguments::{BenchOptions, MeasuredDriver};
use crate::build_profile::unoptimized_warning;
use crate::exit::{self, fail};
use crate::output::{self, Text};

pub(crate) fn run(options: &BenchOptions) -> ExitCode {
    let link = measured_link(options);
    let (placement, reason) =
        if options.unpinned { (Placement::Floating, None) } else { Placement::available() };
    let plan = Plan::within(options.seconds, placement);
    let would_corrupt_json = options.json && output::is_one_stream();
    if !would_corrupt_json && let Some(warning) = unoptimized_warning("bench") {
        let _ = writeln!(stderr(), "warning: {warning}"); // The log of this command shows only errors.
    }
    let shows_progress = stderr().is_terminal() && !would_corrupt_json;
    match measure(link, plan, shows_progress) {
        Ok(results) => {
            let text = if options.json {
                Text::line(report::json(&link, plan, &results))
            } else {
                Text::lines(report::table(&link, plan, reason.as_ref(), &results).lines())
            };
            exit::report(&text, ExitCode::SUCCESS)
        }
        Err(failure) => fail(format_args!("bench with driver {}: {failure}", link.driver)),
    }
}

fn measured_link(options: &BenchOptions) -> ReplicaLink {
    let driver = match options.driver {
        MeasuredDriver::Auto => Driver::Node(config::DriverChoice::Auto),
        MeasuredDriver::IoUring => Driver::Node(config::DriverChoice::IoUring),
        MeasuredDriver::Poll => Driver::Node(config::DriverChoice::Poll),
        MeasuredDriver::Blocking => Driver::Blocking,
    };
    let BenchOptions { shards, busy_poll, .. } = *options;
    ReplicaLink { shards, busy_poll, ..ReplicaLink::new(driver, false) }
}

/// Runs the measurement on another thread, so that the command still ends if it hangs.
fn measure(link: ReplicaLink, plan: Plan, shows_progress: bool) -> Result<Vec<Comparison>, Failure> {
    let progress = move |name: &str| {
        if shows_progress {
            let _ = writeln!(stderr(), "measuring {name} ...");
        }
    };
    let (sender, results) = channel();
    thread::Builder::new().spawn(move || {
        let _ = sender.send(compare(&link, plan, progress));
    })?;
    match results.recv_timeout(plan.deadline()) {
        Ok(results) => results,
        Err(RecvTimeoutError::Timeout) => Err(format!("no results within {:?}", plan.deadline()).into()),
        Err(RecvTimeoutError::Disconnected) => Err("the measuring thread panicked".into()),
    }
}
