//! Tests `deploy/container` without building an image: the build context is complete, and the binary runs in
//! a minimal read-only root, as an unnamed user, without `io_uring`. `.ci/run container` builds and runs the real image.

use std::fmt::Write;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::support::cluster::Cluster;
use crate::support::process::{Running, replink};
use crate::support::sandbox::Sandbox;
use replink_tests::children::Guard;
use replink_tests::free_addresses::free_addresses;
use replink_tests::packages::{root, run};
use replink_tests::skip::skipped;

fn containerfile() -> String {
    fs::read_to_string(root().join("deploy/container/Containerfile")).unwrap()
}

#[test]
fn containerfile_copies_a_complete_workspace_and_uses_the_pinned_toolchain() {
    let (text, folder) = (containerfile(), tempfile::tempdir().unwrap());
    for line in
        text.lines().filter_map(|line| line.strip_prefix("COPY ")).filter(|line| !line.starts_with("--"))
    {
        let mut names: Vec<&str> = line.split(' ').collect();
        names.pop();
        for name in names {
            let copy = folder.path().join(name);
            fs::create_dir_all(copy.parent().unwrap()).unwrap();
            symlink(root().canonicalize().unwrap().join(name), copy).unwrap();
        }
    }
    // The target of every copied symlink must be copied too.
    let copied: Vec<&str> = text
        .lines()
        .filter_map(|line| line.strip_prefix("COPY "))
        .filter(|line| !line.starts_with("--"))
        .filter_map(|line| line.rsplit_once(' '))
        .flat_map(|(sources, _)| sources.split(' '))
        .collect();
    let mut find = Command::new("find");
    find.current_dir(root()).args(copied.iter().filter(|name| root().join(name).exists()));
    let links = String::from_utf8(run(find.args(["-type", "l"])).stdout).unwrap();
    assert!(links.lines().count() > 0, "found no symlinks to check");
    for link in links.lines() {
        let target = root().join(link).canonicalize().unwrap();
        let target = target.strip_prefix(root().canonicalize().unwrap()).unwrap();
        assert!(copied.iter().any(|copied| target.starts_with(copied)), "{link} leads to {target:?}");
    }
    let mut metadata = Command::new(env!("CARGO"));
    metadata.args([
        "metadata",
        "--format-version=1",
        "--no-deps",
        "--locked",
        "--offline",
        "--manifest-path",
    ]);
    run(metadata.arg(folder.path().join("Cargo.toml")));

    let toolchain = fs::read_to_string(root().join("rust-toolchain.toml")).unwrap();
    let pinned =
        toolchain.lines().find_map(|line| line.strip_prefix("channel = ")).unwrap().trim_matches('"');
    assert!(
        text.contains(&format!("rust:{pinned}-trixie"))
            && text.contains(&format!("RUSTUP_TOOLCHAIN={pinned}\n"))
    );
}

/// Copies `command` to the path `name` in `image`, with its shared libraries. The real image gets them from its base.
fn fill(image: &Path, command: &str, name: &str) {
    let copy = |from: &Path, to: &str| {
        let to = image.join(to.trim_start_matches('/'));
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::copy(from, to).unwrap();
    };
    copy(Path::new(command), name);
    let linked = String::from_utf8(run(Command::new("ldd").arg(command)).stdout).unwrap();
    for library in linked.split_whitespace().filter(|word| word.starts_with('/')) {
        copy(Path::new(library), library);
    }
}

#[test]
fn binary_runs_in_a_minimal_container() {
    // Imitate a container engine: a read-only root with only `/proc` mounted, and a user with no passwd
    // entry.
    const ENTER: &str = "mount --bind \"$0\" \"$0\" && mount --rbind /proc \"$0/proc\" && \
        mount -o remount,bind,ro \"$0\" && \
        exec unshare --map-user=65532 --map-group=65532 --root=\"$0\" --wd=/ \"$@\"";
    let enter = |image: &Path, program: &str| {
        let mut enter = Command::new("unshare");
        enter.args(["--map-root-user", "--mount", "sh", "-c", ENTER]).arg(image).arg(program);
        enter
            .envs(replink().get_envs().filter_map(|(name, value)| Some((name, value?))))
            .stdin(Stdio::null());
        enter
    };
    let peers = free_addresses(2);
    let cluster = Cluster::of(peers.clone());
    cluster.write_config("shared_secret_file = \"cluster.key\"", "");
    // Use host names from `/etc/hosts`, which a container engine would write.
    let mut toml = fs::read_to_string(cluster.config()).unwrap();
    let mut hosts = String::new();
    for (id, peer) in peers.iter().enumerate() {
        toml = toml.replace(&format!("\"{peer}\""), &format!("\"replica-{id}.test:{}\"", peer.port()));
        writeln!(hosts, "{} replica-{id}.test", peer.ip()).unwrap();
    }
    assert!(toml.contains("replica-1.test:"), "{toml}");
    fs::write(cluster.config(), toml).unwrap();
    let image = cluster.path("image");
    fill(&image, env!("CARGO_BIN_EXE_replink"), "/replink");
    for folder in ["proc", "etc/replink"] {
        fs::create_dir_all(image.join(folder)).unwrap();
    }
    fs::write(image.join("etc/hosts"), hosts).unwrap();
    for file in ["cluster.toml", "cluster.key"] {
        fs::copy(cluster.path(file), image.join("etc/replink").join(file)).unwrap();
    }
    // Another program shows whether this machine can create a container. If only replink fails there, that is a fault.
    let probe = cluster.path("probe");
    fill(&probe, "/bin/true", "/true");
    fs::create_dir(probe.join("proc")).unwrap();
    let tried = enter(&probe, "/true").output_guarded();
    if !tried.as_ref().is_ok_and(|output| output.status.success()) {
        return skipped(format_args!("cannot create a container: {tried:?}"));
    }

    let profile = Sandbox::denying(&["io_uring_setup", "io_uring_enter", "io_uring_register"]);
    let mut replicas = ["0", "1"].map(|id| {
        let mut serve = enter(&image, "/replink");
        serve.args(["serve", "--events=json", "--config=/etc/replink/cluster.toml", "--replica-id", id]);
        Running::new(profile.spawn(serve.stdout(Stdio::piped()).stderr(Stdio::piped())))
    });
    for replica in &mut replicas {
        replica.event("up");
    }
    for replica in replicas {
        let status = fs::read_to_string(format!("/proc/{}/status", replica.id())).unwrap();
        let none = |name: &str| status.lines().any(|line| line == format!("{name}:\t0000000000000000"));
        assert!(none("CapEff") && none("CapPrm"), "{status}");
        replica.signal("TERM");
        let finished = replica.finish();
        assert!(finished.status.success(), "{}", finished.stderr);
        assert!(
            finished.stderr.contains("io_uring can't be used here, so the driver is poll"),
            "{}",
            finished.stderr
        );
    }
}
