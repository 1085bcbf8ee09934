//! Formats the results as Markdown tables.

use std::{fs, iter, thread};

use replink_benches::Spread;

use crate::contenders::TLS_PROVIDER;
use crate::delay_line::ROUND_TRIP;
use crate::job::{Contender, Driver, IDLE_LINKS, Job, Outcome, Workload};
use crate::options::Options;
use crate::ratios;
use crate::rounds::{Series, glibc_tunables, is_disturbed};
use crate::summary::{COLUMNS, Summary};

/// The rows of the README's table: small and large items, alone and pipelined.
const HEADLINES: [Workload; 10] = [
    Workload::Stream { size: 0 },
    Workload::Stream { size: 64 },
    Workload::Stream { size: 4 << 10 },
    Workload::Stream { size: 64 << 10 },
    Workload::Quorum { size: 128, in_flight: 1 },
    Workload::Quorum { size: 128, in_flight: 64 },
    Workload::Quorum { size: 16 << 10, in_flight: 64 },
    Workload::RoundTrip { in_flight: 1 },
    Workload::Request { in_flight: 1 },
    Workload::Handshake,
];

/// A part of the report.
pub(crate) struct Section {
    /// The name by which a [page](crate::pages) includes this section.
    pub(crate) name: &'static str,
    pub(crate) text: String,
}

/// Returns a description of the run, a summary, and the tables of every workload in `all`.
pub(crate) fn render(options: &Options, all: &[Series]) -> Vec<Section> {
    let select_on = |is_on_compio: bool, wanted: fn(Workload) -> bool| -> Vec<_> {
        let is_wanted = |job: &Job| job.is_compared_on_compio() == is_on_compio && wanted(job.workload);
        all.iter().filter(|series| is_wanted(&series.job)).collect()
    };
    let select = |wanted| select_on(false, wanted);
    let frame_streams = select_on(true, |workload| matches!(workload, Workload::Stream { .. }));
    let frame_quorums = select_on(true, |workload| matches!(workload, Workload::Quorum { .. }));
    let round_trips = select_on(true, |workload| matches!(workload, Workload::RoundTrip { .. }));
    let idlers: Vec<_> = all.iter().filter(|series| series.job.workload == Workload::Idle).collect();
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
    let shaped = select(|workload| matches!(workload, Workload::Bulk { .. }));
    let distant_replies =
        grid(&format!("Streamed reply, {} ms round trip", ROUND_TRIP.as_millis()), &replies, rate);
    let distant = select(|workload| workload == Workload::DistantBulk);
    let sections = [
        section("method", [Some(preamble(options, all))]),
        section("headlines", [headlines(all)]),
        section("summary", [summary(all)]),
        section(
            "compio",
            [
                grid("Stream of frames", &frame_streams, rate),
                grid("CPU µs per frame", &frame_streams, cpu),
                grid("Commits of frames", &frame_quorums, rate),
                grid("Round trips", &round_trips, rate),
                grid("CPU µs per round trip", &round_trips, cpu),
            ],
        ),
        section("streams", [grid("Stream", &streams, rate), grid("CPU µs per message", &streams, cpu)]),
        section(
            "commits",
            [grid("Commits", &quorums, rate), grid("Commit p50 / p99, µs", &quorums, latency)],
        ),
        section(
            "requests",
            [grid("Requests", &requests, rate), grid("Request p50 / p99, µs", &requests, latency)],
        ),
        section(
            "handshakes",
            [grid("Handshakes", &select(|workload| workload == Workload::Handshake), rate)],
        ),
        section("bulk", [bulk(&shaped, all)]),
        section("distance", [distant_replies, distant_bulk(&distant, all)]),
        section("idle", [idle(&idlers)]),
    ];
    sections.into_iter().flatten().collect()
}

/// Returns `None` if all `parts` are missing.
fn section(name: &'static str, parts: impl IntoIterator<Item = Option<String>>) -> Option<Section> {
    let parts: Vec<_> = parts.into_iter().flatten().collect();
    (!parts.is_empty()).then(|| Section { name, text: parts.join("\n") })
}

fn headlines(all: &[Series]) -> Option<String> {
    let rows = HEADLINES.into_iter().filter_map(|workload| {
        let cells = [Contender::Compio, Contender::Async, Contender::AsyncThreads].map(|contender| {
            let series = all.iter().find(|s| s.job.workload == workload && s.job.contender == contender)?;
            ratio(series, all, |outcome| outcome.rate)
        });
        if cells.iter().all(Option::is_none) {
            return None;
        }
        Some(iter::once(workload.title()?).chain(cells.map(Option::unwrap_or_default)).collect())
    });
    let title = format!("Rate relative to {}", ratios::describe_base(all));
    table(&[&title, "Thread per core, on compio", "tokio, current-thread", "tokio, multi-thread"], rows)
}

fn summary(all: &[Series]) -> Option<String> {
    let summary = Summary::of(all)?;
    let title = format!("Rate relative to {}", summary.base);
    let header: Vec<_> = iter::once(title.as_str()).chain(COLUMNS.map(|column| column.title)).collect();
    let cell = |ratio: Option<f64>| ratio.map(|ratio| format!("{ratio:.1}×")).unwrap_or_default();
    let rows = summary.rows.into_iter();
    table(&header, rows.map(|row| iter::once(row.label).chain(row.ratios.map(cell)).collect()))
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
    let base = ratios::base(all).map(|base| format!("Outside compio, ratios are to {}. ", base.name()));
    let tunables = glibc_tunables().map(|value| format!("Every contender has `GLIBC_TUNABLES={value}`.\n"));
    let notes: String = distance.into_iter().chain(tunables).chain(base).collect();
    format!(
        "{model}, {cores} cores, Linux {}. Medians of {} rounds with {} windows{settings}.\n\
         {notes}TLS and QUIC use {TLS_PROVIDER}.\n\
         Other processes disturbed {disturbed} of {} windows.\n",
        kernel.trim().split('-').next().unwrap_or_default(),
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
    let labels: Vec<_> = columns.iter().map(|column| column[0].job.workload.label()).collect();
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
            format!("{}, {}", series.name, series.job.workload.label()),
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
        // The setting `driver` does not concern a link on compio.
        let driver_of =
            |series: &Series| series.job.tuning.driver.filter(|_| !series.job.contender.is_on_compio());
        let driver = driver_of(own);
        let poll = series.iter().find(|s| s.name == own.name && driver_of(s) == Some(Driver::Poll));
        vec![
            driver.map_or_else(|| own.name.clone(), |driver| format!("{}, `{}`", own.name, driver.name())),
            number(mebibytes(own)),
            poll.map(|poll| format!("{:.1}×", mebibytes(own) / mebibytes(poll))).unwrap_or_default(),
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

/// Formats the [ratios](ratios::of) of `series`, if it has any.
fn ratio(series: &Series, all: &[Series], figure: fn(&Outcome) -> f64) -> Option<String> {
    let Spread { lowest, median, highest } = ratios::of(series, all, figure)?;
    // Rounds differ in the first decimal, so only a very small ratio gets a second.
    let decimals = if median < 0.2 { 2 } else { 1 };
    Some(format!("**{median:.decimals$}×** ({lowest:.decimals$}–{highest:.decimals$})"))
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

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::time::Duration;

    use clap::Parser;

    use super::*;
    use crate::job::Tuning;

    fn stream(contender: Contender, size: usize, millions: [f64; 3]) -> Series {
        let (workload, length) = (Workload::Stream { size }, Duration::ZERO);
        Series {
            name: contender.name().to_owned(),
            job: Job { workload, contender, warm_up: length, length, tuning: Tuning::default() },
            program: PathBuf::new(),
            outcomes: millions.map(|rate| Outcome { rate: rate * 1e6, ..Outcome::default() }).to_vec(),
        }
    }

    fn text(name: &str, all: &[Series]) -> String {
        let sections = render(&Options::parse_from(["workloads"]), all);
        sections.into_iter().find(|section| section.name == name).unwrap().text
    }

    #[test]
    fn ratios_pair_windows_of_the_same_round_and_workload() {
        let all = [
            stream(Contender::Shard, 64, [10.0, 1.2, 6.0]),
            stream(Contender::Rustls, 64, [10.0, 4.0, 2.0]),
            stream(Contender::Shard, 4096, [1.0; 3]),
            stream(Contender::Rustls, 4096, [0.5; 3]),
        ];
        let expected = "\
            | Stream | 64 B | 4 KiB |\n\
            |---|---:|---:|\n\
            | replink, shard API | 6.00 M/s, **1.0×** (0.3–3.0) | 4.10 GB/s, **2.0×** (2.0–2.0) |\n\
            | tokio-rustls | 4.00 M/s | 2.05 GB/s |\n";
        let report = text("streams", &all);
        assert!(report.contains(expected), "{report}");
    }

    #[test]
    fn the_summary_compares_runtimes_of_the_same_kind() {
        let all = [
            stream(Contender::Async, 64, [6.0; 3]),
            stream(Contender::RustlsTuned, 64, [4.0; 3]),
            stream(Contender::AsyncThreads, 64, [1.0; 3]),
            stream(Contender::RustlsThreads, 64, [2.0; 3]),
        ];
        let summary = text("summary", &all);
        assert!(summary.ends_with("| Stream of 64 B |  |  | 1.5× | 0.5× |  |  |\n"), "{summary}");
        let headlines = text("headlines", &all);
        assert!(headlines.ends_with("| **1.5×** (1.5–1.5) | **0.5×** (0.5–0.5) |\n"), "{headlines}");
    }
}
