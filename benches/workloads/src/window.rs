//! Measures one window. The contender's threads run until the process exits.

use std::time::{Duration, Instant};
use std::{fs, iter, panic, process, thread};

use anyhow::{Context, Result, ensure};
use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage, setrlimit};
use nix::sys::time::TimeValLike;
use replink_benches::Spread;

use crate::job::{IDLE_LINKS, Job, Outcome, Workload};
use crate::meter::METER;
use crate::network::ShapedLink;
use crate::testbed::Testbed;
use crate::{catch_up, contenders, turns};

/// How long a contender may take to connect and deliver its first message.
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// How long requests may stay unanswered after the window has ended.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// The uncounted start of each turn, in which the caches and the pipeline fill again.
const SETTLING_TIME: Duration = Duration::from_millis(3);

/// The unit of `/proc/stat`.
const TICKS_PER_SECOND: f64 = 100.0;

pub(crate) fn run(job: Job) -> Result<Outcome> {
    exit_on_panic();
    // With busy lanes, this process holds both ends of over 2,000 links.
    let (_, descriptors_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, descriptors_max, descriptors_max)?;
    let link = match job.workload {
        Workload::Bulk { .. } => Some(ShapedLink::without_delay()?),
        Workload::DistantReply { .. } | Workload::DistantBulk => Some(ShapedLink::with_delay()?),
        Workload::Stream { .. }
        | Workload::SharedLane { .. }
        | Workload::TwoShards(_)
        | Workload::Quorum { .. }
        | Workload::CatchUp(_)
        | Workload::Request { .. }
        | Workload::Crowd(_)
        | Workload::RoundTrip { .. }
        | Workload::Handshake
        | Workload::Idle => None,
    };
    contenders::start(&Testbed::new(link, job)?, job)?;

    let ready = if job.workload == Workload::Idle { IDLE_LINKS.into() } else { 1 };
    ensure!(wait_until(START_TIMEOUT, || METER.progress() >= ready), "the contender made no progress");
    if let Workload::CatchUp(_) = job.workload {
        catch_up::lower_third_peer()?;
    }
    thread::sleep(job.warm_up);

    let periods = match job.turn {
        Some(turn) => take_turns(job, turn)?,
        None => vec![Period::measure(job.workload, job.length)?],
    };

    wait_until(REPLY_TIMEOUT, || METER.unanswered() == 0);
    let unanswered = METER.unanswered();
    let mut latencies = METER.latencies().clone();
    // Leaving the unanswered requests out would improve the percentiles.
    latencies.extend(iter::repeat_n(REPLY_TIMEOUT, unanswered.try_into()?));
    latencies.sort_unstable();
    let percentile =
        |rank: usize| latencies.get(latencies.len() * rank / 100).map_or(0.0, Duration::as_secs_f64);

    let median = |figure: fn(&Period) -> f64| Spread::of(periods.iter().map(figure)).median;
    let mean = |figure: fn(&Period) -> f64| periods.iter().map(figure).sum::<f64>() / periods.len() as f64;
    Ok(Outcome {
        rate: median(|period| period.rate),
        p50: percentile(50),
        p99: percentile(99),
        refused: METER.refused(),
        unanswered,
        cores: mean(|period| period.cores),
        interference: mean(|period| period.interference),
        writes: median(|period| period.writes),
        page_faults: median(|period| period.page_faults),
        anonymous_bytes: anonymous_bytes()?,
    })
}

fn take_turns(job: Job, turn: Duration) -> Result<Vec<Period>> {
    let take_turn = |_| {
        turns::wait_for_turn()?;
        METER.resume();
        thread::sleep(SETTLING_TIME);
        Period::measure(job.workload, turn)
    };
    (0..job.length.as_nanos().div_ceil(turn.as_nanos())).map(take_turn).collect()
}

/// The figures of a time without a pause. [`Outcome`] describes them.
struct Period {
    rate: f64,
    cores: f64,
    interference: f64,
    writes: f64,
    page_faults: f64,
}

impl Period {
    fn measure(workload: Workload, length: Duration) -> Result<Self> {
        let start = Counters::read(workload)?;
        METER.set_recording(true);
        thread::sleep(length);
        METER.set_recording(false);
        let end = Counters::read(workload)?;

        let seconds = (end.time - start.time).as_secs_f64();
        let cores = (end.process_cpu - start.process_cpu) / seconds;
        let operations = (end.progress - start.progress).max(1) as f64; // A busy machine can stall a turn.
        Ok(Self {
            rate: (end.progress - start.progress) as f64 / seconds,
            cores,
            interference: (end.machine_cpu - start.machine_cpu) / seconds - cores,
            writes: (end.writes - start.writes) as f64 / operations,
            page_faults: (end.page_faults - start.page_faults) as f64 / operations,
        })
    }
}

/// A snapshot of everything that is reported as a rate. CPU times are in seconds.
struct Counters {
    time: Instant,
    progress: u64,
    process_cpu: f64,
    /// Includes the time that the hypervisor took.
    machine_cpu: f64,
    writes: u64,
    page_faults: i64,
}

impl Counters {
    fn read(workload: Workload) -> Result<Self> {
        let bulk = matches!(workload, Workload::Bulk { .. } | Workload::DistantBulk);
        let stat = fs::read_to_string("/proc/stat")?;
        let ticks =
            stat.split_whitespace().skip(1).take(8).map(str::parse).collect::<Result<Vec<f64>, _>>()?;
        let [user, nice, system, _idle, _iowait, irq, softirq, steal] =
            <[f64; 8]>::try_from(ticks).ok().context("/proc/stat has too few fields")?;
        let writes = data_segments_sent()?;
        let usage = getrusage(UsageWho::RUSAGE_SELF)?;
        Ok(Self {
            // A window has too few bulk messages to count them, so count the bytes on the wire.
            progress: if bulk { ShapedLink::received_bytes()? } else { METER.progress() },
            time: Instant::now(),
            process_cpu: (usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1e6,
            machine_cpu: (user + nice + system + irq + softirq + steal) / TICKS_PER_SECOND,
            writes,
            page_faults: usage.minor_page_faults(),
        })
    }
}

fn data_segments_sent() -> Result<u64> {
    // The file has a line of names, and then a line of their values.
    let netstat = fs::read_to_string("/proc/net/netstat")?;
    let mut lines = netstat.lines().filter(|line| line.starts_with("TcpExt:")).map(str::split_whitespace);
    let (names, values) = lines.next().zip(lines.next()).context("/proc/net/netstat has no TcpExt")?;
    let counter = iter::zip(names, values).find(|&(name, _)| name == "TCPOrigDataSent");
    Ok(counter.context("/proc/net/netstat has no TCPOrigDataSent")?.1.parse()?)
}

fn anonymous_bytes() -> Result<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let kibibytes = status.lines().find_map(|line| line.strip_circumfix("RssAnon:", "kB"));
    Ok(kibibytes.context("/proc/self/status has no RssAnon")?.trim().parse::<u64>()? << 10)
}

/// Returns whether `condition` became true in time.
fn wait_until(timeout: Duration, condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        thread::sleep(Duration::from_millis(2));
    }
    true
}

/// Makes a panic on any thread fail the window, instead of lowering its result.
fn exit_on_panic() {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        report(info);
        process::exit(101);
    }));
}
