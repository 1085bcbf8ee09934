//! Process statistics from `/proc`, which are `None` without `/proc`, and the signals that a process may
//! meet.

use std::process::Command;
use std::sync::mpsc::channel;
use std::{fs, thread};

use replink_transport::internals::start_thread;

use crate::children::Guard;
use crate::shard_threads::wait_until;

/// Runs `work` while this process is stopped and continued again and again, as by `cpulimit`. On Linux, that
/// interrupts each socket call that has a timeout. Call it inside [`alone`](crate::alone::alone).
///
/// # Panics
///
/// If `work` panics, or does not end.
pub fn throttled<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let worker = thread::spawn(work);
    wait_until("the throttled work has ended", || {
        let script = "kill -s STOP $PPID; sleep 0.05; kill -s CONT $PPID";
        assert!(Command::new("sh").args(["-c", script]).status_guarded().unwrap().success());
        worker.is_finished()
    });
    worker.join().unwrap()
}

/// Runs `work` on a thread that blocks signals. A process that it starts inherits that mask.
///
/// # Panics
///
/// If `work` panics.
pub fn with_blocked_signals<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, result) = channel();
    start_thread("blocks signals", move || drop(sender.send(work()))).unwrap();
    result.recv().unwrap()
}

/// Returns the number of file descriptors that this process has open.
pub fn open_files() -> Option<usize> {
    // Exclude the descriptor that `read_dir` itself opens.
    Some(fs::read_dir("/proc/self/fd").ok()?.count() - 1)
}

/// Returns the PID and the command line of each child of `parent`, or nothing without `/proc`.
pub fn children_of(parent: u32) -> Vec<(u32, Vec<String>)> {
    let read = |entry: fs::DirEntry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        if stat(id)?.get(1)?.parse() != Ok(parent) {
            return None;
        }
        let line = fs::read(format!("/proc/{id}/cmdline")).ok()?;
        Some((id, String::from_utf8_lossy(&line).split('\0').map(str::to_owned).collect()))
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(read).collect()
}

/// Returns whether a process exists and is not a zombie.
pub fn is_running(process: u32) -> bool {
    stat(process).is_some_and(|fields| fields[0] != "Z")
}

/// Returns the fields of `/proc/PID/stat` that follow the command name. The first two are the state and the
/// parent's PID.
fn stat(process: u32) -> Option<Vec<String>> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The command name is in parentheses and may contain any character.
    Some(stat.rsplit_once(')')?.1.split_whitespace().map(str::to_owned).collect())
}

/// Returns the current and the peak resident memory of a process, in bytes.
pub fn memory(process: u32) -> Option<(u64, u64)> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let value = |name: &str| {
        let line = status.lines().find(|line| line.starts_with(name))?;
        Some(line.split_whitespace().nth(1)?.parse::<u64>().ok()? * 1024)
    };
    Some((value("VmRSS:")?, value("VmHWM:")?))
}

/// Returns the user and system CPU time of a process, in hundredths of a second.
pub fn processor_time(process: u32) -> Option<u64> {
    let fields = stat(process)?;
    Some(fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?)
}
