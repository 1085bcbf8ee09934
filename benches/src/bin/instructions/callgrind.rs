//! Runs this program under callgrind.

use std::env;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::thread;

use replink_tests::children::Guard;

use crate::operations::{COUNTED, EndToEnd, TIMES};

/// The argument that makes this program print its machine class.
pub(crate) const MACHINE: &str = "machine";

/// Makes glibc use vector loops for large copies and fills, because valgrind counts each byte of `rep movsb`
/// as an instruction. Other C libraries ignore this setting.
const TUNABLES: &str = "glibc.cpu.x86_rep_movsb_threshold=0x40000000:\
                        glibc.cpu.x86_rep_stosb_threshold=0x40000000";

/// Returns the machine class as seen under valgrind, or `None` if valgrind is not installed.
pub(crate) fn machine() -> Result<Option<String>, String> {
    match valgrind(&["--tool=none", "--quiet"], &[MACHINE], None) {
        Ok(output) => Ok(Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("valgrind: {error}")),
    }
}

/// Returns the instructions per iteration of an operation. Subtracts a run of [`TIMES`] iterations from a run
/// of twice as many, which cancels setup and teardown.
pub(crate) fn count(name: &str) -> Result<u64, String> {
    let (once, twice) = thread::scope(|scope| {
        let once = scope.spawn(|| collected(name, TIMES, &[], None));
        let twice = collected(name, 2 * TIMES, &[], None);
        (once.join().expect("the counting thread does not panic"), twice)
    });
    let times = TIMES as u64;
    Ok((twice?.saturating_sub(once?) + times / 2) / times)
}

/// Returns the instructions per iteration of an end-to-end operation. `clock` is the result of
/// [`build_clock`].
pub(crate) fn count_end_to_end(operation: &EndToEnd, clock: &Path) -> Result<u64, String> {
    let &EndToEnd { name, times, .. } = operation;
    match collected(name, times, &[&format!("--toggle-collect={COUNTED}")], Some(clock))? {
        0 => Err(format!("{name}: callgrind found no function {COUNTED}; do not strip this program")),
        total => Ok(total.div_ceil(times as u64)),
    }
}

/// Compiles the virtual clock into a shared library beside this program, and returns its path.
pub(crate) fn build_clock() -> Result<PathBuf, String> {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/src/bin/instructions/clock.c");
    let build = || {
        let library = env::current_exe()?.with_file_name("instructions-clock.so");
        succeed(Command::new("cc").args(["-O2", "-shared", "-fPIC", source, "-o"]).arg(&library))?;
        Ok(library)
    };
    build().map_err(|error: io::Error| format!("cannot compile {source}: {error}"))
}

fn collected(name: &str, times: usize, options: &[&str], preload: Option<&Path>) -> Result<u64, String> {
    let options = [&["--tool=callgrind", "--callgrind-out-file=/dev/null"], options].concat();
    let output = valgrind(&options, &["run", name, &times.to_string()], preload)
        .map_err(|error| format!("{name}: {error}"))?;
    let text = String::from_utf8_lossy(&output.stderr);
    parse(&text).ok_or_else(|| format!("{name}: no count in callgrind's output:\n{text}"))
}

/// Extracts the count from a line such as `==1234== Collected : 5678`.
fn parse(text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.split_once("Collected : ")?.1.trim().parse().ok())
}

fn valgrind(options: &[&str], arguments: &[&str], preload: Option<&Path>) -> io::Result<Output> {
    // Clear the environment so that it cannot select another allocator or `memcpy`.
    let kept = env::vars_os().filter(|(name, _)| name == "PATH" || name == "VALGRIND_LIB");
    let mut command = Command::new("valgrind");
    command
        .args(options)
        .arg(env::current_exe()?)
        .args(arguments)
        .env_clear()
        .envs(kept)
        .env("GLIBC_TUNABLES", TUNABLES)
        .envs(preload.map(|library| ("LD_PRELOAD", library)));
    succeed(&mut command)
}

/// Runs `command`, and fails unless it exits successfully.
fn succeed(command: &mut Command) -> io::Result<Output> {
    let output = command.stdin(Stdio::null()).output_guarded()?;
    if output.status.success() {
        Ok(output)
    } else {
        Err(io::Error::other(format!("{}:\n{}", output.status, String::from_utf8_lossy(&output.stderr))))
    }
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn parses_the_count_from_callgrind_output() {
        let text = "==7== Callgrind, a call-graph tool\n==7== Events    : Ir\n==7== Collected : 227318\n";
        assert_eq!(parse(text), Some(227_318));
        assert_eq!(parse("==7== Process terminating"), None);
    }
}
