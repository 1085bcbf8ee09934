//! [`Process`]: one run of a replica, with its shell, its application and the hand-off that it may be making.

use std::time::Duration;

use replink_frame::ReplicaId;
use replink_requests::internals::{Phase, Usage};
use replink_sim::internals::network::HostId;

use super::application::Application;
use super::hand_off::HandOff;
use super::ledger::{Ledger, PerReplica};
use super::plan::Plan;
use super::shell::Shell;
use super::surroundings::Surroundings;
use super::task::Context;
use crate::defects::Defect;
use crate::hosts::REPLICAS;
use crate::rules::{Broken, broken};

/// M-2: the credit that a sender may use if its peer sends no status for a second.
const INITIAL_CREDIT: u64 = 1 << 20;

/// M-12: the window with which a stream starts.
const STREAM_WINDOW: u64 = 256 << 10;

/// One full queue, and all that the other operations of a run can add.
const OUTBOX_MAX: u64 = 16 << 20;

#[derive(Debug)]
pub(super) struct Process {
    pub(super) shell: Shell,
    pub(super) application: Application,
    pub(super) hand_off: Option<HandOff>,
    /// Whether it was asked to shut down.
    pub(super) is_shutting_down: bool,
    pub(super) has_closed_inbox: bool,
    /// Whether a successor has taken its place.
    pub(super) is_replaced: bool,
    /// Until when it may have a link with a key that it has dropped.
    pub(super) may_have_retired_key_until: u64,
    /// The phase that was last logged.
    phase: Phase,
}

impl Process {
    pub(super) fn new(shell: Shell) -> Self {
        Self {
            shell,
            application: Application::default(),
            hand_off: None,
            is_shutting_down: false,
            has_closed_inbox: false,
            is_replaced: false,
            may_have_retired_key_until: 0,
            phase: Phase::Running,
        }
    }

    /// Returns when [`Process::poll`] must be called next.
    pub(super) fn due(&self, now: u64) -> u64 {
        let hand_off = self.hand_off.as_ref().map_or(u64::MAX, HandOff::due);
        self.shell.due().min(self.application.due(now)).min(hand_off)
    }

    /// Runs the shell if it is due, and then the application.
    pub(super) fn poll(&mut self, around: &mut Surroundings<'_>) -> Result<(), Broken> {
        if self.shell.due() <= around.now {
            self.shell.poll(around.now);
        }
        // M-30: a renewal that completes during the export closes its lane. No link with a retired key is
        // transferred either.
        let may_close_link = self.shell.has_late_link || around.now < self.may_have_retired_key_until;
        if may_close_link && around.ledger.life(self.shell.id).is_exporting {
            around.ledger.is_calm = false;
        }
        self.act(around, |_, _| Ok(()))
    }

    /// Lets the application do something, and then continue with whatever that has made possible.
    pub(super) fn act(
        &mut self,
        around: &mut Surroundings<'_>,
        action: impl FnOnce(&mut Application, &mut Context<'_>) -> Result<(), Broken>,
    ) -> Result<(), Broken> {
        let Surroundings { ledger, random, now, len_max } = around;
        self.record_refusals(ledger);
        let cx = &mut Context { shell: &mut self.shell, ledger, random, now: *now, len_max: *len_max };
        action(&mut self.application, cx)?;
        if let Some(hand_off) = self.hand_off.take() {
            self.hand_off = hand_off.advance(&mut self.application, cx)?;
        }
        self.application.run(cx)?;
        let phase = self.shell.layer.phase();
        if std::mem::replace(&mut self.phase, phase) != phase {
            // An `Instant` differs between runs, so it must stay out of the hash.
            let text = format!("{phase:?}");
            let name = text.split(['(', ' ']).next().unwrap_or_default();
            ledger.note(format_args!("process {}: is {name}", self.shell.id.0));
        }
        self.shell.schedule(*now);
        Ok(())
    }

    /// Tells the ledger whose requests the layer refuses. Only a caller that still waits learns of a refusal.
    fn record_refusals(&self, ledger: &mut Ledger) {
        for peer in (0..REPLICAS).filter(|&peer| peer != self.shell.host.0) {
            let is_member = self.shell.layer.members().any(|(member, _)| member == ReplicaId(peer));
            if self.is_shutting_down || !is_member {
                ledger.refuse_requests(HostId(peer), self.shell.host);
            }
        }
    }

    pub(super) fn shut_down(&mut self, grace: Duration, around: &mut Surroundings<'_>) -> Result<(), Broken> {
        self.is_shutting_down = true;
        self.act(around, |_, cx| {
            let (layer, now) = (&cx.shell.layer, cx.shell.instant(cx.now));
            if layer.phase() == Phase::Running {
                cx.ledger.begin_drain(cx.shell.id, layer.has_deliveries());
            }
            let grace = if cx.ledger.has(Defect::DrainCutShort) { Duration::ZERO } else { grace };
            cx.shell.layer.shutdown(now + grace, now);
            Ok(())
        })
    }

    /// Lets the application of a stopped layer finish, and records what the drain has left undelivered.
    pub(super) fn exit(&mut self, around: &mut Surroundings<'_>) -> Result<(), Broken> {
        loop {
            self.application.hurry(around.now);
            self.poll(around)?;
            if !self.application.is_delaying() {
                break;
            }
        }
        self.application.check_idle()?;
        let mut undelivered = PerReplica::default();
        for (peer, items) in self.shell.layer.undelivered() {
            around.ledger.count("drain leaves items undelivered");
            undelivered[usize::from(peer.0)] =
                if around.ledger.has(Defect::UndeliveredUnreported) { 0 } else { items };
        }
        around.ledger.note(format_args!("process {}: exits, undelivered {undelivered:?}", self.shell.id.0));
        around.ledger.life(self.shell.id).undelivered = Some(undelivered);
        Ok(())
    }

    fn usages(&self) -> impl Iterator<Item = (HostId, Usage)> {
        let peers = (0..REPLICAS).filter(|&peer| peer != self.shell.host.0);
        peers.map(|peer| (HostId(peer), self.shell.layer.usage(ReplicaId(peer))))
    }

    /// Checks the invariants and the memory limits. If `is_status_late`, peers may have used their initial
    /// credit.
    pub(super) fn check(&self, plan: &Plan, ledger: &Ledger, is_status_late: bool) -> Result<(), Broken> {
        self.shell.check_invariants();
        let (lanes, frame) = (u64::from(plan.lanes), plan.len_max as u64);
        // The last frame may cross a window, and the items in a pack cost more than their length.
        let window = plan.window_max() + if is_status_late { INITIAL_CREDIT } else { 0 } + frame + 4096;
        for (peer, usage) in self.usages() {
            let windows = (1 + lanes) * window; // Ordered items use one lane, and bulk either.
            let streams = usage.entries as u64 * (STREAM_WINDOW + frame + 64) + plan.options.window_max;
            if usage.inbox > windows && usage.inbox > windows + ledger.outside_windows(peer, self.shell.host)
                || usage.outbox > OUTBOX_MAX
                || usage.streams > streams
                || usage.reassembly > lanes * frame
            {
                return Err(broken!(Memory, "{:?} holds too much for {peer:?}: {usage:?}", self.shell.host));
            }
        }
        Ok(())
    }

    /// Checks that the layer holds nothing, and that all windows are open.
    pub(super) fn check_at_rest(&self) -> Result<(), Broken> {
        match self.usages().find(|&(_, usage)| usage != Usage::default()) {
            Some((peer, usage)) => {
                Err(broken!(Rest, "{:?} has this for {peer:?}: {usage:?}", self.shell.host))
            }
            None => Ok(()),
        }
    }
}
