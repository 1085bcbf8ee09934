//! Tests `deploy/container` without building an image: the build context is complete, and the binary runs in
//! a minimal read-only root, as an unnamed user, without `io_uring`. The documented commands work in such a
//! root. `.ci/run container` builds and runs the real image.

use std::fmt::Write;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::support::cluster::Cluster;
use crate::support::process::{Running, finish, replink};
use crate::support::sandbox::Sandbox;
use replink_tests::alone::in_own_network;
use replink_tests::children::Guard;
use replink_tests::free_addresses::free_addresses;
use replink_tests::packages::{root, run};
use replink_tests::shard_threads::wait_until;
use replink_tests::skip::skipped;
use tempfile::TempDir;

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

/// Copies `file` to the absolute path `destination` in `image`.
fn copy_into(image: &Path, file: impl AsRef<Path>, destination: &str) {
    let destination = image.join(destination.trim_start_matches('/'));
    fs::create_dir_all(destination.parent().unwrap()).unwrap();
    fs::copy(file, destination).unwrap();
}

/// Returns a root with `program` at `destination`, and with its shared libraries. The real image gets them
/// from its base.
fn root_with(program: &str, destination: &str) -> TempDir {
    let image = tempfile::tempdir().unwrap();
    fs::create_dir(image.path().join("proc")).unwrap();
    copy_into(image.path(), program, destination);
    let linked = String::from_utf8(run(Command::new("ldd").arg(program)).stdout).unwrap();
    for library in linked.split_whitespace().filter(|word| word.starts_with('/')) {
        copy_into(image.path(), library, library);
    }
    image
}

/// Runs `program` as a container engine would: in a read-only root with only `/proc` mounted, as a user with
/// no passwd entry.
fn enter(image: &Path, program: &str) -> Command {
    const ENTER: &str = "mount --bind \"$0\" \"$0\" && mount --rbind /proc \"$0/proc\" && \
        mount -o remount,bind,ro \"$0\" && \
        exec unshare --map-user=65532 --map-group=65532 --root=\"$0\" --wd=/ \"$@\"";
    let mut enter = Command::new("unshare");
    enter.args(["--map-root-user", "--mount", "sh", "-c", ENTER]).arg(image).arg(program);
    for (name, _) in replink().get_envs() {
        enter.env_remove(name);
    }
    enter.stdin(Stdio::null());
    enter
}

/// Returns a root with the binary where the Containerfile puts it. Reports a skip if this machine cannot
/// create a container.
fn image() -> Option<TempDir> {
    // Try another program first. If only replink fails in a container, that is a fault.
    let probe = root_with("/bin/true", "/true");
    let tried = enter(probe.path(), "/true").output_guarded();
    if !tried.as_ref().is_ok_and(|output| output.status.success()) {
        skipped(format_args!("cannot create a container: {tried:?}"));
        return None;
    }
    let text = containerfile();
    let destination = between(&text, "\nCOPY --from=build ", "\n").rsplit(' ').next().unwrap();
    Some(root_with(env!("CARGO_BIN_EXE_replink"), destination))
}

/// Returns the part of `text` from the first `start` to the next `end`.
fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(start).unwrap_or_else(|| panic!("no {start:?} in {text}"));
    rest.split_once(end).unwrap_or_else(|| panic!("no {end:?} in {rest}")).0
}

/// Starts the `podman run` command of the Containerfile's comment, with the files that it mounts.
fn run_as_documented(image: &Path) -> Running {
    let text = containerfile().replace("\\\n#", "");
    let command = between(&text, "podman run ", "\n");
    let tag = between(&text, "--tag ", " ");
    let (options, arguments) = command.split_once(&format!(" {tag} ")).unwrap();

    let cluster = Cluster::of(free_addresses(2));
    let key_path = between(&text, "shared_secret_file = \"", "\"");
    cluster.write_config(&format!("shared_secret_file = '{key_path}'"), "");
    let volume = between(options, "--volume ./config:", ":");
    copy_into(image, cluster.config(), &format!("{volume}/cluster.toml"));
    copy_into(image, cluster.path("cluster.key"), &format!("{volume}/{key_path}"));

    let mut serve = enter(image, between(&text, "\nENTRYPOINT [\"", "\"]"));
    // The test reads the events, to learn that the replica has started.
    Running::listening(serve.args(arguments.split_whitespace()).arg("--events=json"))
}

#[test]
fn commands_of_the_manual_succeed_beside_the_replica_of_the_containerfile() {
    // The commands use a fixed port.
    in_own_network(|| {
        let Some(image) = image() else { return };
        // A command in exec form gets neither a shell nor the entry point.
        let exec = |command: &str| {
            let mut words = command.split(' ');
            finish(enter(image.path(), words.next().unwrap()).args(words))
        };
        let own_check = between(&containerfile(), "--health-cmd '[", "]'").replace('"', "").replace(',', " ");
        let kubernetes = fs::read_to_string(root().join("deploy/kubernetes/README.md")).unwrap();
        let commands = [own_check.as_str(), between(&kubernetes, " exec replink-0 -- ", "`")];
        for command in commands {
            let unanswered = exec(command);
            assert_eq!(unanswered.status.code(), Some(3), "{command}: {}", unanswered.stderr);
        }
        let _replica = run_as_documented(image.path());
        for command in commands {
            wait_until(command, || {
                let finished = exec(command);
                // The metrics port opens before the replica's own.
                assert!(!finished.stderr.contains("can't connect"), "{command}: {}", finished.stderr);
                finished.status.success()
            });
        }
        // A healthy replica on the default port must not answer for a neighbour that is down.
        assert_eq!(exec(&own_check.replace(":9400", ":9401")).status.code(), Some(3));
    });
}

#[test]
fn binary_runs_in_a_minimal_container() {
    let Some(image) = image() else { return };
    let image = image.path();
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
    for file in ["cluster.toml", "cluster.key"] {
        copy_into(image, cluster.path(file), &format!("/etc/replink/{file}"));
    }
    fs::write(image.join("etc/hosts"), hosts).unwrap();

    let profile = Sandbox::denying(&["io_uring_setup", "io_uring_enter", "io_uring_register"]);
    let mut replicas = ["0", "1"].map(|id| {
        let mut serve = enter(image, "/replink");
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
