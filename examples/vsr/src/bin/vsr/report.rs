//! The lines that a replica prints. The demo reads them.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Write};
use std::thread;

use replink_transport::Event;
use replink_transport::handshake::Peer;
use vsr::{GroupId, Groups};

/// Prints the changes in the groups of one shard.
#[derive(Default)]
pub(crate) struct Reporter {
    reported: BTreeMap<GroupId, Progress>,
}

#[derive(Default)]
struct Progress {
    view: Option<u32>,
    committed: usize,
}

impl Reporter {
    /// Prints the views that have started and the operations that were committed since the last call.
    pub(crate) fn report_progress(&mut self, groups: &Groups) -> io::Result<()> {
        for replica in groups.replicas() {
            let group = replica.group();
            let reported = self.reported.entry(group).or_default();
            if let Some(view) = replica.view()
                && reported.view != Some(view)
            {
                let role = if replica.is_primary() { "primary" } else { "backup" };
                print(format_args!("group {group} is in view {view} as {role}"))?;
                reported.view = Some(view);
            }
            for operation in replica.committed().iter().skip(reported.committed) {
                print(format_args!("group {group} commits {operation}"))?;
            }
            reported.committed = replica.committed().len();
        }
        Ok(())
    }
}

/// Prints that a handshake has completed.
pub(crate) fn authenticated(peer: &Peer) -> io::Result<()> {
    let Peer { replica, lane, .. } = peer;
    match peer.authentication.key_id() {
        Some(key) => print(format_args!("authenticated replica {replica} on lane {lane} with key {key}")),
        None => print(format_args!("admitted replica {replica} on lane {lane} without a key")),
    }
}

/// Prints the events that an operator needs.
pub(crate) fn event(event: &Event<'_>) -> io::Result<()> {
    match event {
        Event::Up(up) => print(format_args!("uses lane {} to replica {}", up.peer.lane, up.peer.replica)),
        Event::Down(down) => {
            let Peer { replica, lane, .. } = down.peer;
            print(format_args!("lane {lane} to replica {replica} is down: {}", down.reason))
        }
        Event::Rejected(refusal) => print(format_args!("{}", refusal.explanation)),
        Event::Warning(warning) => print(format_args!("{warning}")),
        _ => Ok(()),
    }
}

/// Prints a line after the name of the current thread, such as `shard 1`.
fn print(line: fmt::Arguments<'_>) -> io::Result<()> {
    writeln!(io::stdout(), "{}: {line}", thread::current().name().unwrap_or("unnamed thread"))
}
