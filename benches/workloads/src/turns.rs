//! Runs windows in child processes, of which only one runs at a time.
//!
//! A child stops itself with `SIGSTOP` before each turn, and the parent continues the children one after
//! another. A slowdown of the machine that outlasts a few turns therefore affects all of them alike. A child
//! that takes no turns simply runs to its end.

use std::env;
use std::os::unix::process::parent_id;
use std::process::{self, Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{Signal, kill, raise};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;

use crate::job::{Outcome, Workload};
use crate::results::{Machine, Series};

/// Tells a window the process ID of its parent.
const PARENT_VARIABLE: &str = "REPLINK_WORKLOADS_PARENT";

/// Has the kernel kill this window when its parent dies. A thread that waits for a pipe to close would keep
/// the window from creating a user namespace.
pub(crate) fn exit_with_parent() -> Result<()> {
    set_pdeathsig(Signal::SIGKILL)?;
    let parent = env::var(PARENT_VARIABLE).ok();
    ensure!(parent.is_none_or(|parent| parent == parent_id().to_string()), "the parent process has exited");
    Ok(())
}

/// Stops every thread of this window until the parent gives it a turn.
pub(crate) fn wait_for_turn() -> Result<()> {
    Ok(raise(Signal::SIGSTOP)?)
}

/// Runs one window of each of `series` in turns, and returns the outcomes in the same order.
pub(crate) fn alternate(series: &[&mut Series], machine: &Machine) -> Result<Vec<Outcome>> {
    let mut windows = Vec::new();
    for series in series {
        let mut window = Window::start(series, machine)?;
        window.wait_until_paused()?;
        windows.push(window);
    }
    while windows.iter().any(|window| !window.has_exited) {
        for window in windows.iter_mut().filter(|window| !window.has_exited) {
            kill(window.pid, Signal::SIGCONT)?;
            window.wait_until_paused()?;
        }
    }
    windows.into_iter().map(Window::finish).collect()
}

/// Runs one window of each of `series` at the same time. None of them may take turns.
pub(crate) fn overlap(series: &[&mut Series], machine: &Machine) -> Result<Vec<Outcome>> {
    let windows = series.iter().map(|series| Window::start(series, machine)).collect::<Result<Vec<_>>>()?;
    windows.into_iter().map(Window::finish).collect()
}

/// The child process of a window.
struct Window<'a> {
    series: &'a Series,
    child: Child,
    pid: Pid,
    has_exited: bool,
}

impl<'a> Window<'a> {
    fn start(series: &'a Series, machine: &Machine) -> Result<Self> {
        let program = series.program.clone().map_or_else(env::current_exe, Ok)?;
        let mut command = Command::new(&program);
        command.arg("--job").arg(serde_json::to_string(&series.job)?).stdout(Stdio::piped());
        command.env(PARENT_VARIABLE, process::id().to_string());
        // Without trimming, the memory of idle links would include what they have freed.
        if let Some(tunables) = &machine.glibc_tunables
            && series.job.workload != Workload::Idle
        {
            command.env("GLIBC_TUNABLES", tunables);
        }
        let child = command.spawn().with_context(|| format!("cannot run {}", program.display()))?;
        let pid = Pid::from_raw(child.id().try_into()?);
        Ok(Self { series, child, pid, has_exited: false })
    }

    /// Waits until the child has stopped itself or exited.
    fn wait_until_paused(&mut self) -> Result<()> {
        // `WNOWAIT` leaves the exit status for `finish`.
        let flags = WaitPidFlag::WSTOPPED | WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
        self.has_exited = !matches!(waitid(Id::Pid(self.pid), flags)?, WaitStatus::Stopped(..));
        Ok(())
    }

    fn finish(self) -> Result<Outcome> {
        let output = self.child.wait_with_output()?;
        ensure!(output.status.success(), "a window of \"{}\" failed: {}", self.series.name, output.status);
        Ok(serde_json::from_slice(&output.stdout)?)
    }
}
