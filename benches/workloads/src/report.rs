//! Formats the results as Markdown tables.

use std::{fs, iter, thread};

use crate::delay_line::ROUND_TRIP;
use crate::job::{Contender, Driver, IDLE_LINKS, Outcome, REQUEST_SIZE, Workload};
use crate::options::Options;
use crate::rounds::{Series, is_disturbed};

/// Returns a description of the run, followed by the tables of every workload in `all`.
pub(crate) fn render(options: &Options, all: &[Series]) -> String {
    let select = |wanted: fn(Workload) -> bool| -> Vec<_> {
        all.iter().filter(|series| wanted(series.job.workload)).collect()
    };
    let streams = select(|workload| matches!(workload, Workload::Stream { .. }));
    let quorums = select(|workload| matches!(workload, Workload::Quorum { .. }));
    let requests = select(|workload| matches!(workload, Workload::Request { .. }));
    let replies = select(|workload| matches!(workload, Workload::DistantReply { .. }));
    let rate = |series: &Series| rate(series, all);
    let cpu = |series: &Series| number(median_of(series, |outcome| outcome.cores / outcome.rate) * 1e6);
    let latency = |series: &Series| {
        let (p50, p99) = (median_of(series, |outcome| outcome.p50), median_of(series, |outcome| outcome.p99));
        format!("{} / {}", number(p50 * 1e6), number(p99 * 1e6))
    };
    let tables = [
        grid("Stream", &streams, rate),
        grid("CPU µs per message", &streams, cpu),
        grid("Commits", &quorums, rate),
        grid("Commit p50 / p99, µs", &quorums, latency),
        grid("Requests", &requests, rate),
        grid("Request p50 / p99, µs", &requests, latency),
        bulk(&select(|workload| matches!(workload, Workload::Bulk { .. })), all),
        grid(&format!("Streamed reply, {} ms round trip", ROUND_TRIP.as_millis()), &replies, rate),
        distant_bulk(&select(|workload| workload == Workload::DistantBulk), all),
        idle(&select(|workload| workload == Workload::Idle)),
    ];
    let parts: Vec<_> = iter::once(preamble(options, all)).chain(tables.into_iter().flatten()).collect();
    parts.join("\n")
}

fn preamble(options: &Options, all: &[Series]) -> String {
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'));
    let model = model.map_or("Unknown CPU", |(_, model)| model.trim());
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();

    let tuning = options.tuning();
    let driver = tuning.driver.map(|driver| format!(", driver {}", driver.name()));
    let busy_poll = tuning.busy_poll.map(|time| format!(", busy_poll {}", humantime::format_duration(time)));
    let settings: String = driver.into_iter().chain(busy_poll).collect();

    let windows = || all.iter().flat_map(|series| series.outcomes.iter().map(|o| (series.job.workload, o)));
    let disturbed = windows().filter(|&(workload, outcome)| is_disturbed(workload, outcome)).count();
    let distance = all.iter().find(|series| series.job.workload.is_distant()).map(|series| {
        let length = humantime::format_duration(series.job.length);
        format!("At a distance, medians of {} rounds with {length} windows.\n", series.outcomes.len())
    });
    let base = base(all).map(|base| format!("Ratios are to {}.\n", base.name()));
    let notes: String = distance.into_iter().chain(base).collect();
    format!(
        "{model}, {cores} cores, Linux {}. Medians of {} rounds with {} windows{settings}.\n\
         {notes}Other processes disturbed {disturbed} of {} windows.\n",
        kernel.trim(),
        options.rounds,
        humantime::format_duration(options.window),
        windows().count(),
    )
}

/// Formats the rate of `series`, and its ratio if it has one.
fn rate(series: &Series, all: &[Series]) -> String {
    let (scale, unit) = match series.job.workload {
        Workload::Stream { size } if size >= 1024 => (size as f64 / 1e9, "GB/s"),
        Workload::Stream { .. } => (1e-6, "M/s"),
        Workload::DistantReply { size } => (size as f64 / 1e6, "MB/s"),
        Workload::DistantBulk => (1e-6, "MB/s"),
        _ => (1e-3, "k/s"),
    };
    let rate = format!("{} {unit}", number(median_of(series, |outcome| outcome.rate) * scale));
    match ratio(series, all, |outcome| outcome.rate) {
        Some(ratio) => format!("{rate}, {ratio}"),
        None => rate,
    }
}

/// Returns a table with a row per contender and a column per workload.
fn grid(title: &str, series: &[&Series], cell: impl Fn(&Series) -> String) -> Option<String> {
    let columns: Vec<_> = series.chunk_by(|a, b| a.job.workload == b.job.workload).collect();
    let labels: Vec<_> = columns.iter().map(|column| label(column[0].job.workload)).collect();
    let header: Vec<_> = iter::once(title).chain(labels.iter().map(String::as_str)).collect();
    let rows = columns.first()?.iter().enumerate().map(|(row, first)| {
        iter::once(first.name.clone()).chain(columns.iter().map(|column| cell(column[row]))).collect()
    });
    table(&header, rows)
}

fn bulk(series: &[&Series], all: &[Series]) -> Option<String> {
    let rows = series.iter().map(|series| {
        let p50 = Spread::of(series.outcomes.iter().map(|outcome| outcome.p50 * 1e3));
        vec![
            format!("{}, {}", series.name, label(series.job.workload)),
            format!("{} ({}–{})", number(p50.median), number(p50.lowest), number(p50.highest)),
            ratio(series, all, |outcome| outcome.p50).unwrap_or_default(),
            number(median_of(series, |outcome| outcome.p99) * 1e3),
            total_of(series, |outcome| outcome.refused),
            total_of(series, |outcome| outcome.unanswered),
            number(median_of(series, |outcome| outcome.rate) * 8.0 / 1e6),
        ]
    });
    let header =
        ["Requests under bulk", "p50, ms", "p50 ratio", "p99, ms", "Refused", "Unanswered", "Wire, Mbit/s"];
    table(&header, rows)
}

fn distant_bulk(series: &[&Series], all: &[Series]) -> Option<String> {
    let rows = series.iter().map(|series| {
        let paths = if series.job.contender == Contender::Async { "1 lane" } else { "2 connections" };
        vec![
            format!("{}, {paths}", series.name),
            rate(series, all),
            number(median_of(series, |outcome| outcome.p50) * 1e3),
            number(median_of(series, |outcome| outcome.p99) * 1e3),
            total_of(series, |outcome| outcome.refused),
            total_of(series, |outcome| outcome.unanswered),
        ]
    });
    let title = format!("Bulk beside requests, {} ms round trip", ROUND_TRIP.as_millis());
    table(&[&title, "Wire", "Request p50, ms", "p99, ms", "Refused", "Unanswered"], rows)
}

fn idle(series: &[&Series]) -> Option<String> {
    let mebibytes =
        |series: &Series| median_of(series, |outcome| outcome.anonymous_bytes as f64) / 1_048_576.0;
    let rows = series.iter().map(|own| {
        let poll = series.iter().find(|s| s.name == own.name && s.job.tuning.driver == Some(Driver::Poll));
        vec![
            format!("{}, `{}`", own.name, own.job.tuning.driver.map_or("auto", Driver::name)),
            number(mebibytes(own)),
            poll.map(|poll| format!("{:.2}×", mebibytes(own) / mebibytes(poll))).unwrap_or_default(),
        ]
    });
    let time = humantime::format_duration(series.first()?.job.length);
    table(
        &[&format!("{IDLE_LINKS} links, idle for {time}"), "Anonymous memory, MiB", "Ratio to `poll`"],
        rows,
    )
}

/// Returns `None` if there are no rows.
fn table(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Option<String> {
    let rows: Vec<_> = rows.map(|cells| format!("| {} |\n", cells.join(" | "))).collect();
    let rule = "---:|".repeat(header.len() - 1);
    (!rows.is_empty()).then(|| format!("| {} |\n|---|{rule}\n{}", header.join(" | "), rows.concat()))
}

fn label(workload: Workload) -> String {
    let bytes = |size: usize| match size {
        _ if size.is_multiple_of(1 << 20) => format!("{} MiB", size >> 20),
        _ if size.is_multiple_of(1 << 10) => format!("{} KiB", size >> 10),
        _ => format!("{size} B"),
    };
    match workload {
        Workload::Stream { size } => bytes(size),
        Workload::Quorum { size, in_flight } => format!("{}, {in_flight} in flight", bytes(size)),
        Workload::Request { in_flight } => format!("{}, {in_flight} in flight", bytes(REQUEST_SIZE)),
        Workload::DistantReply { size } => format!("{} parts", bytes(size)),
        Workload::Bulk { lanes: 1 } | Workload::DistantBulk => "1 lane".to_owned(),
        Workload::Bulk { lanes } => format!("{lanes} lanes"),
        Workload::Idle => "idle".to_owned(),
    }
}

/// Returns the base of the ratios: the tuned tokio-rustls, or the untuned one if only that was measured.
fn base(all: &[Series]) -> Option<Contender> {
    let was_measured = |contender: &Contender| all.iter().any(|series| series.job.contender == *contender);
    [Contender::RustlsTuned, Contender::Rustls].into_iter().find(was_measured)
}

/// Formats the per-round ratios of `series` to the [`base`]. Returns `None` for the base itself, and if there is none.
fn ratio(series: &Series, all: &[Series], figure: fn(&Outcome) -> f64) -> Option<String> {
    let base = base(all).filter(|&base| base != series.job.contender)?;
    let is_base = |s: &&Series| s.job.contender == base && s.job.workload == series.job.workload;
    let rounds = iter::zip(&series.outcomes, &all.iter().find(is_base)?.outcomes);
    let Spread { lowest, median, highest } = Spread::of(rounds.map(|(own, base)| figure(own) / figure(base)));
    Some(format!("**{median:.2}×** ({lowest:.2}–{highest:.2})"))
}

fn total_of(series: &Series, count: fn(&Outcome) -> u64) -> String {
    series.outcomes.iter().map(count).sum::<u64>().to_string()
}

fn median_of(series: &Series, figure: fn(&Outcome) -> f64) -> f64 {
    Spread::of(series.outcomes.iter().map(figure)).median
}

/// Formats `value` with about three significant digits.
fn number(value: f64) -> String {
    let decimals = usize::from(value < 100.0) + usize::from(value < 10.0);
    format!("{value:.decimals$}")
}

struct Spread {
    lowest: f64,
    median: f64,
    highest: f64,
}

impl Spread {
    /// Summarizes at least one value.
    fn of(values: impl Iterator<Item = f64>) -> Self {
        let mut sorted: Vec<_> = values.collect();
        sorted.sort_by(f64::total_cmp);
        let last = sorted.len() - 1;
        let median = f64::midpoint(sorted[last / 2], sorted[sorted.len() / 2]);
        Self { lowest: sorted[0], median, highest: sorted[last] }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::time::Duration;

    use clap::Parser;

    use super::*;
    use crate::job::{Job, Tuning};

    fn stream(contender: Contender, size: usize, millions: [f64; 3]) -> Series {
        let (workload, length) = (Workload::Stream { size }, Duration::ZERO);
        Series {
            name: contender.name().to_owned(),
            job: Job { workload, contender, warm_up: length, length, tuning: Tuning::default() },
            program: PathBuf::new(),
            outcomes: millions.map(|rate| Outcome { rate: rate * 1e6, ..Outcome::default() }).to_vec(),
        }
    }

    #[test]
    fn ratios_pair_windows_of_the_same_round_and_workload() {
        let all = [
            stream(Contender::Shard, 64, [10.0, 1.0, 6.0]),
            stream(Contender::Rustls, 64, [10.0, 4.0, 2.0]),
            stream(Contender::Shard, 4096, [1.0; 3]),
            stream(Contender::Rustls, 4096, [0.5; 3]),
        ];
        let expected = "\
            | Stream | 64 B | 4 KiB |\n\
            |---|---:|---:|\n\
            | replink, shard API | 6.00 M/s, **1.00×** (0.25–3.00) | 4.10 GB/s, **2.00×** (2.00–2.00) |\n\
            | tokio-rustls | 4.00 M/s | 2.05 GB/s |\n";
        let report = render(&Options::parse_from(["workloads"]), &all);
        assert!(report.contains(expected), "{report}");
    }
}
