//! Compiles the C and C++ test programs and runs them against each other.

use std::fs::{self, File};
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

/// Compiles the C++ replica. Returns `None` if there is no C++ compiler.
fn cpp_replica(folder: &Path, linked: Linked) -> Option<PathBuf> {
    let program = folder.join("cpp-replica");
    Language::Cpp.compile(&source("replica.cpp"), linked, &program).then_some(program)
}

/// Compiles the complete example. Returns `None` if there is no C compiler.
fn c_replica(folder: &Path, linked: Linked) -> Option<PathBuf> {
    let program = folder.join("c-replica");
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/replica.c");
    Language::C.compile(&source, linked, &program).then_some(program)
}

/// The C++ replica leads, and is followed by itself and by the complete example.
fn against_each_other(linked: Linked) {
    let binaries = tempfile::tempdir().unwrap();
    let Some(c) = c_replica(binaries.path(), linked) else { return };
    let Some(cpp) = cpp_replica(binaries.path(), linked) else { return };
    for driver in DRIVERS {
        let folder = cluster_with(AUTH, driver);
        let lead = || Running::start(&cpp, folder.path(), &["0", "lead", "100"]);
        let follower = Running::start(&cpp, folder.path(), &["1", "follow"]);
        let (leader_output, follower_output) = finish_both(lead(), follower);
        assert!(leader_output.contains("done: 100 acknowledged, 0 answered"), "{driver}: {leader_output}");
        assert!(
            follower_output.contains("done: 0 acknowledged, 100 answered"),
            "{driver}: {follower_output}"
        );

        let copy = folder.path().join("copy");
        let mut follower = Command::new(&c);
        follower.arg(folder.path().join("cluster.toml")).args(["1", "127.0.0.1:0"]).stdin(Stdio::null());
        let _follower =
            follower.stdout(File::create(&copy).unwrap()).stderr(Stdio::null()).spawn_guarded().unwrap();
        assert!(lead().finish().contains("done: 100 acknowledged"), "{driver}");
        let body = |view: u8| vec![view; if view.is_multiple_of(3) { 300_000 } else { view.into() }];
        assert!(fs::read(copy).unwrap() == (0..100).flat_map(body).collect::<Vec<_>>(), "{driver}");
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

const README: &str = include_str!("../../README.md");

/// Returns the README's blocks of C.
fn readme_blocks() -> impl Iterator<Item = &'static str> {
    README.split("```c\n").skip(1).map(|rest| rest.split("```").next().unwrap())
}

/// Returns the README's program, as it stands or with the README's change for other systems.
fn readme_program(is_for_linux: bool) -> String {
    let program = readme_blocks().next().unwrap();
    if is_for_linux {
        return program.to_owned();
    }
    let setrlimit = README.split('`').find(|code| code.starts_with("setrlimit(")).unwrap();
    program.replace("<sys/prctl.h>", "<sys/resource.h>").replace("prctl(PR_SET_DUMPABLE, 0)", setrlimit)
}

#[test]
fn readme_example_compiles_without_prctl() {
    let folder = tempfile::tempdir().unwrap();
    let (file, source) = (folder.path().join("example.c"), readme_program(false));
    assert!(source.contains("setrlimit") && !source.contains("prctl"), "{source}");
    fs::write(&file, source).unwrap();
    Language::C.compile(&file, Linked::Dynamically, &folder.path().join("example"));
}

#[test]
fn readme_quotes_the_complete_example() {
    let unindented = |code: &str| code.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let example = unindented(include_str!("../../examples/replica.c"));
    for call in ["replink_pause(", "replink_end_link("] {
        let block = readme_blocks().find(|block| block.contains(call)).unwrap();
        assert!(example.contains(&unindented(block)), "{block}");
    }
}

/// Compiles the README's example. Returns `None` if there is no C compiler.
fn example(folder: &Path) -> Option<PathBuf> {
    let (file, program) = (folder.join("example.c"), folder.join("example"));
    fs::write(&file, readme_program(cfg!(target_os = "linux"))).unwrap();
    Language::C.compile(&file, Linked::Dynamically, &program).then_some(program)
}

#[test]
fn readme_example_works() {
    with_watchdog(|| {
        let binaries = tempfile::tempdir().unwrap();
        let Some(example) = example(binaries.path()) else { return };
        let Some(cpp) = cpp_replica(binaries.path(), Linked::Dynamically) else { return };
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
fn a_forked_child_leaves_the_reloads_of_its_parent_alone() {
    run_limits_case("forked_ops");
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
    let documented = README.lines().find(|line| line.ends_with("# static")).unwrap();
    assert_eq!(results(documented), results("cc -DWITHOUT_REPLINK program.c -I crates/c/include -lm"));
}
