//! Tests the rule for directories that all users can write to. The CLI's tests have the cases that need
//! mounts.

use std::fs::{self, Permissions};
use std::io::{Write, stderr};
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use replink_transport::config::{Config, Outline};
use tempfile::TempDir;

use crate::support::{PAIR_SECRET, SECRET, text, warnings};

/// A directory that all users can reach.
struct Tree {
    root: PathBuf,
    _directory: TempDir,
}

impl Tree {
    /// Creates it with these subdirectories and their modes.
    fn new(directories: &[(&str, u32)]) -> Self {
        // `$TMPDIR` may be below a private directory, which would exempt everything.
        let directory = tempfile::tempdir_in("/tmp").unwrap();
        let tree = Self { root: fs::canonicalize(directory.path()).unwrap(), _directory: directory };
        tree.set_mode("", 0o755);
        for &(name, mode) in directories {
            fs::create_dir(tree.path(name)).unwrap();
            tree.set_mode(name, mode);
        }
        tree
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    fn set_mode(&self, name: &str, mode: u32) {
        fs::set_permissions(self.path(name), Permissions::from_mode(mode)).unwrap();
    }

    fn link(&self, name: &str, target: &str) {
        symlink(self.path(target), self.path(name)).unwrap();
    }

    fn write(&self, name: &str, content: &str) -> PathBuf {
        fs::write(self.path(name), content).unwrap();
        self.set_mode(name, 0o600);
        self.path(name)
    }

    /// Writes each kind of file to `file` in turn, and loads it through the path `way` in each way. Returns
    /// the errors or the warnings of each attempt.
    fn outcomes(&self, file: &str, way: &str) -> Vec<Result<Vec<String>, String>> {
        let way = self.path(way);
        let load = |path: &Path| Config::load(path).map(|config| warnings(&config));
        let inline = format!("shared_secret = '{SECRET}'");
        let mut outcomes = Vec::new();
        for (auth, content) in [
            (format!("shared_secret_file = '{}'", way.display()), SECRET.to_owned()),
            (format!("{inline}\naccept_secret_files = ['{}']", way.display()), SECRET.to_owned()),
            (
                format!("pairwise = '{}'", way.display()),
                format!("pair secrets of replica 0, app replink\n1 {PAIR_SECRET}\n"),
            ),
        ] {
            self.write(file, &content);
            outcomes.push(load(&self.write("cluster.toml", &text("", &auth, "", ""))));
        }
        self.write(file, &text("", &inline, "", ""));
        outcomes.push(load(&way));
        self.write(file, &text("", "enabled = false", "", ""));
        outcomes.push(Config::load(&way).map(|_| Vec::new()));
        outcomes.push(Outline::load(&way).map(|_| Vec::new()));
        outcomes.into_iter().map(|outcome| outcome.map_err(|errors| errors.to_string())).collect()
    }

    #[track_caller]
    fn assert_loads(&self, file: &str, way: &str) {
        for outcome in self.outcomes(file, way) {
            assert_eq!(outcome, Ok(Vec::new()), "{way}");
        }
    }

    #[track_caller]
    fn assert_refused(&self, file: &str, way: &str, words: &str) {
        for outcome in self.outcomes(file, way) {
            assert!(outcome.as_ref().is_err_and(|error| error.contains(words)), "{way}: {outcome:?}");
        }
    }

    fn chmod_command(&self, name: &str) -> String {
        format!("run chmod o-w {}", self.path(name).display())
    }
}

#[test]
fn a_directory_that_all_users_can_write_to_refuses_the_file_unless_it_is_sticky() {
    let tree = Tree::new(&[("open", 0o755), ("open/below", 0o700)]);
    for file in ["open/file", "open/below/file"] {
        for mode in [0o755, 0o775, 0o1777] {
            tree.set_mode("open", mode);
            tree.assert_loads(file, file);
        }
        for mode in [0o777, 0o703] {
            tree.set_mode("open", mode);
            tree.assert_refused(file, file, &tree.chmod_command("open"));
        }
    }
}

#[test]
fn no_link_hides_an_open_directory() {
    let tree = Tree::new(&[
        ("open", 0o777),
        ("open/app", 0o755),
        ("safe", 0o755),
        ("home", 0o700),
        ("home/open", 0o777),
    ]);
    tree.link("open/current", "safe");
    tree.link("etc", "open/current");
    tree.link("open/app/file", "safe/file");
    tree.link("open/..data", "safe");
    // The first open directory on this way is exempt, which says nothing about the second.
    tree.link("home/open/etc", "open/current");
    for way in [
        "open/current/file",
        "etc/file",
        "open/app/file",
        "open/..data/file",
        "home/open/etc/file",
        "etc/../safe/file",
    ] {
        tree.assert_refused("safe/file", way, &tree.chmod_command("open"));
    }
    // No user can change where `..` leads from the open directory.
    tree.assert_loads("safe/file", "open/../safe/file");
}

#[test]
fn an_open_directory_below_a_closed_one_is_harmless() {
    let tree = Tree::new(&[("home", 0o750), ("home/work", 0o777), ("home/work/project", 0o777)]);
    tree.assert_loads("home/work/project/file", "home/work/project/file");
}

#[test]
fn everything_behind_an_open_directory_must_have_a_trusted_owner() {
    const STRANGER: u32 = 12_345;
    let tree = Tree::new(&[("home", 0o700), ("home/open", 0o777), ("home/open/app", 0o755)]);
    let (file, way) = ("home/open/app/file", "home/open/current/file");
    tree.link("home/open/current", "home/open/app");
    tree.write(file, "");
    let own = std::os::unix::fs::MetadataExt::uid(&fs::metadata(&tree.root).unwrap());
    let give = |name, owner| lchown(tree.path(name), Some(owner), None);
    for entry in ["home/open/current", "home/open/app", file] {
        if give(entry, STRANGER).is_err() {
            // Written directly, because the test harness hides the output of a passing test.
            let _ = writeln!(stderr(), "skipped: only root can change a file's owner");
            return;
        }
        tree.assert_refused(file, way, &format!("{} belongs to user {STRANGER}", tree.path(entry).display()));
        give(entry, own).unwrap();
    }
    // Nomad gives a task's directories to `nobody`, who could replace their entries anyway.
    for entry in ["home/open", "home/open/current", "home/open/app"] {
        give(entry, STRANGER).unwrap();
    }
    tree.assert_loads(file, way);
}
