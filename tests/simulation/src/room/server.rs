//! [`Server`]: runs the senders and measures their waits. The follower has no senders, and takes frames at
//! the link's rate.

use std::mem;

use replink_frame::HEADER_SIZE;
use replink_sim::Handle;
use replink_sim::internals::network::Network;
use replink_transport::Event;

use super::plan::{SenderPlan, Way};
use super::sender::Sender;
use crate::defects::Defect;
use crate::pace::embedder::{Embedder, Pace};
use crate::rules::{Broken, broken};

/// The [bound](super) on a wait.
const TURNOVERS_MAX: u64 = 4;

pub(super) struct Server {
    handle: Handle,
    senders: Vec<Sender>,
    /// The bytes that the link has written.
    pub(super) written: u64,
    /// The most bytes that the queue has held.
    pub(super) turnover: u64,

    /// The frames that have arrived.
    pub(super) received: u64,
    nanos_per_byte: u64,
    /// The bytes that the present poll has delivered.
    batch_bytes: u64,

    defect: Option<Defect>,
    network: Network,
}

impl Server {
    pub(super) fn new(
        handle: Handle,
        network: &Network,
        nanos_per_byte: u64,
        defect: Option<Defect>,
    ) -> Self {
        Self {
            handle,
            senders: Vec::new(),
            written: 0,
            turnover: 0,
            received: 0,
            nanos_per_byte,
            batch_bytes: 0,
            defect,
            network: network.clone(),
        }
    }

    pub(super) fn start_senders(&mut self, plans: &[SenderPlan]) {
        self.senders = plans.iter().map(|&plan| Sender::new(plan, self.handle.clone())).collect();
    }

    /// Drops the sends that wait, and returns how many frames the queue has taken.
    pub(super) fn stop_senders(&mut self) -> u64 {
        self.senders.drain(..).map(|sender| sender.sent).sum()
    }

    /// Returns whether a sender still waits that began to do so before the link had `written` that many
    /// bytes.
    pub(super) fn has_wait_from_before(&self, written: u64) -> bool {
        self.senders.iter().filter_map(|sender| sender.waits_since).any(|since| since < written)
    }

    fn measure_queue(&mut self) {
        let queue = self.handle.stats().links[0].sent;
        self.written = queue.written_bytes;
        self.turnover = self.turnover.max(queue.queued_bytes);
    }

    fn check_waits(&self) -> Result<(), Broken> {
        let tasks = self.senders.iter().filter(|sender| matches!(sender.plan.way, Way::Awaits(_))).count();
        for sender in &self.senders {
            let Some(since) = sender.waits_since else { continue };
            let (label, turnovers_max) = match sender.plan.way {
                Way::Awaits(_) => ("a send waits for more than a turnover", TURNOVERS_MAX * tasks as u64),
                Way::Keeps | Way::Drops => ("`Drained` takes more than a turnover", TURNOVERS_MAX),
            };
            let waited = self.written - since;
            if waited > self.turnover {
                self.network.lock().trace.count(label);
            }
            if waited > turnovers_max * self.turnover {
                return Err(broken!(
                    Room,
                    "{:?} has waited for {waited} bytes, and a turnover has {}",
                    sender.plan,
                    self.turnover
                ));
            }
        }
        Ok(())
    }
}

impl Embedder for Server {
    fn handle(&self) -> &Handle {
        &self.handle
    }

    fn pace(&self) -> Pace {
        Pace::PROMPT
    }

    fn handle_event(&mut self, event: &Event<'_>) {
        match event {
            Event::Frame { frame, .. } => {
                self.received += 1;
                self.batch_bytes += (HEADER_SIZE + frame.body().len()) as u64;
            }
            Event::Drained { .. } if self.defect != Some(Defect::StreamPreventsDrained) => {
                self.measure_queue();
                for sender in &mut self.senders {
                    sender.handle_drained(self.written);
                }
                self.measure_queue();
            }
            Event::Down(down) => panic!("the link is down: {}", down.reason),
            _ => {}
        }
    }

    fn next_delay(&mut self, _frames: u64) -> u64 {
        mem::take(&mut self.batch_bytes) * self.nanos_per_byte
    }

    fn run_tasks(&mut self) -> Result<(), Broken> {
        if self.senders.is_empty() {
            return Ok(());
        }
        self.measure_queue();
        self.check_waits()?;
        // A task may yield, or wake another as it leaves the line.
        while self.senders.iter().any(|sender| sender.is_runnable(self.written)) {
            for sender in &mut self.senders {
                sender.run(self.written);
            }
            self.measure_queue();
        }
        Ok(())
    }

    fn take_over(&mut self, _: Handle, _: bool) -> Result<(), Broken> {
        unreachable!("this scenario makes no hand-off")
    }
}
