//! Handles the events of one shard for `serve`.

use replink_ops::Monitor;
use replink_transport::frame::Command;
use replink_transport::node::{Event, Handle, Shard};

use super::event::{Line, kinds};
use super::printer::Printer;
use crate::acknowledgements::Acknowledgements;
use crate::shard_threads::Handler;

/// Prints each event of a shard, records failures for the metrics, and acknowledges Prepares.
pub(super) struct ShardHandler {
    shard: usize,
    handle: Handle,
    printer: Printer,
    monitor: Monitor,
    print_frames: bool,
    acknowledgements: Acknowledgements,
}

impl ShardHandler {
    pub(super) fn new(shard: &Shard, printer: Printer, monitor: Monitor, print_frames: bool) -> Self {
        let handle = shard.handle();
        let acknowledgements = Acknowledgements::new(handle.clone());
        Self { shard: shard.index(), handle, printer, monitor, print_frames, acknowledgements }
    }
}

impl Handler for ShardHandler {
    fn event(&mut self, event: Event<'_>) {
        self.monitor.observe(&event);
        let printer = &self.printer;
        match event {
            Event::Up(up) => printer.print(&Line::Up { up: &up, shard: self.shard }),
            Event::Frame { link, peer, lane, frame } => {
                let header = frame.header();
                if self.print_frames {
                    let (command, size) = (header.command, header.size.get());
                    printer.print(&Line::Frame { peer, command, size });
                }
                if header.command == Command::PREPARE {
                    let body = frame.body();
                    let problem = self.acknowledgements.acknowledge(link, (peer, lane), header, body);
                    if let Some(problem) = problem {
                        printer.warn(kinds::ACKNOWLEDGEMENTS, &problem);
                    }
                }
            }
            Event::Drained { link, peer, lane } => {
                let problem = self.acknowledgements.drained(link, (peer, lane));
                if let Some(problem) = problem {
                    printer.warn(kinds::ACKNOWLEDGEMENTS, &problem);
                }
            }
            Event::Renewed { link, peer, lane, by } => {
                let problem = self.acknowledgements.renewed(link, by, (peer, lane));
                if let Some(problem) = problem {
                    printer.warn(kinds::ACKNOWLEDGEMENTS, &problem);
                }
            }
            Event::Down(down) => {
                self.acknowledgements.forget(down.link);
                printer.print(&Line::Down(&down));
            }
            Event::Rejected(refusal) => printer.print(&Line::Rejected(&refusal)),
            // The node has already logged the warning.
            Event::Warning(warning) => {
                printer.print(&Line::Warning { kind: warning.kind(), message: &warning.to_string() });
            }
            Event::Unreachable(unreachable) => printer.print(&Line::Unreachable(&unreachable)),
            Event::Reloaded(reloaded) => {
                printer.print(&Line::Reloaded(&reloaded));
                printer.warn_of_security(&self.handle);
            }
            // `serve` never hands off links, and the shard's loop detects shutdown itself.
            _ => {}
        }
    }
}
