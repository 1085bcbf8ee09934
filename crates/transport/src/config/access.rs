//! [`Access`]: who else can read or replace a key file, a pair file or a `cluster.toml`.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::directories::{Way, is_trusted};
use super::file_error::SecretFileError;
use super::remarks::SecretRemark;
use super::text::path_text;

/// How often a file is opened if it is replaced meanwhile, as by an update of its `ConfigMap`.
const OPENS_MAX: usize = 3;

/// The mode, owner and place of a file.
#[derive(Clone, Default, Debug)]
pub(super) struct Access {
    mode: u32,
    /// The owner's user id, unless it is root or this process's user.
    foreign_owner: Option<u32>,
    read_only_mount: bool,
    /// See [`Way::into_shared_volume`].
    shared_volume: Option<PathBuf>,
}

impl Access {
    const GROUP_WRITE: u32 = 0o020;
    const OTHERS_READ: u32 = 0o004;
    const OTHERS_WRITE: u32 = 0o002;

    /// Opens the file at `path` with `open`, and fails if other users could have supplied it. Every way of
    /// loading passes this before it reads a byte, so no setting in the file can waive it.
    ///
    /// A read-only mount exempts nothing. It may be read-only for this process alone, as under systemd's
    /// `ProtectSystem=`.
    pub(super) fn open(
        path: &Path,
        open: fn(&Path) -> io::Result<File>,
    ) -> Result<(File, Self), SecretFileError> {
        for _ in 0..OPENS_MAX {
            let file = open(path)?;
            let (metadata, way) = (file.metadata()?, Way::to(path)?);
            if way.covers(&metadata) {
                let access = Self::new(&metadata, path, way.into_shared_volume());
                access.check_writers()?;
                return Ok((file, access));
            }
        }
        Err(io::Error::other("it was replaced each time that it was opened").into())
    }

    /// Applies the checks of [`Self::open`] without opening the file, which could disturb the writer of a
    /// pipe. A missing file passes if its directories do.
    #[cfg(feature = "serde")]
    pub(super) fn check_unopened(path: &Path) -> Result<(), SecretFileError> {
        Way::to(path)?;
        path.metadata().map_or(Ok(()), |metadata| Self::new(&metadata, path, None).check_writers())
    }

    /// Looks again at a file that has passed [`Self::open`], for its [remarks](Self::remarks).
    pub(super) fn of(path: &Path) -> io::Result<Self> {
        Ok(Self::new(&path.metadata()?, path, Way::to(path).ok().and_then(Way::into_shared_volume)))
    }

    fn new(metadata: &Metadata, path: &Path, shared_volume: Option<PathBuf>) -> Self {
        Self {
            mode: metadata.mode() & 0o7777,
            foreign_owner: Some(metadata.uid()).filter(|&owner| !is_trusted(owner)),
            read_only_mount: is_read_only(path),
            shared_volume,
        }
    }

    fn check_writers(&self) -> Result<(), SecretFileError> {
        (self.mode & Self::OTHERS_WRITE == 0).ok_or(SecretFileError::OpenToAll { mode: self.mode })
    }

    /// Refuses a key file that all users can read. On a read-only mount it only gets a remark, which the
    /// loader judges by the kind of mount.
    pub(super) fn check_readers(&self) -> Result<(), SecretFileError> {
        let is_private = self.mode & Self::OTHERS_READ == 0;
        (is_private || self.read_only_mount).ok_or(SecretFileError::OpenToAll { mode: self.mode })
    }

    /// Returns the warnings for a `file` that holds a secret. Group read access raises none, because that is
    /// how a file owned by root reaches an unprivileged service.
    pub(super) fn remarks(&self, file: &Path) -> Vec<SecretRemark> {
        let &Self { mode, foreign_owner, read_only_mount, .. } = self;
        let mut remarks = Vec::from_iter(self.volume_remark(file));
        if mode & (Self::GROUP_WRITE | Self::OTHERS_READ | Self::OTHERS_WRITE) != 0 {
            remarks.push(SecretRemark::LoosePermissions { file: file.to_owned(), mode, read_only_mount });
        }
        remarks
            .extend(foreign_owner.map(|owner| SecretRemark::ForeignOwner { file: file.to_owned(), owner }));
        remarks
    }

    /// Returns the only warning that also applies to a `file` without a secret.
    pub(super) fn volume_remark(&self, file: &Path) -> Option<SecretRemark> {
        let directory = self.shared_volume.clone()?;
        Some(SecretRemark::OpenDirectory { source: format!("file {}", path_text(file)), directory })
    }
}

fn is_read_only(path: &Path) -> bool {
    use rustix::fs::{StatVfsMountFlags, statvfs};
    statvfs(path).is_ok_and(|system| system.f_flag.contains(StatVfsMountFlags::RDONLY))
}

/// Returns whether `path` is on a read-only file system in memory that was mounted for it, as Kubernetes and
/// Swarm do for a secret. Its mode then concerns only the container.
///
/// systemd's `ProtectSystem=strict` makes `/run` and `/tmp` read-only too, but all users of the host share
/// those.
#[cfg(target_os = "linux")]
pub(super) fn is_secret_volume(path: &Path) -> bool {
    /// `TMPFS_MAGIC` and `RAMFS_MAGIC`.
    const IN_MEMORY: [i128; 2] = [0x0102_1994, 0x8584_58F6];
    const SHARED: [&str; 4] = ["/", "/run", "/tmp", "/dev/shm"];

    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    // The width and the sign of `f_type` depend on the target.
    let kind = rustix::fs::statfs(path).map(|system| i128::from(system.f_type) & 0xFFFF_FFFF);
    is_read_only(path)
        && kind.is_ok_and(|kind| IN_MEMORY.contains(&kind))
        && SHARED.iter().all(|shared| device(Path::new(shared)) != device(path))
}

/// Returns `false`, because only Linux has such volumes.
#[cfg(not(target_os = "linux"))]
pub(super) fn is_secret_volume(_path: &Path) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_world_readable_key_is_accepted_only_on_a_read_only_mount() {
        for mode in [0o444, 0o644] {
            let writable = Access { mode, ..Access::default() };
            assert_matches!(writable.check_readers(), Err(SecretFileError::OpenToAll { .. }));
            let read_only = Access { read_only_mount: true, ..writable };
            assert!(read_only.check_readers().is_ok());
            let warning = read_only.remarks(Path::new("key"))[0].to_string();
            assert!(warning.contains(&format!("(mode {mode:04o}); the mount is read-only")), "{warning}");
            assert!(warning.contains("chmod g-w,o= on the source file"), "{warning}");
            assert!(warning.contains("defaultMode"), "{warning}");
        }
    }

    #[test]
    fn a_world_writable_key_is_refused_on_any_mount() {
        for mode in [0o602, 0o622, 0o646, 0o666, 0o777] {
            for read_only_mount in [false, true] {
                let access = Access { mode, read_only_mount, ..Access::default() };
                assert_matches!(access.check_writers(), Err(SecretFileError::OpenToAll { .. }), "{access:?}");
            }
        }
    }
}
