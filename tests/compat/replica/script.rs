//! How a test drives a program.
//!
//! Each line of input is an ID and a command. Each command ends with the output `done ID RESULT`. The program
//! exits when its input ends.

use std::time::Duration;
use std::{io, panic, process, thread};

use tokio::sync::mpsc;

/// Every timeout and grace period. It outlasts the test's deadline, so a wait that only a timer ends fails
/// the test.
pub(crate) const FOREVER: Duration = Duration::from_secs(3600);

/// The words of one line of input.
pub(crate) struct Command(Vec<String>);

impl Command {
    pub(crate) fn name(&self) -> &str {
        &self.0[1]
    }

    pub(crate) fn arguments(&self) -> Vec<&str> {
        self.0[2..].iter().map(String::as_str).collect()
    }

    pub(crate) fn finish(self, result: &str) {
        println!("done {} {result}", self.0[0]);
    }
}

/// Sets up the process, and returns its commands. Calls `wake` after each one has arrived.
pub(crate) fn start(wake: impl Fn() + Send + 'static) -> mpsc::UnboundedReceiver<Command> {
    // Tokio would contain a task's panic, and the test would wait for that task until its deadline.
    panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        process::exit(101);
    }));
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let (sender, commands) = mpsc::unbounded_channel();
    thread::spawn(move || {
        for line in io::stdin().lines().map_while(Result::ok) {
            sender.send(Command(line.split(' ').map(str::to_owned).collect())).unwrap();
            wake();
        }
        process::exit(0);
    });
    commands
}
