//! Everything that a run has measured, and where. A run can be saved as JSON.

use std::path::{Path, PathBuf};
use std::{env, fs, thread};

use anyhow::{Context, Result};
use replink_benches::Spread;
use serde::{Deserialize, Serialize};

use crate::job::{Job, Outcome, Tuning};

/// Keeps glibc from returning freed memory to the kernel. rustls frees its records after each batch, and
/// would take page faults for the next. Setting the first threshold stops the second from adapting, so that
/// gets its maximum.
const NO_TRIMMING: &str = "glibc.malloc.trim_threshold=268435456:glibc.malloc.mmap_threshold=33554432";

/// Keeps glibc's `memcpy` from using `rep movsb`. On AMD Zen 3, that instruction is so slow for the copies in
/// rustls that the ratios of streams would favor replink by up to 1.8 times.
const AMD_TUNABLES: &str = "glibc.cpu.x86_rep_movsb_threshold=100000000";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Results {
    pub(crate) machine: Machine,
    pub(crate) tuning: Tuning,
    /// The series of one workload are adjacent.
    pub(crate) series: Vec<Series>,
    /// Those without encryption.
    #[serde(default)]
    pub(crate) plaintext: Vec<Series>,
}

impl Results {
    pub(crate) fn load(path: &Path) -> Result<Self> {
        let load = || -> Result<Self> { Ok(serde_json::from_slice(&fs::read(path)?)?) };
        load().with_context(|| format!("cannot read a saved run from {}", path.display()))
    }

    pub(crate) fn save(&self, path: &Path) -> Result<()> {
        fs::write(path, serde_json::to_vec(self)?).with_context(|| format!("cannot write {}", path.display()))
    }
}

/// The windows of one contender on one workload.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Series {
    pub(crate) name: String,
    pub(crate) job: Job,
    /// Another build of this program, which runs the windows in place of this one.
    pub(crate) program: Option<PathBuf>,
    /// One outcome per round.
    pub(crate) outcomes: Vec<Outcome>,
    /// Whether `--rerun` has replaced the outcomes.
    pub(crate) was_rerun: bool,
}

impl Series {
    pub(crate) fn median(&self, figure: fn(&Outcome) -> f64) -> f64 {
        Spread::of(self.outcomes.iter().map(figure)).median
    }
}

#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Machine {
    /// Names the CPU, the number of cores and the kernel.
    pub(crate) description: String,
    /// The value of `GLIBC_TUNABLES` for every window that measures speed. The caller's own value takes
    /// precedence.
    pub(crate) glibc_tunables: Option<String>,
}

impl Machine {
    pub(crate) fn current() -> Self {
        let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let field = |name: &str| {
            let mut fields = cpuinfo.lines().filter_map(|line| line.split_once(':'));
            fields.find(|(key, _)| key.trim() == name).map(|(_, value)| value.trim())
        };
        let name = field("model name").unwrap_or("Unknown CPU");
        // A hypervisor may report only a brand, which leaves the generation open.
        let generation = field("cpu family").zip(field("model"));
        let generation = generation.map(|(family, model)| format!(" (family {family}, model {model})"));
        let vaes = field("flags").map(|flags| {
            if flags.split(' ').any(|flag| flag == "vaes") { " with VAES" } else { " without VAES" }
        });
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let is_amd = field("vendor_id") == Some("AuthenticAMD");
        let tunables = if is_amd { format!("{NO_TRIMMING}:{AMD_TUNABLES}") } else { NO_TRIMMING.to_owned() };
        Self {
            description: format!(
                "{name}{}{}, {cores} cores, Linux {}",
                generation.unwrap_or_default(),
                vaes.unwrap_or_default(),
                kernel.trim().split('-').next().unwrap_or_default(),
            ),
            glibc_tunables: Some(env::var("GLIBC_TUNABLES").unwrap_or(tunables)),
        }
    }
}
