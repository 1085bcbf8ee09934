//! A guard for child processes, and process statistics from `/proc`. The statistics are `None` without
//! `/proc`.

use std::fs;
use std::process::Child;

/// A child process that is killed on drop, so that it cannot outlive its test.
#[derive(Debug)]
#[expect(clippy::exhaustive_structs, reason = "tests construct it directly")]
pub struct Started(pub Child);

impl Drop for Started {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the number of file descriptors that this process has open.
pub fn open_files() -> Option<usize> {
    // Exclude the descriptor that `read_dir` itself opens.
    Some(fs::read_dir("/proc/self/fd").ok()?.count() - 1)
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
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The command name is in parentheses and may contain any character.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    Some(fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?)
}

/// Returns the memory used by all TCP sockets on the machine, in bytes.
pub fn socket_memory() -> Option<u64> {
    let text = fs::read_to_string("/proc/net/sockstat").ok()?;
    let line = text.lines().find(|line| line.starts_with("TCP:"))?;
    Some(line.split_whitespace().last()?.parse::<u64>().ok()? * 4096)
}
