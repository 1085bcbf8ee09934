//! Starts child processes that can neither outlive their test nor make it hang.
//!
//! Each child runs in a new process group, which its descendants inherit. The whole group is killed when the
//! test drops the child, when the test process dies, or when a time limit passes. That closes the group's
//! pipes, so the limit also bounds every read from the child and every wait for it.

use std::io::{self, Write};
use std::ops::{Deref, DerefMut};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

/// The default time limit of a child. Some children are whole builds, which may wait for cargo's lock.
pub const CHILD_TIME_MAX: Duration = Duration::from_hours(1);

/// The methods of [`Command`] that start a process, each in a group of its own. They fail as the originals
/// do.
#[allow(clippy::missing_errors_doc, reason = "the errors are those of `Command`")]
pub trait Guard {
    /// Like [`Command::spawn`], with the time limit [`CHILD_TIME_MAX`].
    fn spawn_guarded(&mut self) -> io::Result<Guarded> {
        self.spawn_guarded_for(CHILD_TIME_MAX)
    }

    /// Like [`Command::spawn`], with the time limit `limit`.
    fn spawn_guarded_for(&mut self, limit: Duration) -> io::Result<Guarded>;

    /// Like [`Command::output`].
    fn output_guarded(&mut self) -> io::Result<Output>;

    /// Like [`Command::status`].
    fn status_guarded(&mut self) -> io::Result<ExitStatus> {
        self.spawn_guarded()?.wait()
    }
}

impl Guard for Command {
    fn spawn_guarded_for(&mut self, limit: Duration) -> io::Result<Guarded> {
        let group = Group::for_command(self, limit)?;
        Ok(Guarded { child: self.spawn()?, group })
    }

    fn output_guarded(&mut self) -> io::Result<Output> {
        let _group = Group::for_command(self, CHILD_TIME_MAX)?;
        self.output()
    }
}

/// A child process. Dropping it kills the child and its descendants.
#[derive(Debug)]
pub struct Guarded {
    child: Child,
    group: Group,
}

impl Guarded {
    /// Kills the child and its descendants, and reaps the child. [`Child::kill`] kills only the child.
    pub fn kill_all(&mut self) {
        self.group.kill();
        // The child may have left the group.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Like [`Child::wait_with_output`].
    ///
    /// # Errors
    ///
    /// If a pipe cannot be read.
    pub fn wait_with_output(mut self) -> io::Result<Output> {
        fn read(pipe: Option<impl io::Read>) -> io::Result<Vec<u8>> {
            let mut bytes = Vec::new();
            pipe.map_or(Ok(0), |mut pipe| pipe.read_to_end(&mut bytes))?;
            Ok(bytes)
        }
        let (stdout, stderr) = (self.stdout.take(), self.stderr.take());
        thread::scope(|scope| {
            let (stdout, stderr) = (scope.spawn(|| read(stdout)), scope.spawn(|| read(stderr)));
            let status = self.wait();
            // A descendant may still hold the pipes.
            self.kill_all();
            Ok(Output { status: status?, stdout: stdout.join().unwrap()?, stderr: stderr.join().unwrap()? })
        })
    }
}

impl Deref for Guarded {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.child
    }
}

impl DerefMut for Guarded {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.child
    }
}

impl Drop for Guarded {
    fn drop(&mut self) {
        self.kill_all();
    }
}

/// A process group. Its leader is a shell that kills the group when its stdin closes, which also happens
/// when this process is killed.
#[derive(Debug)]
struct Group {
    leader: Child,
    /// Dropping this makes the timer thread close the leader's stdin.
    timer: Option<Sender<()>>,
}

impl Group {
    /// Creates a group, and sets `command` to run in it.
    fn for_command(command: &mut Command, limit: Duration) -> io::Result<Self> {
        // The kernel sends SIGHUP to a group with a stopped member when the group's parent dies.
        let script = "trap '' HUP; read -r _; kill -s KILL 0";
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut leader = shell.process_group(0).spawn()?;
        command.process_group(leader.id().try_into().unwrap());

        let (stdin, program) = (leader.stdin.take(), command.get_program().to_owned());
        let (timer, dropped) = channel();
        thread::spawn(move || {
            if dropped.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
                let _ =
                    writeln!(io::stderr(), "killing {}: it still runs after {limit:?}", program.display());
            }
            drop(stdin);
        });
        Ok(Self { leader, timer: Some(timer) })
    }

    fn kill(&mut self) {
        self.timer = None;
        let _ = self.leader.wait();
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.kill();
    }
}
