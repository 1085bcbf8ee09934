//! [`HandOff`]: the steps that a replica takes in order to pause and to pass its links to a successor.

use std::time::Duration;

use replink_frame::ReplicaId;
use replink_requests::internals::{Options, Phase};
use replink_sim::internals::network::{EndId, HostId, MILLISECOND, Network, ProcessId};
use replink_sim::internals::thread::{Site, nanos, no_names};
use replink_transport::config::Config;

use super::application::Application;
use super::plan::AMPLE_GRACE;
use super::shell::Shell;
use super::surroundings::Surroundings;
use super::task::Context;
use crate::hand_off::{EXPORT_MAX, Export, Successor, TRANSFER_MAX, faithfully};
use crate::hosts::REPLICAS;
use crate::poll_bytes::any_options;
use crate::rules::{Broken, broken};

/// How a pause ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    Resume,
    NoSuccessor,
    Successor,
    /// The successor dies with the links.
    SuccessorDies,
}

#[derive(Debug)]
pub(super) struct HandOff {
    outcome: Outcome,
    step: Step,
    /// When the step ends at the latest.
    until: u64,
    /// Whether the pause has as much time as it needs.
    is_patient: bool,
    network: Network,
}

#[derive(Debug)]
enum Step {
    Pausing,
    /// The application saves its state.
    Saving,
    Writing,
    Exporting(Departure),
}

/// The links on their way to the successor.
#[derive(Debug)]
struct Departure {
    links: Export,
    is_complete: bool,
    /// This node's end of the main lane to each peer.
    main_links: Vec<(HostId, EndId)>,
}

impl HandOff {
    /// Pauses a running layer.
    pub(super) fn begin(
        outcome: Outcome,
        grace: Duration,
        network: &Network,
        shell: &mut Shell,
        around: &mut Surroundings<'_>,
    ) -> Self {
        around.ledger.begin_drain(shell.id, shell.layer.has_deliveries());
        let now = shell.instant(around.now);
        shell.layer.pause(now + grace, now);
        let (until, is_patient) = (around.now + nanos(grace), grace == AMPLE_GRACE);
        Self { outcome, step: Step::Pausing, until, is_patient, network: network.clone() }
    }

    pub(super) fn due(&self) -> u64 {
        // The layer's own timer ends a pause.
        if matches!(self.step, Step::Pausing) { u64::MAX } else { self.until }
    }

    /// Takes the steps that are due. Returns `None` if the hand-off has been called off.
    pub(super) fn advance(
        mut self,
        application: &mut Application,
        cx: &mut Context<'_>,
    ) -> Result<Option<Self>, Broken> {
        let (now, is_over) = (cx.shell.instant(cx.now), self.until <= cx.now);
        match (&mut self.step, cx.shell.layer.phase()) {
            (Step::Pausing, Phase::Pausing(_)) => {}
            (Step::Pausing, Phase::Paused) => {
                if is_over && self.is_patient {
                    application.check_idle()?; // A task that is stuck is the cause, as in a shutdown.
                    return Err(broken!(Drains, "{:?} could not drain in {AMPLE_GRACE:?}", cx.shell.host));
                }
                cx.ledger.count(if is_over { "pause runs out of time" } else { "pause drains" });
                self.step = Step::Saving;
                self.until = cx.now + cx.random.pick(&[0, 4, 20, 80]) * MILLISECOND;
            }
            (Step::Saving, Phase::Paused) if !is_over => {}
            (Step::Saving, Phase::Paused) if self.outcome == Outcome::Resume => {
                cx.ledger.count("pause is resumed");
                cx.shell.layer.resume(now);
                return Ok(None);
            }
            (Step::Saving, Phase::Paused) => {
                assert!(cx.shell.layer.begin_hand_off(now), "a paused layer can hand off");
                (self.step, self.until) = (Step::Writing, cx.now + 40 * MILLISECOND);
            }
            (Step::Writing, _) if !is_over && cx.shell.layer.is_writing() => {}
            (Step::Writing, _) if self.outcome == Outcome::NoSuccessor => {
                cx.ledger.count("hand-off finds no successor");
                cx.shell.layer.end_hand_off(now);
                return Ok(None);
            }
            (Step::Writing, _) => {
                // The state that the successor gets includes everything that has arrived.
                application.stalled_until = 0;
                application.take_inbox(cx)?;
                (self.step, self.until) = (Step::Exporting(self.export(cx)), cx.now + EXPORT_MAX);
            }
            (Step::Exporting(export), _) => {
                if !export.is_complete && export.links.is_complete() {
                    export.is_complete = true;
                    self.until = cx.now + cx.random.below(TRANSFER_MAX) as u64 * MILLISECOND;
                }
            }
            // A shutdown has ended the pause.
            (Step::Pausing | Step::Saving, _) => return Ok(None),
        }
        Ok(Some(self))
    }

    fn export(&self, cx: &mut Context<'_>) -> Departure {
        // The application may have sent more during the pause than the links could take.
        if (0..REPLICAS).any(|peer| cx.shell.layer.usage(ReplicaId(peer)).outbox > 0)
            || cx.shell.layer.is_writing()
        {
            cx.ledger.count("hand-off comes too early");
            cx.ledger.is_calm = false;
        }
        cx.ledger.life(cx.shell.id).is_exporting = true;
        let main_links = cx.shell.links().into_iter().filter(|&(_, lane, _)| lane == 0);
        Departure {
            main_links: main_links.map(|(peer, _, end)| (peer, end)).collect(),
            links: Export::begin(&self.network, cx.shell.host, cx.shell.id, &cx.shell.handle).unwrap(),
            is_complete: false,
        }
    }

    /// Returns whether it is time for [`HandOff::transfer`].
    pub(super) fn is_ready(&self, now: u64) -> bool {
        matches!(self.step, Step::Exporting(_)) && self.until <= now
    }

    /// Passes the links and the listener of `old` to a new process. Returns it, unless it dies.
    pub(super) fn transfer(
        self,
        old: &Shell,
        (id, config, options): (ProcessId, Config, Options),
        around: &mut Surroundings<'_>,
    ) -> Option<Shell> {
        let Step::Exporting(Departure { links, main_links, .. }) = self.step else {
            unreachable!("the hand-off is ready")
        };
        let ledger = &mut *around.ledger;
        let site = Site { network: &self.network, host: old.host, process: id, shards: 1 };
        let node_options = any_options(&self.network, old.handle.replica());
        let successor = links.give(site, config, node_options, around.random, faithfully);
        let Successor { taken, lost, .. } = &successor;
        ledger.note(format_args!(
            "process {} takes {} links of {} -- lost: {lost:?}",
            id.0,
            taken.len(),
            old.id.0
        ));
        // The result of the node's hand-off reports a link that the successor has refused.
        ledger.life(old.id).is_deaf |=
            successor.has_refused_a_link() || self.outcome == Outcome::SuccessorDies;
        if self.outcome == Outcome::SuccessorDies {
            return None;
        }
        ledger.count("hand-off: links transferred");
        ledger.life(old.id).successor = Some(id);
        // A link that stays behind goes down in the old process.
        for peer in (0..REPLICAS).map(HostId) {
            if !main_links.iter().any(|(linked, end)| *linked == peer && taken.contains(end)) {
                ledger.add_break(old.host, peer);
            }
        }
        Some(Shell::new(site, successor.start(no_names()), options))
    }
}
