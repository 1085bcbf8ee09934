//! Tests that a mount, as in a container, is named as the cause when a change on the host has no effect.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use replink_tests::alone::in_own_network;
use replink_tests::children::Guard;
use replink_tests::fixtures::OTHER_SECRET;
use replink_tests::free_addresses::free_addresses;

use crate::support::cluster::Cluster;
use crate::support::process::{Running, finish, replink};

const CAUSE: &str = "mounted as a single file";
const REFUSAL: &str = "is on a mount whose source has been moved, replaced or deleted";

/// A file or a directory of a cluster that is a mount point until this is dropped.
struct Mount {
    /// The file or the directory as the container's host sees it.
    source: PathBuf,
    target: PathBuf,
}

impl Mount {
    fn new(cluster: &Cluster, name: &str) -> Self {
        let source = cluster.path(&format!("host-{name}"));
        let target = cluster.path(name);
        fs::copy(&target, &source).unwrap();
        Self::bind(source, target)
    }

    /// Makes the cluster read its key from `keys`, which is `project/keys` on the host.
    fn key_directory(cluster: &Cluster) -> Self {
        let source = cluster.path("project/keys");
        let target = cluster.path("keys");
        for directory in [&source, &target] {
            DirBuilder::new().recursive(true).mode(0o700).create(directory).unwrap();
        }
        fs::rename(cluster.path("cluster.key"), source.join("cluster.key")).unwrap();
        let toml = cluster.toml("orders", "shared_secret_file = 'keys/cluster.key'", "");
        fs::write(cluster.config(), toml).unwrap();
        Self::bind(source, target)
    }

    fn bind(source: PathBuf, target: PathBuf) -> Self {
        let status = Command::new("mount").arg("--bind").arg(&source).arg(&target).status_guarded();
        assert!(status.unwrap().success());
        Self { source, target }
    }

    /// Renames a new file over the source, as `sed -i` and most editors do.
    fn replace_source(&self) {
        replace(&self.source);
    }

    /// Keeps the source as a backup, and writes a new file in its place.
    fn move_source_aside(&self) {
        let backup = self.source.with_extension("old");
        fs::rename(&self.source, &backup).unwrap();
        fs::copy(&backup, &self.source).unwrap();
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.target).status_guarded();
    }
}

/// Gives the file at `path` a new inode.
fn replace(path: &Path) {
    let next = path.with_extension("next");
    fs::copy(path, &next).unwrap();
    fs::rename(&next, path).unwrap();
}

#[derive(Clone, Copy)]
enum Reload {
    Applied,
    Refused,
}

/// Returns the log of a replica whose reload after `change` ends with `outcome`.
fn log_of_reload(cluster: &Cluster, outcome: Reload, change: impl FnOnce()) -> String {
    let mut serve = Running::serve(&cluster.config(), 0, &[]);
    change();
    serve.signal("HUP");
    match outcome {
        Reload::Applied => serve.event("reloaded"),
        Reload::Refused => serve.event_where("warning", |warning| warning["kind"] == "not_reloaded"),
    };
    serve.signal("TERM");
    serve.finish().stderr
}

/// Changes a setting without replacing the file.
fn edit_in_place(cluster: &Cluster) {
    let auth = "shared_secret_file = 'cluster.key'\nmax_pending = 99";
    fs::write(cluster.config(), cluster.toml("orders", auth, "")).unwrap();
}

#[test]
fn a_reload_is_refused_for_a_mounted_file_that_was_replaced() {
    in_own_network(|| {
        let cluster = Cluster::new("", "");
        assert!(!log_of_reload(&cluster, Reload::Applied, || ()).contains(CAUSE));

        let mount = Mount::new(&cluster, "cluster.toml");
        assert!(!log_of_reload(&cluster, Reload::Applied, || edit_in_place(&cluster)).contains(CAUSE));
        let log = log_of_reload(&cluster, Reload::Refused, || mount.replace_source());
        assert!(log.contains(&format!("cluster.toml {REFUSAL}")), "{log}");
    });
}

#[test]
fn a_reload_that_changes_other_settings_is_refused_for_a_replaced_key_file() {
    in_own_network(|| {
        let cluster = Cluster::new("", "");
        let mount = Mount::new(&cluster, "cluster.key");
        assert!(!log_of_reload(&cluster, Reload::Applied, || ()).contains(CAUSE));
        let log = log_of_reload(&cluster, Reload::Refused, || {
            mount.replace_source();
            edit_in_place(&cluster);
        });
        assert!(log.contains(&format!("cluster.key {REFUSAL}")), "{log}");
    });
}

#[test]
fn a_reload_is_refused_although_the_replaced_file_was_kept() {
    in_own_network(|| {
        for name in ["cluster.key", "cluster.toml"] {
            let cluster = Cluster::new("", "");
            let mount = Mount::new(&cluster, name);
            let log = log_of_reload(&cluster, Reload::Refused, || mount.move_source_aside());
            assert!(log.contains(&format!("{name} {REFUSAL}")), "{log}");
        }
    });
}

#[test]
fn a_reload_takes_a_file_that_was_replaced_in_a_mounted_directory() {
    in_own_network(|| {
        let cluster = Cluster::new("", "");
        let mount = Mount::key_directory(&cluster);
        let log = log_of_reload(&cluster, Reload::Applied, || replace(&mount.source.join("cluster.key")));
        assert!(!log.contains("mount"), "{log}");
    });
}

#[test]
fn a_reload_is_refused_if_a_mounted_directory_or_one_above_it_was_moved() {
    in_own_network(|| {
        for moved in ["project/keys", "project"] {
            let cluster = Cluster::new("", "");
            let mount = Mount::key_directory(&cluster);
            let log = log_of_reload(&cluster, Reload::Refused, || {
                // The replica has not seen this inode before the move.
                replace(&mount.source.join("cluster.key"));
                fs::rename(cluster.path(moved), cluster.path("old")).unwrap();
            });
            assert!(log.contains(&format!("cluster.key {REFUSAL}")), "{log}");
        }
    });
}

#[test]
fn a_replica_that_watches_its_files_reports_a_moved_directory() {
    in_own_network(|| {
        let cluster = Cluster::new("", "");
        let mount = Mount::key_directory(&cluster);
        let mut serve = Running::serve(&cluster.config(), 0, &["--watch"]);
        serve.signal("HUP");
        serve.event("reloaded"); // The watcher has seen the files by now.
        fs::rename(&mount.source, cluster.path("old")).unwrap();
        serve.event_where("warning", |warning| warning["kind"] == "not_reloaded");
        serve.signal("TERM");
        let log = serve.finish().stderr;
        assert!(log.contains(&format!("cluster.key {REFUSAL}")), "{log}");
    });
}

#[test]
fn a_reload_takes_a_file_that_was_mounted_again() {
    in_own_network(|| {
        let cluster = Cluster::new("", "");
        let mount = Mount::new(&cluster, "cluster.key");
        let mut again = None;
        let log = log_of_reload(&cluster, Reload::Applied, || {
            mount.move_source_aside();
            drop(mount);
            again = Some(Mount::new(&cluster, "cluster.key"));
        });
        assert!(!log.contains(CAUSE), "{log}");
    });
}

#[test]
fn watching_a_mounted_file_causes_a_warning() {
    in_own_network(|| {
        let cluster = Cluster::new("", "");
        let _mount = Mount::new(&cluster, "cluster.toml");
        let serve = Running::serve(&cluster.config(), 0, &["--watch"]);
        serve.signal("TERM");
        let log = serve.finish().stderr;
        assert!(log.contains(&format!("cluster.toml is {CAUSE}")), "{log}");
    });
}

#[test]
fn rotate_names_the_mount_inside_and_outside_the_container() {
    in_own_network(|| {
        let cluster = Cluster::new("", "");
        cluster.write_secret("new.key", OTHER_SECRET);
        let mount = Mount::new(&cluster, "cluster.toml");
        let metrics = free_addresses(1)[0].to_string();
        let _serve = Running::serve(&mount.target, 0, &["--metrics", &metrics]);
        let rotate = |config: &Path| {
            let mut command = replink();
            command.args(["rotate", "--wait", "1", "--metrics", &metrics]);
            finish(command.arg("--config").arg(config).arg("--new-key").arg(cluster.path("new.key")))
        };
        for config in [&mount.target, &mount.source] {
            let finished = rotate(config);
            assert_eq!(finished.status.code(), Some(4), "{}", finished.stderr);
            assert!(finished.stderr.contains(CAUSE), "{}", finished.stderr);
        }
    });
}
