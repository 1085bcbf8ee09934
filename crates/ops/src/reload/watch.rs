//! Detects changes to the configuration and key files by polling their metadata.
//!
//! Polling follows symbolic links afresh each time. It therefore sees a write in place, a rename over the
//! file and Kubernetes' swap of a linked directory alike, on any file system, and it never reads a secret.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use replink_transport::internals::mount_location;

/// How far the times of files may lag behind the system clock. The kernel advances them once per timer tick.
const FILE_CLOCK_LAG: Duration = Duration::from_millis(20);

/// The metadata that changes when a file is written, replaced or given another mode, or when the host moves
/// its mount.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Stamp {
    device: u64,
    inode: u64,
    len: u64,
    /// The status change time, as the time since the Unix epoch. Unlike the modification time, `cp -p` does
    /// not preserve it.
    changed: Duration,
    /// A reload after a move is refused, which tells the operator that the replica still has the old files.
    mount: Option<Vec<u8>>,
}

impl Stamp {
    /// Returns `None` if `path` is missing or is not a regular file. A pipe cannot be read a second time.
    fn of(path: &Path) -> Option<Self> {
        let metadata = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
        let changed = ctime(&metadata);
        Some(Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            len: metadata.len(),
            changed,
            mount: mount_location(path),
        })
    }
}

fn ctime(metadata: &fs::Metadata) -> Duration {
    let seconds = metadata.ctime().try_into().unwrap_or_default();
    Duration::new(seconds, metadata.ctime_nsec().try_into().unwrap_or_default())
}

/// If `path` is a symbolic link, returns when it may last have been pointed at another file. That file can be
/// older, but replacing the link, or Kubernetes' `..data` beside it, changes the directory.
fn relinked(path: &Path) -> Option<Duration> {
    let directory = path.is_symlink().then(|| path.with_file_name("."))?;
    fs::metadata(directory).ok().as_ref().map(ctime)
}

type Stamps = BTreeMap<PathBuf, Option<Stamp>>;

fn stamps(paths: Vec<PathBuf>) -> Stamps {
    paths.into_iter().map(|path| (path.clone(), Stamp::of(&path))).collect()
}

/// The result of one poll.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Files {
    /// The files are as the last load found them.
    Unchanged,
    /// A file has changed since the previous poll, so its writer may not have finished.
    Changing,
    /// A file has changed since the last load, and none has changed since the previous poll.
    Changed,
}

/// Compares files with their state at the last load.
#[derive(Debug)]
pub(super) struct Watcher {
    loaded: Stamps,
    /// When the last load began.
    loaded_at: SystemTime,
    previous: Stamps,
}

impl Watcher {
    pub(super) fn new(loaded_at: SystemTime) -> Self {
        Self { loaded: Stamps::new(), loaded_at, previous: Stamps::new() }
    }

    /// Records the state of `paths`. Call this before reading them, so that a write during the load counts as
    /// a change.
    pub(super) fn begin_load(&mut self, paths: Vec<PathBuf>) {
        self.loaded_at = SystemTime::now();
        self.loaded = stamps(paths);
    }

    pub(super) fn poll(&mut self, paths: Vec<PathBuf>) -> Files {
        let mut current = stamps(paths);
        for (path, stamp) in &mut current {
            // Finding the mount takes a descriptor, so an unknown one is no change.
            if let (Some(Stamp { mount: mount @ None, .. }), Some(Some(loaded))) =
                (stamp, self.loaded.get(path))
            {
                mount.clone_from(&loaded.mount);
            }
        }
        let loaded_at = self.loaded_at.duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut has_changed = false;
        for (path, stamp) in &current {
            // A file that the last load named for the first time has no record. Compare its ctime with
            // `loaded_at`.
            let changed = |stamp: &Stamp| stamp.changed.max(relinked(path).unwrap_or_default());
            let as_loaded = || stamp.clone().filter(|stamp| changed(stamp) + FILE_CLOCK_LAG < loaded_at);
            has_changed |= *self.loaded.entry(path.clone()).or_insert_with(as_loaded) != *stamp;
        }
        let is_settled = current == self.previous;
        self.previous = current;
        match (has_changed, is_settled) {
            (false, _) => Files::Unchanged,
            (true, false) => Files::Changing,
            (true, true) => Files::Changed,
        }
    }
}

#[cfg(test)]
mod tests {
    use replink_tests::alone::alone;
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    use super::*;

    #[test]
    fn file_counts_as_changed_only_after_its_writer_pauses() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.toml");
        let paths = || vec![path.clone()];
        fs::write(&path, "old").unwrap();
        let mut watcher = Watcher::new(SystemTime::now());
        watcher.begin_load(paths());
        assert_eq!(watcher.poll(paths()), Files::Unchanged);
        for written in ["", "the", "the new file"] {
            fs::write(&path, written).unwrap();
            assert_eq!(watcher.poll(paths()), Files::Changing);
        }
        assert_eq!(watcher.poll(paths()), Files::Changed);
        watcher.begin_load(paths());
        assert_eq!(watcher.poll(paths()), Files::Unchanged);
    }

    #[test]
    fn link_that_is_pointed_at_an_older_file_before_the_first_poll_counts_as_changed() {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("cluster.key");
        fs::write(directory.path().join("older.key"), "secret").unwrap();
        std::thread::sleep(3 * FILE_CLOCK_LAG);
        let mut watcher = Watcher::new(SystemTime::now());
        std::os::unix::fs::symlink("older.key", &link).unwrap();
        assert_eq!(watcher.poll(vec![link.clone()]), Files::Changing);
        assert_eq!(watcher.poll(vec![link]), Files::Changed);
    }

    #[test]
    fn file_is_unchanged_while_the_process_has_no_free_descriptor() {
        alone(None, || {
            let file = tempfile::NamedTempFile::new().unwrap();
            let paths = || vec![file.path().to_owned()];
            let mut watcher = Watcher::new(SystemTime::now());
            watcher.begin_load(paths());
            let limit = getrlimit(Resource::Nofile);
            setrlimit(Resource::Nofile, Rlimit { current: Some(0), ..limit }).unwrap();
            let files = watcher.poll(paths());
            setrlimit(Resource::Nofile, limit).unwrap();
            assert_eq!([files, watcher.poll(paths())], [Files::Unchanged; 2]);
        });
    }

    #[test]
    fn newly_named_file_counts_as_changed_if_it_is_newer_than_the_load() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (paths, hour) = (|| vec![file.path().to_owned()], Duration::from_secs(3600));
        assert_eq!(Watcher::new(SystemTime::now() + hour).poll(paths()), Files::Unchanged);
        let mut watcher = Watcher::new(SystemTime::now() - hour);
        assert_eq!([watcher.poll(paths()), watcher.poll(paths())], [Files::Changing, Files::Changed]);
    }
}
