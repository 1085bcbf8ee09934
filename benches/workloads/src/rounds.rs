//! Runs the windows in child processes, round by round.

use std::os::unix::process::parent_id;
use std::path::PathBuf;
use std::process::{self, Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;

use crate::job::{Contender, Driver, Job, Outcome, Tuning, Workload};
use crate::options::Options;

/// A window is repeated if other processes took more than this share of one core.
const INTERFERENCE_MAX: f64 = 0.15;

/// Keeps glibc's `memcpy` from using `rep movsb`. On AMD Zen 3, that instruction is so slow for the copies in rustls that
/// the ratios of streams would favor replink by up to 1.8 times.
const AMD_TUNABLES: &str = "glibc.cpu.x86_rep_movsb_threshold=100000000";

/// Returns the value of `GLIBC_TUNABLES` for every window. The caller's own value takes precedence.
pub(crate) fn glibc_tunables() -> Option<String> {
    let is_amd = fs::read_to_string("/proc/cpuinfo").is_ok_and(|info| info.contains("AuthenticAMD"));
    env::var("GLIBC_TUNABLES").ok().or_else(|| is_amd.then(|| AMD_TUNABLES.to_owned()))
}

/// Tells a window the process ID of its parent.
const PARENT_VARIABLE: &str = "REPLINK_WORKLOADS_PARENT";

/// Has the kernel kill this window when its parent dies. A thread that waits for a pipe to close would keep
/// the window from creating a user namespace.
pub(crate) fn exit_with_parent() -> Result<()> {
    set_pdeathsig(Signal::SIGKILL)?;
    let parent = env::var(PARENT_VARIABLE).ok();
    ensure!(parent.is_none_or(|parent| parent == parent_id().to_string()), "the parent process has exited");
    Ok(())
}

/// The windows of one contender on one workload.
#[derive(Debug)]
pub(crate) struct Series {
    pub(crate) name: String,
    pub(crate) job: Job,
    pub(crate) program: PathBuf,
    /// One outcome per round.
    pub(crate) outcomes: Vec<Outcome>,
}

impl Series {
    fn spawn(&self) -> Result<Child> {
        let mut command = Command::new(&self.program);
        command.arg("--job").arg(serde_json::to_string(&self.job)?).stdout(Stdio::piped());
        command.env(PARENT_VARIABLE, process::id().to_string());
        if let Some(tunables) = glibc_tunables() {
            command.env("GLIBC_TUNABLES", tunables);
        }
        command.spawn().with_context(|| format!("cannot run {}", self.program.display()))
    }

    fn wait(&self, child: Child) -> Result<Outcome> {
        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "a window of \"{}\" failed: {}", self.name, output.status);
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Runs one window, and keeps the least disturbed attempt.
    fn measure(&mut self, retries: u8) -> Result<()> {
        let mut best = self.wait(self.spawn()?)?;
        for _ in 0..retries {
            if !is_disturbed(self.job.workload, &best) {
                break;
            }
            let outcome = self.wait(self.spawn()?)?;
            if outcome.interference < best.interference {
                best = outcome;
            }
        }
        self.outcomes.push(best);
        Ok(())
    }
}

/// Only loopback windows can be judged: the kernel's work for a shaped link is not charged to this process.
pub(crate) fn is_disturbed(workload: Workload, outcome: &Outcome) -> bool {
    workload.is_cpu_bound() && outcome.interference > INTERFERENCE_MAX
}

/// Runs everything that `options` selects.
pub(crate) fn run(options: &Options) -> Result<Vec<Series>> {
    let (mut timed, mut idle) = (Vec::new(), Vec::new());
    for workload in options.workloads() {
        match plan(options, workload)? {
            series if workload == Workload::Idle => idle = series,
            series if series.is_empty() => {}
            series => timed.push(series),
        }
    }
    ensure!(!timed.is_empty() || !idle.is_empty(), "no selected contender supports a selected workload");
    let is_distant = |group: &Vec<Series>| group[0].job.workload.is_distant();
    if timed.iter().any(is_distant)
        && let Err(error) = probe_delay_line()
    {
        eprintln!("skipped the distance workload: {error}");
        timed.retain(|group| !is_distant(group));
    }

    let start = Instant::now();
    let rounds = if timed.is_empty() { 0 } else { usize::from(options.rounds) };
    for round in 0..rounds {
        let includes_distance = round < usize::from(options.distance_rounds);
        eprintln!("round {} of {rounds}, after {} s", round + 1, start.elapsed().as_secs());
        for group in timed.iter_mut().filter(|group| includes_distance || !is_distant(group)) {
            // Each round starts with a different contender.
            let first = round % group.len();
            let (back, front) = group.split_at_mut(first);
            for series in front.iter_mut().chain(back) {
                series.measure(options.retries)?;
            }
        }
    }

    // Idle links do not compete for the CPU, so their windows run at the same time.
    let children = idle.iter().map(Series::spawn).collect::<Result<Vec<_>>>()?;
    let outcomes: Vec<_> = idle.iter().zip(children).map(|(series, child)| series.wait(child)).collect();
    for (series, outcome) in idle.iter_mut().zip(outcomes) {
        series.outcomes.push(outcome?);
    }
    Ok(timed.into_iter().flatten().chain(idle).collect())
}

/// Checks that a window can create the delay line. A child process tries it, because that changes its namespaces.
fn probe_delay_line() -> Result<()> {
    let mut command = Command::new(env::current_exe()?);
    let output = command.arg("--probe-delay-line").env("RUST_LIB_BACKTRACE", "0").output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", error.trim_start_matches("Error: ").trim_end());
    Ok(())
}

/// Returns an empty series for each contender on `workload`.
fn plan(options: &Options, workload: Workload) -> Result<Vec<Series>> {
    let (warm_up, length) = match workload {
        Workload::Stream { .. }
        | Workload::Quorum { .. }
        | Workload::Request { .. }
        | Workload::RoundTrip { .. }
        | Workload::Handshake => (options.window / 5, options.window),
        // Congestion control needs longer to settle on a shaped link.
        Workload::Bulk { .. } => (options.window / 2, options.window),
        // By default, the warm-up lasts 40 round trips, in which the congestion and flow-control windows grow.
        Workload::DistantReply { .. } | Workload::DistantBulk => (options.window * 2, options.window * 2),
        Workload::Idle => (Duration::ZERO, options.idle),
    };
    let tuning = options.tuning();
    let tunings = |contender: Contender| {
        if workload == Workload::Idle && tuning.driver.is_none() && !contender.is_on_compio() {
            [Driver::IoUring, Driver::Poll].map(|driver| Tuning { driver: Some(driver), ..tuning }).to_vec()
        } else {
            vec![tuning]
        }
    };

    let own = env::current_exe()?;
    let current = options.contenders.iter().map(|&contender| (contender, &own, ""));
    let baseline = options.baseline.iter().map(|program| (Contender::Shard, program, ", baseline"));
    let mut series = Vec::new();
    for (contender, program, suffix) in current.chain(baseline).filter(|entry| entry.0.supports(workload)) {
        series.extend(tunings(contender).into_iter().map(|tuning| Series {
            name: format!("{}{suffix}", contender.name()),
            job: Job { workload, contender, warm_up, length, tuning },
            program: program.clone(),
            outcomes: Vec::new(),
        }));
    }
    Ok(series)
}
