//! Compiles the C and C++ test programs and runs them against each other.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use replink_tests::c_programs::{Language, Linked};
use replink_tests::children::{Guard, Guarded};
use replink_tests::free_addresses::free_addresses;
use replink_tests::shard_threads::wait_until;
use replink_tests::watchdog::with_watchdog;
use tempfile::TempDir;

const AUTH: &str = "shared_secret_file = \"cluster.key\"";

/// The drivers differ in how many frames one poll delivers. `auto` selects `io_uring` where it is available.
const DRIVERS: [&str; 2] = ["auto", "poll"];

/// Creates a directory with a key file and a `cluster.toml` for two replicas on loopback.
fn cluster() -> TempDir {
    cluster_with(AUTH, "auto")
}

/// Like [`cluster`], with these lines in `[cluster.auth]`, and on this driver.
fn cluster_with(auth: &str, driver: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let addresses = free_addresses(2);
    let key = folder.path().join("cluster.key");
    fs::write(&key, "a-secret-for-this-test-32-bytes-or-more").unwrap();
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    let config = format!(
        "[cluster]\nname = \"orders\"\n[cluster.auth]\n{auth}\n\
         [cluster.link]\ndriver = \"{driver}\"\n\
         send_queue_frames = 16\nreconnect_min = \"5ms\"\nreconnect_max = \"50ms\"\n\
         [[cluster.nodes]]\nid = 0\naddress = \"{}\"\n[[cluster.nodes]]\nid = 1\naddress = \"{}\"\n",
        addresses[0], addresses[1]
    );
    fs::write(folder.path().join("cluster.toml"), config).unwrap();
    folder
}

/// A child process that is killed on drop.
struct Running(Guarded);

impl Running {
    fn start(program: &Path, folder: &Path, arguments: &[&str]) -> Self {
        let mut command = Command::new(program);
        command.arg(folder.join("cluster.toml")).args(arguments).stdin(Stdio::null());
        Self(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn_guarded().unwrap())
    }

    fn has_exited(&mut self) -> bool {
        self.0.try_wait().unwrap().is_some()
    }

    /// Waits for a successful exit and returns stdout.
    fn finish(self) -> String {
        let output = self.0.wait_with_output().unwrap();
        let [out, error] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
        assert!(output.status.success(), "{:?}\n{out}\n{error}", output.status);
        out
    }
}

/// Waits for a successful exit of both, and returns the stdout of each.
///
/// A replica waits forever for a peer that has failed, so the first to exit is checked first.
fn finish_both(mut leader: Running, mut follower: Running) -> (String, String) {
    wait_until("a replica has exited", || leader.has_exited() || follower.has_exited());
    if follower.has_exited() {
        let follower_output = follower.finish();
        (leader.finish(), follower_output)
    } else {
        (leader.finish(), follower.finish())
    }
}

fn source(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/programs").join(name)
}

/// Compiles both programs. Returns `None` if a compiler is missing.
fn programs(folder: &Path, linked: Linked) -> Option<[PathBuf; 2]> {
    let both = [(Language::C, "replica.c"), (Language::Cpp, "replica.cpp")];
    let mut programs = Vec::new();
    for (language, name) in both {
        let program = folder.join(name).with_extension(format!("{language:?}"));
        if !language.compile(&source(name), linked, &program) {
            return None;
        }
        programs.push(program);
    }
    programs.try_into().ok()
}

fn against_each_other(linked: Linked) {
    let binaries = tempfile::tempdir().unwrap();
    let Some([c, cpp]) = programs(binaries.path(), linked) else { return };
    for driver in DRIVERS {
        let folder = cluster_with(AUTH, driver);
        for [leads, follows] in [[&c, &cpp], [&cpp, &c]] {
            let follower = Running::start(follows, folder.path(), &["1", "follow"]);
            let leader = Running::start(leads, folder.path(), &["0", "lead", "100"]);
            let (leader_output, follower_output) = finish_both(leader, follower);
            assert!(
                leader_output.contains("done: 100 acknowledged, 0 answered"),
                "{driver}: {leader_output}"
            );
            assert!(
                follower_output.contains("done: 0 acknowledged, 100 answered"),
                "{driver}: {follower_output}"
            );
        }
    }
}

#[test]
fn c_and_cpp_interoperate_when_linked_dynamically() {
    with_watchdog(|| against_each_other(Linked::Dynamically));
}

#[test]
#[ignore = "slow: .ci/run full runs it"]
fn c_and_cpp_interoperate_when_linked_statically() {
    with_watchdog(|| against_each_other(Linked::Statically));
}

/// Compiles the README's example. Returns `None` if there is no C compiler.
fn example(folder: &Path) -> Option<PathBuf> {
    let readme = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/README.md")).unwrap();
    let (file, program) = (folder.join("example.c"), folder.join("example"));
    fs::write(&file, readme.split("```c\n").nth(1).unwrap().split("```").next().unwrap()).unwrap();
    Language::C.compile(&file, Linked::Dynamically, &program).then_some(program)
}

#[test]
fn readme_example_works() {
    with_watchdog(|| {
        let binaries = tempfile::tempdir().unwrap();
        let Some(example) = example(binaries.path()) else { return };
        let Some([_, cpp]) = programs(binaries.path(), Linked::Dynamically) else { return };
        for driver in DRIVERS {
            let folder = cluster_with(AUTH, driver);
            let follower = Running::start(&example, folder.path(), &["1"]);
            let leader = Running::start(&cpp, folder.path(), &["0", "lead", "20"]);
            let (leader_output, follower_output) = finish_both(leader, follower);
            assert!(leader_output.contains("done: 20 acknowledged"), "{driver}: {leader_output}");
            assert!(follower_output.contains("replica 0 authenticated"), "{driver}: {follower_output}");
        }
    });
}

#[test]
fn warnings_go_to_stderr_without_a_log_callback() {
    with_watchdog(|| {
        let folder = cluster_with("enabled = false", "auto");
        let Some(example) = example(folder.path()) else { return };
        let mut running = Running::start(&example, folder.path(), &["1"]);
        let stderr = running.0.stderr.take().unwrap();
        let is_warned =
            |line: &String| line.starts_with("replink: warning: ") && line.contains("authentication");
        assert!(BufReader::new(stderr).lines().map_while(Result::ok).any(|line| is_warned(&line)));
    });
}

/// Runs one case of `limits.c`. Each has its own process, because a failure is a crash.
fn run_limits_case(case: &'static str) {
    with_watchdog(move || {
        let folder = cluster();
        let program = folder.path().join("limits");
        if Language::C.compile(&source("limits.c"), Linked::Dynamically, &program) {
            Running::start(&program, folder.path(), &[case]).finish();
        }
    });
}

#[test]
fn body_is_not_copied_without_a_link() {
    run_limits_case("no_link");
}

#[test]
fn oversized_body_is_refused_unread() {
    run_limits_case("large_body");
}

#[test]
fn body_is_not_copied_for_a_full_queue() {
    run_limits_case("full_queue");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc to limit its memory")]
fn failure_to_allocate_a_body_is_an_error() {
    run_limits_case("no_memory");
}

#[test]
fn a_forked_child_leaves_the_links_of_its_parent_alone() {
    run_limits_case("forked_child");
}

#[test]
fn oversized_configuration_is_refused_unread() {
    run_limits_case("large_text");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc to limit its memory")]
fn overlong_path_is_refused() {
    run_limits_case("long_path");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc to limit its memory")]
fn too_many_shards_for_the_memory_is_an_error() {
    run_limits_case("many_shards");
}

#[test]
#[cfg(target_os = "linux")]
fn the_static_command_of_the_readme_leaves_the_programs_mathematics_alone() {
    use std::os::unix::fs::symlink;

    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path();
    fs::create_dir(root.join("target")).unwrap();
    symlink(replink_tests::c_programs::library_folder(), root.join("target/release")).unwrap();
    symlink(package.parent().unwrap(), root.join("crates")).unwrap();
    symlink(package.join("tests/programs/mathematics.c"), root.join("program.c")).unwrap();
    let results = |build: &str| {
        let script = format!("{build}\n./a.out");
        let output = Command::new("sh").args(["-ec", &script]).current_dir(root).output_guarded().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let documented = include_str!("../../README.md").lines().find(|line| line.ends_with("# static")).unwrap();
    assert_eq!(results(documented), results("cc -DWITHOUT_REPLINK program.c -I crates/c/include -lm"));
}
