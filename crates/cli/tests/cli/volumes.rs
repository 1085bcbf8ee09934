//! Tests files in a volume of mode 0777, as Nomad and Kubernetes give to a container.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use replink_tests::alone::in_own_network;
use replink_tests::children::Guard;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::cluster::Cluster;
use crate::support::process::{finish, replink};

/// A mount point that all users can write to, and a directory beside it that they can write to as well.
struct Volume {
    path: PathBuf,
    beside: PathBuf,
    _directory: TempDir,
}

impl Volume {
    fn new() -> Self {
        // `$TMPDIR` may be below a private directory, which would exempt everything.
        let directory = tempfile::tempdir_in("/tmp").unwrap();
        fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).unwrap();
        let [path, beside] = ["volume", "beside"].map(|name| directory.path().join(name));
        create_directory(&path, 0o777);
        create_directory(&beside, 0o777);
        assert!(
            Command::new("mount").arg("--bind").arg(&path).arg(&path).status_guarded().unwrap().success()
        );
        Self { path, beside, _directory: directory }
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.path).status_guarded();
    }
}

fn create_directory(path: &Path, mode: u32) {
    fs::create_dir(path).unwrap();
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Puts a `cluster.toml` and its key into `directory`.
fn fill(directory: &Path) {
    let cluster = Cluster::new("", "");
    for name in ["cluster.toml", "cluster.key"] {
        fs::copy(cluster.path(name), directory.join(name)).unwrap();
    }
}

/// Returns the report of `check` for the `cluster.toml` in `directory`.
fn check(directory: &Path) -> Value {
    let finished =
        finish(replink().args(["check", "--json", "--config"]).arg(directory.join("cluster.toml")));
    serde_json::from_str(&finished.stdout).unwrap()
}

#[test]
fn files_in_a_volume_load_with_one_warning() {
    in_own_network(|| {
        let volume = Volume::new();
        let local = volume.path.join("local");
        create_directory(&local, 0o777);
        for directory in [&volume.path, &local] {
            fill(directory);
            let report = check(directory);
            assert_eq!(report["warnings"].as_array().map(Vec::len), Some(1), "{report}");
            assert!(report["warnings"][0].as_str().unwrap().contains("harmless in a volume"), "{report}");
        }
    });
}

#[test]
fn a_config_map_causes_no_warning() {
    in_own_network(|| {
        let volume = Volume::new();
        create_directory(&volume.path.join("..2027_01_08"), 0o755);
        fill(&volume.path.join("..2027_01_08"));
        symlink("..2027_01_08", volume.path.join("..data")).unwrap();
        for name in ["cluster.toml", "cluster.key"] {
            symlink(Path::new("..data").join(name), volume.path.join(name)).unwrap();
        }
        let report = check(&volume.path);
        assert_eq!(report["warnings"].as_array().map(Vec::len), Some(0), "{report}");
    });
}

#[test]
fn a_volume_exempts_no_directory_outside_it() {
    in_own_network(|| {
        let volume = Volume::new();
        fill(&volume.beside);
        symlink(&volume.beside, volume.path.join("current")).unwrap();
        let report = check(&volume.path.join("current"));
        let remedy = format!("run chmod o-w {}", volume.beside.display());
        assert!(report["errors"].to_string().contains(&remedy), "{report}");
    });
}

#[test]
fn the_demo_runs_in_a_volume_whatever_the_umask_is() {
    in_own_network(|| {
        let volume = Volume::new();
        let input = volume.beside.join("input");
        fs::write(&input, "some bytes").unwrap();
        let mut demo = Command::new("sh");
        demo.args(["-c", "umask 0 && exec \"$@\"", "sh", env!("CARGO_BIN_EXE_replink"), "demo", "--input"]);
        let demo = demo.arg(input).env("TMPDIR", &volume.path).output_guarded().unwrap();
        assert!(demo.status.success(), "{}", String::from_utf8_lossy(&demo.stderr));
    });
}
