//! Runs the shell commands in the CLI's README.

use std::path::Path;
use std::process::{Command, Stdio};

use replink_tests::children::Guard;
use replink_transport::config::SECRET_VARIABLE;

/// The script generates a key, writes a configuration and checks it.
#[test]
fn readme_quick_start_works() {
    let readme = include_str!("../../README.md");
    let scripts: Vec<_> =
        readme.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    let [install, cluster] = scripts[..] else { panic!("two blocks, not {}", scripts.len()) };
    let expected = "cargo install --locked --profile dist --path crates/cli\nreplink demo\n";
    assert_eq!(install, expected, "the demo has tests of its own");
    let folder = tempfile::tempdir().unwrap();
    let command = Path::new(env!("CARGO_BIN_EXE_replink"));
    let path = format!("{}:{}", command.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("sh");
    shell.args(["-euc", cluster]).env("PATH", path).env_remove(SECRET_VARIABLE).stdin(Stdio::null());
    let shown = shell.current_dir(folder.path()).output_guarded().unwrap();
    assert!(shown.status.success(), "{}", String::from_utf8_lossy(&shown.stderr));
    assert!(String::from_utf8(shown.stdout).unwrap().contains("orders"));
}
