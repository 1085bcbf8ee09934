//! What is read from outside the text: the file itself, secret files and the environment.

use std::fmt;
use std::fs::{File, FileType, Metadata, OpenOptions};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use thiserror::Error;
use zeroize::Zeroizing;

use super::SECRET_VARIABLE;
use super::error::{ConfigError, ConfigErrors};
use super::remarks::SecretRemark;

/// Longest `cluster.toml` that is read, in bytes.
pub const CONFIG_FILE_BYTES_MAX: usize = 1024 * 1024;

/// Longest secret file that is read, in bytes.
pub const SECRET_FILE_BYTES_MAX: usize = 64 * 1024;

/// How long the writer of a pipe has to deliver a whole file.
const PIPE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often an empty pipe is polled.
const PIPE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Where [`super::Config::parse`] gets what is not in the text.
pub trait Sources {
    /// The exact bytes of an environment variable; `None` if it is not set.
    fn environment(&self, name: &str) -> Option<Zeroizing<Vec<u8>>>;

    /// All bytes of a secret file, a trailing newline included.
    ///
    /// # Errors
    ///
    /// See [`SecretFileError`].
    fn secret_file(&self, path: &Path) -> Result<Zeroizing<Vec<u8>>, SecretFileError>;

    /// The directories on the way to a file that every user of the machine may write to. None, unless this says
    /// otherwise.
    fn open_directories(&self, path: &Path) -> Vec<PathBuf> {
        let _ = path;
        Vec::new()
    }

    /// Returns warnings about the mode and owner of a file that [`Self::secret_file`] has read. The default
    /// returns none.
    fn file_permissions(&self, path: &Path) -> Vec<SecretRemark> {
        let _ = path;
        Vec::new()
    }
}

/// Why a secret file is of no use.
#[derive(Error, Debug)]
#[non_exhaustive]
pub enum SecretFileError {
    /// It can't be opened or read.
    #[error("can't be read: {0}")]
    Unreadable(#[from] io::Error),
    /// It has more than [`SECRET_FILE_BYTES_MAX`].
    #[error("has more than {SECRET_FILE_BYTES_MAX} bytes")]
    TooLong,
    /// Its permissions let every user of the machine at it.
    #[error("is open to every user of this machine (mode {mode:04o})")]
    OpenToAll {
        /// The permission bits of the file.
        mode: u32,
    },
    /// Its permissions let its group write to it. To read it they may.
    #[error("can be written by its group (mode {mode:04o})")]
    WritableForGroup {
        /// The permission bits of the file.
        mode: u32,
    },
    /// It belongs neither to the user that reads it nor to root.
    #[error("belongs to user {owner}, who is neither the user that reads it nor root")]
    ForeignOwner {
        /// The number of the user whose it is.
        owner: u32,
    },
}

/// This process's own environment and file system.
#[derive(Clone, Copy, Default, Debug)]
#[expect(clippy::exhaustive_structs, reason = "the process has one environment and one file system")]
pub struct SystemSources;

impl Sources for SystemSources {
    fn environment(&self, name: &str) -> Option<Zeroizing<Vec<u8>>> {
        std::env::var_os(name).map(|value| Zeroizing::new(value.into_encoded_bytes()))
    }

    fn secret_file(&self, path: &Path) -> Result<Zeroizing<Vec<u8>>, SecretFileError> {
        let file = open_file_or_pipe(path)?;
        Access::of(&file.metadata()?, path).check_key_file()?;
        read_bounded(&file, SECRET_FILE_BYTES_MAX)?.ok_or(SecretFileError::TooLong)
    }

    fn open_directories(&self, path: &Path) -> Vec<PathBuf> {
        open_directories(path)
    }

    fn file_permissions(&self, path: &Path) -> Vec<SecretRemark> {
        // By path: opening a pipe a second time could disturb its writer. `secret_file` has checked the open
        // file, so a race here affects only a warning.
        path.metadata().map(|metadata| Access::of(&metadata, path).remarks(path)).unwrap_or_default()
    }
}

/// The bytes of a `cluster.toml`, which may hold a secret, and who has access to them.
pub(super) fn read_config_file(path: &Path) -> Result<(Zeroizing<Vec<u8>>, Access), ConfigErrors> {
    let read = || {
        let file = open_file_or_pipe(path)?;
        Ok((read_bounded(&file, CONFIG_FILE_BYTES_MAX)?, Access::of(&file.metadata()?, path)))
    };
    match read() {
        Ok((Some(bytes), access)) => Ok((bytes, access)),
        Ok((None, _)) => {
            let problem = format!("has more than {CONFIG_FILE_BYTES_MAX} bytes");
            Err(error(path, None, problem, "must be the configuration of one cluster"))
        }
        Err(cause) => {
            let cause: io::Error = cause;
            let problem = format!("can't be read: {cause}");
            Err(error(path, None, problem, "must be a file that this process can read"))
        }
    }
}

/// The text that `bytes` are.
pub(super) fn as_text<'bytes>(path: &Path, bytes: &'bytes [u8]) -> Result<&'bytes str, ConfigErrors> {
    std::str::from_utf8(bytes).map_err(|cause| {
        let before = bytes.iter().take(cause.valid_up_to());
        let line = u32::try_from(before.filter(|&&byte| byte == b'\n').count()).unwrap_or(u32::MAX);
        let line = line.saturating_add(1);
        error(path, Some(line), "is not UTF-8 text".to_owned(), "must be saved as UTF-8")
    })
}

fn error(path: &Path, line: Option<u32>, problem: String, cure: &str) -> ConfigErrors {
    let (file, key, cure) = (Some(path.to_owned()), String::new(), cure.to_owned());
    ConfigErrors::from(ConfigError { file, line, key, problem, cure })
}

/// Opens a file to be read: what `path` leads to over whatever links must be a regular file. Never waits, as one
/// would for the other end of a pipe.
///
/// # Errors
///
/// What the system says, or what it is instead of a regular file.
pub fn open_file(path: impl AsRef<Path>) -> io::Result<File> {
    open(path.as_ref(), |_| false)
}

/// Like [`open_file`], but also accepts a pipe, such as `/dev/stdin` or a shell's `<(command)`.
fn open_file_or_pipe(path: &Path) -> io::Result<File> {
    open(path, is_pipe)
}

/// Opens a regular file, or a file whose type `is_allowed` accepts, without blocking.
fn open(path: &Path, is_allowed: fn(FileType) -> bool) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true);
    #[cfg(unix)]
    {
        use std::os::unix::fs::OpenOptionsExt;
        // Close-on-exec is the standard library's.
        options.custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY);
    }
    let file = options.open(path)?;
    // The open file is asked, not the path, which may lead elsewhere a moment later.
    let kind = file.metadata()?.file_type();
    if kind.is_file() || is_allowed(kind) {
        return Ok(file);
    }
    Err(io::Error::new(
        io::ErrorKind::InvalidInput,
        format!("it is {}, and no regular file", kind_text(kind)),
    ))
}

#[cfg(unix)]
fn is_pipe(kind: FileType) -> bool {
    std::os::unix::fs::FileTypeExt::is_fifo(&kind)
}

#[cfg(not(unix))]
fn is_pipe(_kind: FileType) -> bool {
    false
}

#[cfg(unix)]
fn kind_text(kind: FileType) -> &'static str {
    use std::os::unix::fs::FileTypeExt;
    if kind.is_dir() {
        "a directory"
    } else if kind.is_fifo() {
        "a pipe"
    } else if kind.is_socket() {
        "a socket"
    } else {
        "a device"
    }
}

#[cfg(not(unix))]
fn kind_text(kind: FileType) -> &'static str {
    if kind.is_dir() { "a directory" } else { "a device" }
}

/// Everything in `file`, or `None` if that is more than `limit` bytes. What a file says about its
/// own length is not believed.
pub(super) fn read_bounded(mut file: &File, limit: usize) -> io::Result<Option<Zeroizing<Vec<u8>>>> {
    // One buffer of the full size: one that grows leaves copies behind that nobody wipes.
    let mut bytes = Zeroizing::new(vec![0; limit + 1]);
    let mut len = 0;
    let deadline = Instant::now() + PIPE_TIMEOUT;
    while len < bytes.len() {
        match file.read(&mut bytes[len..]) {
            Ok(0) if len == 0 && is_pipe(file.metadata()?.file_type()) => {
                let message = "it is a pipe that is empty and has no writer";
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, message));
            }
            Ok(0) => break,
            Ok(count) => len += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                if Instant::now() >= deadline {
                    let seconds = PIPE_TIMEOUT.as_secs();
                    let message = format!("it is a pipe whose writer did not finish within {seconds}s");
                    return Err(io::Error::new(io::ErrorKind::TimedOut, message));
                }
                std::thread::sleep(PIPE_POLL_INTERVAL);
            }
            Err(error) => return Err(error),
        }
    }
    bytes.truncate(len);
    Ok((len <= limit).then_some(bytes))
}

/// The mode and owner of a file. On systems without Unix permissions, every file counts as private.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Access {
    mode: u32,
    /// The owner's user id, unless it is root or this process's user.
    foreign_owner: Option<u32>,
    read_only_mount: bool,
}

impl Access {
    const GROUP_WRITE: u32 = 0o020;
    const OTHERS_READ: u32 = 0o004;
    const OTHERS_WRITE: u32 = 0o002;

    #[cfg(unix)]
    fn of(metadata: &Metadata, path: &Path) -> Self {
        use std::os::unix::fs::MetadataExt;
        let trusted = [0, rustix::process::geteuid().as_raw()];
        Self {
            mode: metadata.mode() & 0o7777,
            foreign_owner: Some(metadata.uid()).filter(|owner| !trusted.contains(owner)),
            read_only_mount: is_read_only(path),
        }
    }

    #[cfg(not(unix))]
    fn of(_metadata: &Metadata, _path: &Path) -> Self {
        Self::default()
    }

    pub(super) fn is_world_writable(self) -> bool {
        self.mode & Self::OTHERS_WRITE != 0
    }

    fn is_world_accessible(self) -> bool {
        self.mode & (Self::OTHERS_READ | Self::OTHERS_WRITE) != 0
    }

    /// Refuses a key file that all users can access, unless a read-only mount prevents the operator from
    /// changing its mode.
    fn check_key_file(self) -> Result<(), SecretFileError> {
        if self.is_world_accessible() && !self.read_only_mount {
            return Err(SecretFileError::OpenToAll { mode: self.mode });
        }
        Ok(())
    }

    /// Returns the warnings for a `file` that holds a secret. Group read access raises none, because that is
    /// how a file owned by root reaches an unprivileged service.
    pub(super) fn remarks(self, file: &Path) -> Vec<SecretRemark> {
        let Self { mode, foreign_owner, read_only_mount } = self;
        let mut remarks = Vec::new();
        if self.is_world_accessible() || mode & Self::GROUP_WRITE != 0 {
            remarks.push(SecretRemark::LoosePermissions { file: file.to_owned(), mode, read_only_mount });
        }
        remarks
            .extend(foreign_owner.map(|owner| SecretRemark::ForeignOwner { file: file.to_owned(), owner }));
        remarks
    }
}

/// The directories on the way to the file at `path` that every user may write to, and in which every user could
/// put another file into its place.
#[cfg(unix)]
pub(super) fn open_directories(path: &Path) -> Vec<PathBuf> {
    use std::os::unix::fs::MetadataExt;

    // The directory that the path names, and those that lead to where it ends.
    let named = std::path::absolute(path).ok().and_then(|path| path.parent().map(Path::to_owned));
    let resolved = std::fs::canonicalize(path).ok();
    let resolved = resolved.iter().flat_map(|path| path.ancestors().skip(1)).map(Path::to_owned);
    let mut open: Vec<PathBuf> = named.into_iter().chain(resolved).collect();
    open.retain(|directory| {
        // A sticky directory keeps everybody from the files of others, and nobody writes to a read-only one.
        let mode = directory.metadata().map_or(0, |metadata| metadata.mode());
        mode & 0o002 != 0 && mode & 0o1000 == 0 && !is_read_only(directory)
    });
    open.sort_unstable();
    open.dedup();
    open
}

#[cfg(unix)]
fn is_read_only(path: &Path) -> bool {
    use rustix::fs::{StatVfsMountFlags, statvfs};
    statvfs(path).is_ok_and(|system| system.f_flag.contains(StatVfsMountFlags::RDONLY))
}

/// Other systems have no such bits.
#[cfg(not(unix))]
pub(super) fn open_directories(_path: &Path) -> Vec<PathBuf> {
    Vec::new()
}

/// This process's own file system and environment, but for the secret, which was taken out of the environment: what
/// stays there can be read in `/proc/PID/environ`, is in the memory of the process as long as it runs, and is
/// inherited by every child. To be used with [`Config::load_with`](super::Config::load_with), also for a reload.
///
/// The secret is in one place in memory as long as this lives, and is wiped when it is dropped.
pub struct TakenVariable {
    secret: Option<Zeroizing<Vec<u8>>>,
}

impl TakenVariable {
    /// Overwrites [`SECRET_VARIABLE`] in the place where the process was given it, and removes it.
    ///
    /// To be called first of all, while there is one thread. The program that started this one may still have the
    /// variable in its own environment.
    ///
    /// # Errors
    ///
    /// When other threads run, which may be reading the environment, or where that can't be found out: without
    /// `/proc`, and on other systems than Linux. Then the variable stays.
    pub fn take() -> io::Result<Self> {
        Ok(Self { secret: take()? })
    }
}

#[cfg(target_os = "linux")]
fn take() -> io::Result<Option<Zeroizing<Vec<u8>>>> {
    crate::sys::take_variable(super::secrets::SECRET_VARIABLE_C)
}

#[cfg(not(target_os = "linux"))]
fn take() -> io::Result<Option<Zeroizing<Vec<u8>>>> {
    Err(io::ErrorKind::Unsupported.into())
}

impl Sources for TakenVariable {
    fn environment(&self, name: &str) -> Option<Zeroizing<Vec<u8>>> {
        if name == SECRET_VARIABLE { self.secret.clone() } else { SystemSources.environment(name) }
    }

    fn secret_file(&self, path: &Path) -> Result<Zeroizing<Vec<u8>>, SecretFileError> {
        SystemSources.secret_file(path)
    }

    fn open_directories(&self, path: &Path) -> Vec<PathBuf> {
        SystemSources.open_directories(path)
    }

    fn file_permissions(&self, path: &Path) -> Vec<SecretRemark> {
        SystemSources.file_permissions(path)
    }
}

impl fmt::Debug for TakenVariable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TakenVariable").field("is_set", &self.secret.is_some()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_world_readable_key_is_accepted_only_on_a_read_only_mount() {
        for mode in [0o444, 0o644] {
            let writable = Access { mode, foreign_owner: None, read_only_mount: false };
            assert!(matches!(writable.check_key_file(), Err(SecretFileError::OpenToAll { .. })));
            let read_only = Access { read_only_mount: true, ..writable };
            assert!(read_only.check_key_file().is_ok());
            let warning = read_only.remarks(Path::new("key"))[0].to_string();
            assert!(warning.contains(&format!("(mode {mode:04o}); the mount is read-only")), "{warning}");
            assert!(!warning.contains("chmod"), "{warning}");
        }
    }

    #[test]
    fn the_line_of_a_byte_that_is_not_text() -> Result<(), Box<dyn std::error::Error>> {
        let path = Path::new("cluster.toml");
        assert_eq!(as_text(path, b"[cluster]\n")?, "[cluster]\n");
        let errors = as_text(path, b"[cluster]\nname = \"\xff\"\n").err().ok_or("not refused")?;
        assert_eq!(errors.to_string(), "cluster.toml:2: is not UTF-8 text; must be saved as UTF-8");
        Ok(())
    }
}
