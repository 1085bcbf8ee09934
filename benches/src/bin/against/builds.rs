//! Builds the two `replink` binaries to compare.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use replink_tests::children::Guard;

use crate::{Failure, progress};

/// A build of `replink` with the `dist` profile.
#[derive(Debug)]
pub(crate) struct Build {
    pub(crate) name: String,
    pub(crate) command: PathBuf,
    /// Whether `replink bench` has `--unpinned`. Builds that have it pin threads by default; older ones never
    /// pin.
    pub(crate) can_unpin: bool,
}

impl Build {
    /// Builds `revision` in a temporary worktree. The target directory is kept, to speed up the next build.
    pub(crate) fn of_revision(revision: &str) -> Result<Self, Failure> {
        let root = root()?;
        let commit = git(&root, &["rev-parse", "--short=12", "--verify", &format!("{revision}^{{commit}}")])?;
        let target = target(&root).join("against").join(&commit);
        let worktree = Worktree::add(&root, target.join("source"), &commit)?;
        let command = build(&worktree.path, &target)?;
        Self::new(commit, command)
    }

    /// Builds the working tree, including uncommitted changes.
    pub(crate) fn of_working_tree() -> Result<Self, Failure> {
        let root = root()?;
        let name = git(&root, &["describe", "--always", "--abbrev=12", "--exclude=*", "--dirty"])?;
        Self::new(name, build(&root, &target(&root))?)
    }

    fn new(name: String, command: PathBuf) -> Result<Self, Failure> {
        let help = Command::new(&command).args(["bench", "--help"]).output()?;
        let can_unpin = String::from_utf8_lossy(&help.stdout).contains("--unpinned");
        Ok(Self { name, command, can_unpin })
    }
}

fn build(source: &Path, target: &Path) -> Result<PathBuf, Failure> {
    progress(&format!("building {}", source.display()));
    let built = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["build", "--profile", "dist", "--locked", "--quiet", "-p", "replink", "--bin", "replink"])
        // Older revisions have no such profile. Their `release` has the same settings.
        .args(["--config", "profile.dist.inherits = 'release'"])
        .arg("--target-dir")
        .arg(target)
        .current_dir(source)
        .stdout(Stdio::null())
        .spawn_guarded_for(Duration::MAX)?
        .wait()?;
    if built.success() {
        Ok(target.join("dist/replink"))
    } else {
        Err(format!("failed to build {}", source.display()).into())
    }
}

/// A git worktree that is removed on drop.
struct Worktree {
    root: PathBuf,
    path: PathBuf,
}

impl Worktree {
    fn add(root: &Path, path: PathBuf, commit: &str) -> Result<Self, Failure> {
        let text = path.to_str().ok_or("the target directory's path is not valid UTF-8")?;
        // Remove any worktree left by an interrupted run. Usually there is none, and this fails.
        let _ = git(root, &["worktree", "remove", "--force", text]);
        git(root, &["worktree", "add", "--detach", "--force", text, commit])?;
        Ok(Self { root: root.to_owned(), path })
    }
}

impl Drop for Worktree {
    fn drop(&mut self) {
        if let Some(path) = self.path.to_str() {
            let _ = git(&self.root, &["worktree", "remove", "--force", path]);
        }
    }
}

fn root() -> Result<PathBuf, Failure> {
    Ok(PathBuf::from(git(Path::new("."), &["rev-parse", "--show-toplevel"])?))
}

fn target(root: &Path) -> PathBuf {
    // Cargo resolves a relative path against its working directory, which differs between the two builds.
    let chosen = env::var_os("CARGO_TARGET_DIR").map(PathBuf::from);
    let chosen = chosen.and_then(|path| std::path::absolute(path).ok());
    chosen.unwrap_or_else(|| root.join("target"))
}

fn git(directory: &Path, arguments: &[&str]) -> Result<String, Failure> {
    let ended = Command::new("git").arg("-C").arg(directory).args(arguments).output()?;
    if ended.status.success() {
        Ok(String::from_utf8(ended.stdout)?.trim().to_owned())
    } else {
        Err(String::from_utf8_lossy(&ended.stderr).trim().to_owned().into())
    }
}
