//! A node's limits on file descriptors and threads, and their comparison with those of the process.
//!
//! Usage is read from `/proc` and `/sys/fs/cgroup`. Whatever cannot be read there counts as unused or
//! unlimited.

use std::fs;
use std::path::Path;

use rustix::process::{Resource, getrlimit, getuid};

use crate::report::warning::Warning;

/// The most links that may be in the delivery queue of one peer and lane.
///
/// A queued link keeps its descriptor even after its connection has ended. Without a limit, a peer could
/// stall the oldest link and reconnect until this node runs out of descriptors.
///
/// Unauthenticated links do not count against an authenticated peer, so a queue can hold twice this many.
pub(super) const QUEUED_LINKS_MAX: usize = 16;

/// Descriptors needed beyond one per link: for handshakes, renewals, lookups and reading a reloaded file.
const SPARE_DESCRIPTORS: u64 = 16;

/// The most threads that resolve names at once.
///
/// This applies even without a visible limit, because a container cannot see the limits of its parent
/// cgroups.
pub(super) const LOOKUP_THREADS_MAX: u64 = 16;

/// Threads that lookups leave free for the embedder, beyond those of the shards.
const SPARE_THREADS: u64 = 8;

/// Above this `RLIMIT_NPROC`, counting the user's threads is not worth a scan of `/proc`.
const USER_THREAD_SCAN_MAX: u64 = 4096;

/// A limit, and how much of it is in use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Quota {
    limit: u64,
    used: u64,
}

impl Quota {
    fn free(self) -> u64 {
        self.limit.saturating_sub(self.used)
    }
}

/// Returns a warning if `new_links` more links do not fit the limit on open files.
pub(super) fn check_descriptors(new_links: u64) -> Option<Warning> {
    let limit = getrlimit(Resource::Nofile).current?;
    let open = fs::read_dir("/proc/self/fd").map_or(0, |entries| entries.count() as u64);
    let needed = open + new_links + SPARE_DESCRIPTORS;
    (needed > limit).then_some(Warning::DescriptorLimit { needed, limit })
}

/// How the threads that the process may still start are shared out.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct ThreadBudget {
    /// How many threads may resolve names at once. At least one.
    pub(super) lookups: u64,
    /// Set if the node's essential threads do not fit.
    pub(super) warning: Option<Warning>,
}

impl ThreadBudget {
    /// Reserves `essential` threads for the node, and gives lookups a part of the rest.
    pub(super) fn new(essential: u64) -> Self {
        let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let quotas = cgroup_quota(Path::new("/sys/fs/cgroup"), &cgroups).into_iter().chain(user_quota());
        Self::within(quotas.min_by_key(|quota| quota.free()), essential)
    }

    fn within(quota: Option<Quota>, essential: u64) -> Self {
        let Some(quota) = quota else { return Self { lookups: LOOKUP_THREADS_MAX, warning: None } };
        let warning = Warning::ThreadLimit { needed: quota.used + essential, limit: quota.limit };
        Self {
            lookups: quota.free().saturating_sub(essential + SPARE_THREADS).clamp(1, LOOKUP_THREADS_MAX),
            warning: (essential > quota.free()).then_some(warning),
        }
    }
}

/// Returns the tightest `pids.max` of this process's cgroup and its ancestors.
///
/// `membership` is the text of `/proc/self/cgroup`, and `root` is where cgroups are mounted.
fn cgroup_quota(root: &Path, membership: &str) -> Option<Quota> {
    let quota = |directory: &Path| {
        let read = |file| fs::read_to_string(directory.join(file)).ok()?.trim().parse().ok();
        Some(Quota { limit: read("pids.max")?, used: read("pids.current")? })
    };
    let groups = membership.lines().filter_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        // cgroup v2 lists no controllers. Version 1 mounts each in a directory of its name.
        matches!(controllers, "" | "pids").then(|| root.join(controllers).join(path.trim_start_matches('/')))
    });
    let tightest = |group: std::path::PathBuf| {
        group
            .ancestors()
            .take_while(|directory| directory.starts_with(root))
            .filter_map(quota)
            .min_by_key(|quota| quota.free())
    };
    groups.filter_map(tightest).min_by_key(|quota| quota.free())
}

/// Returns `RLIMIT_NPROC`, which counts all threads of the real user and does not apply to root.
fn user_quota() -> Option<Quota> {
    let uid = getuid();
    let limit = getrlimit(Resource::Nproc)
        .current
        .filter(|&limit| limit <= USER_THREAD_SCAN_MAX && !uid.is_root())?;
    let threads_of = |process: fs::DirEntry| {
        process.file_name().to_str()?.parse::<u32>().ok()?; // Skips `self` and other entries that are not processes.
        let status = fs::read_to_string(process.path().join("status")).ok()?;
        let field = |name| {
            status
                .lines()
                .find_map(|line| line.strip_prefix(name))?
                .split_whitespace()
                .next()?
                .parse::<u64>()
                .ok()
        };
        field("Threads:").filter(|_| field("Uid:") == Some(uid.as_raw().into()))
    };
    let used = fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(threads_of).sum();
    Some(Quota { limit, used })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookups_get_only_the_threads_that_are_left_over() {
        let budget = |limit| ThreadBudget::within(Some(Quota { limit, used: 2 }), 6);
        assert_eq!(budget(1000), ThreadBudget { lookups: LOOKUP_THREADS_MAX, warning: None });
        assert_eq!(budget(20), ThreadBudget { lookups: 4, warning: None });
        assert_eq!(budget(8), ThreadBudget { lookups: 1, warning: None });
        assert_eq!(budget(7).warning, Some(Warning::ThreadLimit { needed: 8, limit: 7 }));
    }

    #[test]
    fn the_tightest_cgroup_limit_applies() {
        let root = tempfile::tempdir().unwrap();
        for (group, max, current) in
            [("pod", "20", "15"), ("pod/app", "12", "2"), ("pod/app/main", "max", "2"), ("pids/v1", "9", "1")]
        {
            let directory = root.path().join(group);
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join("pids.max"), format!("{max}\n")).unwrap();
            fs::write(directory.join("pids.current"), format!("{current}\n")).unwrap();
        }
        assert_eq!(cgroup_quota(root.path(), "0::/pod/app/main\n"), Some(Quota { limit: 20, used: 15 }));
        assert_eq!(cgroup_quota(root.path(), "3:cpu:/pod\n2:pids:/v1\n"), Some(Quota { limit: 9, used: 1 }));
        assert_eq!(cgroup_quota(root.path(), "0::/\n"), None);
    }
}
