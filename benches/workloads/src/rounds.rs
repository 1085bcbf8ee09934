//! Plans the windows, and runs them round by round.

use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, iter, mem};

use anyhow::{Context, Result, ensure};

use crate::headlines::PLAINTEXT;
use crate::job::{Contender, Driver, Job, Outcome, Provider, Tuning, Workload};
use crate::options::Options;
use crate::results::{Machine, Results, Series};
use crate::scaling::Layout;
use crate::turns;

/// With `--retries`, windows are repeated if other processes took more than this share of one core.
const INTERFERENCE_MAX: f64 = 0.15;

/// The longest warm-up on loopback, where buffers reach their size quickly.
const WARM_UP_MAX: Duration = Duration::from_millis(200);

/// Light traffic gets this many times the usual window, so that it counts enough commits.
const LIGHT_WINDOWS: u32 = 10;

/// The turn of busy lanes. A busy link pings once a second (C-2), and all those pings fall due while its
/// process is stopped. So each turn begins with the pings of a whole second, and must last that long to pay
/// for them at their true rate.
const BUSY_TURN: Duration = Duration::from_secs(1);

/// Busy lanes get this many times the usual window, which by default makes three turns.
const BUSY_WINDOWS: u32 = 24;

/// The catch-up workload gets this many times the usual window, which by default times 1,000 commits.
const CATCH_UP_WINDOWS: u32 = 8;

/// A crowd gets this many times the usual window and turn, so that each of its tasks runs several times in a
/// turn.
const CROWD_FACTOR: u32 = 4;

/// The values of [`Job::tasks`] on a shared lane.
const SENDING_TASKS: [u8; 4] = [0, 1, 2, 64];

/// Runs everything that `options` selects.
pub(crate) fn run(options: &Options) -> Result<Results> {
    let workloads = options.workloads().into_iter();
    let mut series: Vec<_> = workloads.flat_map(|workload| plan(options, workload)).collect();
    let mut plaintext = plan_plaintext(options);
    ensure!(
        !series.is_empty() || !plaintext.is_empty(),
        "no selected contender supports a selected workload"
    );
    if series.iter().any(|series| series.job.workload.is_distant())
        && let Err(error) = probe_delay_line()
    {
        eprintln!("skipped the distance workload: {error}");
        series.retain(|series| !series.job.workload.is_distant());
    }

    let machine = Machine::current();
    let mut groups = Group::split(&mut series);
    groups.extend(Group::split(&mut plaintext));
    for group in &mut groups {
        group.rounds = options.rounds_of(group.workload());
    }
    measure(groups, &machine, options.retries)?;
    Ok(Results { machine, tuning: options.tuning(), series, plaintext })
}

/// Measures the part of `results` that `options` selects again, with the settings that it had.
pub(crate) fn rerun(options: &Options, mut results: Results) -> Result<Results> {
    let machine = Machine::current();
    ensure!(machine == results.machine, "the run is from {:?}, but this is {machine:?}", results.machine);

    let workloads = options.workloads();
    let is_selected = |job: Job| {
        let workloads = if job.tuning.is_plaintext { options.plaintext_workloads() } else { &workloads };
        workloads.contains(&job.workload) && options.contenders.contains(&job.contender)
    };
    let mut groups = Group::split(&mut results.series);
    groups.extend(Group::split(&mut results.plaintext));
    // A ratio needs both of its sides from the same turns, so one selected contender selects its whole group.
    groups.retain(|group| group.series.iter().any(|series| is_selected(series.job)));
    ensure!(!groups.is_empty(), "the saved run has no selected contender on a selected workload");
    for group in &mut groups {
        for series in &mut group.series {
            group.rounds = mem::take(&mut series.outcomes).len();
            series.was_rerun = true;
        }
    }
    measure(groups, &machine, options.retries)?;
    Ok(results)
}

fn measure(mut groups: Vec<Group<'_>>, machine: &Machine, retries: u8) -> Result<()> {
    let start = Instant::now();
    let rounds = groups.iter().map(|group| group.rounds).max().unwrap_or_default();
    for round in 0..rounds {
        eprintln!("round {} of {rounds}, after {} s", round + 1, start.elapsed().as_secs());
        for group in groups.iter_mut().filter(|group| round < group.rounds) {
            group.measure_round(machine, retries)?;
        }
    }
    eprintln!("finished after {} s", start.elapsed().as_secs());
    Ok(())
}

/// The series that are [compared](Job::is_compared_with) with each other, and therefore take turns.
struct Group<'a> {
    series: Vec<&'a mut Series>,
    rounds: usize,
}

impl<'a> Group<'a> {
    /// Returns the groups of `all`, with no rounds to run yet.
    fn split(all: &'a mut [Series]) -> Vec<Self> {
        let mut groups: Vec<Self> = Vec::new();
        for series in all {
            match groups.iter_mut().find(|group| group.series[0].job.is_compared_with(&series.job)) {
                Some(group) => group.series.push(series),
                None => groups.push(Self { series: vec![series], rounds: 0 }),
            }
        }
        groups
    }

    fn workload(&self) -> Workload {
        self.series[0].job.workload
    }

    /// Adds an outcome to each series, from the least disturbed attempt.
    fn measure_round(&mut self, machine: &Machine, retries: u8) -> Result<()> {
        // Idle links do not compete for the CPU.
        let run = if self.workload() == Workload::Idle { turns::overlap } else { turns::alternate };
        let mut best = run(&self.series, machine)?;
        for _ in 0..retries {
            // Only loopback windows can be judged: the kernel's work for a shaped link is not charged to its
            // process.
            if !self.workload().is_cpu_bound() || interference(&best) <= INTERFERENCE_MAX {
                break;
            }
            let outcomes = run(&self.series, machine)?;
            if interference(&outcomes) < interference(&best) {
                best = outcomes;
            }
        }
        for (series, outcome) in iter::zip(&mut self.series, best) {
            series.outcomes.push(outcome);
        }
        // The next round starts with a different contender.
        self.series.rotate_left(1);
        Ok(())
    }
}

/// Returns the mean share of one core that other processes took. The kernel's ticks are too coarse to judge
/// one window.
pub(crate) fn interference(outcomes: &[Outcome]) -> f64 {
    let sum: f64 = outcomes.iter().map(|outcome| outcome.interference).sum();
    (sum / outcomes.len() as f64).max(0.0)
}

/// Checks that a window can create the delay line. A child process tries it, because that changes its
/// namespaces.
fn probe_delay_line() -> Result<()> {
    let mut command = Command::new(env::current_exe().context("cannot find this program")?);
    let output = command.arg("--probe-delay-line").env("RUST_LIB_BACKTRACE", "0").output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", error.trim_start_matches("Error: ").trim_end());
    Ok(())
}

fn plan_plaintext(options: &Options) -> Vec<Series> {
    let workloads = options.plaintext_workloads().iter();
    let mut all: Vec<_> = workloads.flat_map(|&workload| plan(options, workload)).collect();
    all.retain(|series| PLAINTEXT.has_column(series.job.contender) || series.job.contender.has_raw_frames());
    for series in &mut all {
        series.job.tuning.is_plaintext = true;
    }
    all
}

/// Returns an empty series for each contender on `workload`.
fn plan(options: &Options, workload: Workload) -> Vec<Series> {
    let has_busy_lanes = workload.shape().lanes > 1;
    let windows = if has_busy_lanes { BUSY_WINDOWS } else { 1 };
    let (warm_up, length) = match workload {
        _ if workload.shape().is_light => (options.window, options.window * LIGHT_WINDOWS),
        Workload::Stream { .. }
        | Workload::SharedLane { .. }
        | Workload::TwoShards(_)
        | Workload::Quorum { .. }
        | Workload::Request { .. }
        | Workload::RoundTrip { .. }
        | Workload::Handshake => (WARM_UP_MAX.min(options.window / 5), options.window * windows),
        Workload::CatchUp(_) => (WARM_UP_MAX.min(options.window), options.window * CATCH_UP_WINDOWS),
        Workload::Crowd(_) => (WARM_UP_MAX.min(options.window), options.window * CROWD_FACTOR),
        // Congestion control needs longer to settle on a shaped link.
        Workload::Bulk { .. } => (options.shaped_window / 2, options.shaped_window),
        // By default, the warm-up lasts 16 round trips, in which the congestion and flow-control windows
        // grow.
        Workload::DistantReply { .. } | Workload::DistantBulk => {
            (options.shaped_window * 2, options.shaped_window * 2)
        }
        Workload::Idle => (Duration::ZERO, options.idle),
    };
    // Light traffic has one turn, so that its CPU time and its rate count the same commits.
    let turn = if workload.shape().is_light {
        length
    } else if has_busy_lanes {
        length.min(BUSY_TURN)
    } else if let Workload::Crowd(_) = workload {
        length.min(options.turn * CROWD_FACTOR)
    } else {
        length.min(options.turn)
    };
    // While a process is stopped, a shaped link would drain, and scheduled commits would pile up.
    let takes_turns = workload.is_cpu_bound() && !matches!(workload, Workload::CatchUp(_));
    let turn = takes_turns.then_some(turn);
    let tuning = options.tuning();

    let current = options.contenders.iter().map(|&contender| (contender, None));
    let baseline = options.baseline.iter().map(|program| (Contender::Shard, Some(program)));
    let mut series = Vec::new();
    for (contender, program) in current.chain(baseline).filter(|entry| entry.0.supports(workload)) {
        let job = Job {
            workload,
            contender,
            provider: options.providers[0],
            warm_up,
            length,
            turn,
            tuning,
            tasks: 0,
            layout: Layout::default(),
            has_long_polls: false,
        };
        let jobs = variants(job, &options.providers);
        for job in &jobs {
            let mut name = contender.name().to_owned();
            if jobs.iter().any(|other| other.provider != job.provider) {
                name = format!("{name}, {}", job.provider.name());
            }
            if let Workload::SharedLane { .. } = workload {
                name = match job.tasks {
                    0 => format!("{name}, `queue`"),
                    1 => format!("{name}, `queue_async` from 1 task"),
                    tasks => format!("{name}, `queue_async` from {tasks} tasks"),
                };
            }
            if job.has_long_polls {
                name += ", no limit";
            }
            if program.is_some() {
                name += ", baseline";
            }
            series.push(Series {
                name,
                job: *job,
                program: program.cloned(),
                outcomes: Vec::new(),
                was_rerun: false,
            });
        }
    }
    series
}

/// Returns `job` with each provider, driver, number of tasks, layout or limit on polls that is measured.
fn variants(job: Job, providers: &[Provider]) -> Vec<Job> {
    if job.workload.is_cpu_bound() && job.contender.is_rustls() {
        providers.iter().map(|&provider| Job { provider, ..job }).collect()
    } else if job.workload == Workload::Idle && job.tuning.driver.is_none() && !job.contender.is_on_compio() {
        let with_driver = |driver| Job { tuning: Tuning { driver: Some(driver), ..job.tuning }, ..job };
        [Driver::IoUring, Driver::Poll].map(with_driver).to_vec()
    } else if let Workload::SharedLane { .. } = job.workload {
        SENDING_TASKS.map(|tasks| Job { tasks, ..job }).to_vec()
    } else if let Workload::TwoShards(_) = job.workload {
        Layout::ALL.map(|layout| Job { layout, ..job }).to_vec()
    } else if let Workload::CatchUp(_) = job.workload {
        [false, true].map(|has_long_polls| Job { has_long_polls, ..job }).to_vec()
    } else {
        vec![job]
    }
}
