//! Follows the README's steps in a new project. `examples/embedders` runs the same program, but has more
//! dependencies and features than the README names, so it cannot show that those suffice.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};

use replink_tests::children::Guard;
use replink_tests::free_addresses::free_addresses;
use replink_tests::packages::{build_cli, root};
use replink_tests::watchdog::with_watchdog;
use replink_transport::config::SECRET_VARIABLE;

const README: &str = include_str!("../../../../README.md");

#[test]
fn the_steps_of_the_readme_work_in_a_new_project() {
    let outside = tempfile::tempdir().unwrap();
    let outside = outside.path();
    assert!(!outside.starts_with(root().canonicalize().unwrap()), "TMPDIR is inside the checkout");
    // The demo leaves the command here.
    let built = outside.join("replink/target/debug");
    fs::create_dir_all(&built).unwrap();
    symlink(build_cli(), built.join("replink")).unwrap();

    run_script(outside, code_block("sh", "cargo new"));
    let project = outside.join("hello");
    let manifest = fs::read_to_string(project.join("Cargo.toml")).unwrap();
    let dependencies = code_block("toml", "[dependencies]");
    let dependencies = dependencies.replace("../replink", root().to_str().unwrap());
    fs::write(project.join("Cargo.toml"), manifest.replace("[dependencies]\n", &dependencies)).unwrap();
    fs::write(project.join("src/main.rs"), code_block("rust,no_run", "fn main")).unwrap();
    // The lock file selects the versions that have been downloaded.
    fs::copy(root().join("Cargo.lock"), project.join("Cargo.lock")).unwrap();
    // The build comes first, because it may take longer than the watchdog allows.
    run_script(&project, "cargo build");

    fs::write(project.join("cluster.toml"), configuration()).unwrap();
    let commands: Vec<&str> = code_block("sh", "keygen").lines().collect();
    let [ignore, keygen, first, second] = commands[..] else { panic!("unexpected commands: {commands:?}") };
    run_script(&project, &format!("{ignore}\n{keygen}\ngit check-ignore --quiet cluster.key"));
    with_watchdog(move || {
        let mut replicas = [first, second].map(|command| {
            let id = command.strip_prefix("cargo run -- ").unwrap().split(' ').next().unwrap();
            let mut program = Command::new(project.join("target/debug/hello"));
            program.arg(id).current_dir(&project).env_remove(SECRET_VARIABLE);
            program.stdout(Stdio::piped()).spawn_guarded().unwrap()
        });
        for (replica, peer) in replicas.iter_mut().zip([1, 0]) {
            let greeting = format!("replica {peer} sent b\"hello\"");
            let mut lines = BufReader::new(replica.stdout.as_mut().unwrap()).lines();
            assert!(lines.any(|line| line.unwrap().contains(&greeting)), "the output lacks {greeting}");
        }
    });
}

/// Runs `script` in `folder`. Its `cargo` works offline, and keeps the dependencies' builds in the
/// workspace's build directory for the next run.
fn run_script(folder: &Path, script: &str) {
    let mut shell = Command::new("sh");
    shell.args(["-ec", &format!("cargo() {{ \"$CARGO\" --offline \"$@\"; }}\n{script}")]).current_dir(folder);
    shell.env("CARGO", env!("CARGO")).env("CARGO_PROFILE_DEV_DEBUG", "0");
    shell.env("CARGO_TARGET_DIR", folder.join("target"));
    shell.env("CARGO_BUILD_BUILD_DIR", Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap());
    let output = shell.output_guarded().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Returns the README's first code block that is in `language` and contains `text`.
fn code_block(language: &str, text: &str) -> &'static str {
    let mut blocks = README.split("```").filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'));
    blocks.find(|block| block.contains(text)).unwrap_or_else(|| panic!("no {language} block has {text:?}"))
}

/// Returns the README's `cluster.toml`, with free ports.
fn configuration() -> String {
    let mut text = code_block("toml", "[cluster]").to_owned();
    for (documented, free) in ["127.0.0.1:7400", "127.0.0.1:7401"].into_iter().zip(free_addresses(2)) {
        assert!(text.contains(documented), "{text}");
        text = text.replace(documented, &free.to_string());
    }
    text
}
