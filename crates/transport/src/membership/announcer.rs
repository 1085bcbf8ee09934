//! [`Announcer`]: to whom a replica announces its roster, and when (I-5).

use std::time::Instant;

use replink_frame::ReplicaId;

use super::caller::Contact;
use super::request_stage::CallError;
use super::{CommittedRoster, View};
use crate::config::NodeConfig;
use crate::proto::backoff::Backoff;
use crate::proto::mesh::{Jitter, Role};

/// The most announcements in flight.
const CALLS_MAX: usize = 16;

/// How often to try an announcement to a member that has a link. A firewall may pass connections in one
/// direction only.
const ATTEMPTS: u8 = 3;

/// The schedule of announcements, for each address at which a member may be.
#[derive(Default)]
pub(super) struct Announcer {
    schedules: Vec<Schedule>,
    /// The announcements in flight. Their addresses may have left `schedules`.
    calls: Vec<Contact>,
}

struct Schedule {
    contact: Contact,
    source: Source,
    /// How many attempts remain, should the reason for the announcement end meanwhile.
    attempts: u8,
    is_absent: bool,
    backoff: Backoff,
    due: Option<Instant>,
}

/// Where an address comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    /// The embedder's roster, or the learned one.
    Roster,
    /// Only the configuration file.
    File,
    /// An earlier roster. A removed replica there may still hold the link of its id, and then has no reason
    /// to ask.
    Former,
}

impl Announcer {
    /// Lists the addresses of the members, of the `learned` roster and of the file. Each new member gets one
    /// announcement.
    pub(super) fn reconfigure(&mut self, view: View<'_>, learned: Option<&CommittedRoster>) {
        let learned = learned.map_or_default(|roster| view.learned_nodes(roster));
        let members = view.config.nodes.iter().chain(&learned).filter(|node| node.id != view.local());
        let own_address = view.config.node(view.local()).map(|node| &node.address);
        let nodes = members
            .map(|node| (node, Source::Roster))
            .chain(view.rosters.file.iter().map(|node| (node, Source::File)));
        let (min, max) = (view.config.link.reconnect_min, view.config.link.reconnect_max);
        let mut previous = std::mem::take(&mut self.schedules);
        for (NodeConfig { id, address, .. }, source) in nodes {
            if Some(address) == own_address
                || !view.has_key_for(*id)
                || self.schedules.iter().any(|other| other.contact.address == *address)
            {
                continue;
            }
            let contact = Contact { replica: *id, address: address.clone() };
            let kept = previous.iter().position(|old| old.contact == contact && old.source == source);
            let mut schedule = match kept {
                Some(index) => previous.swap_remove(index),
                None => Schedule::new(contact, source, Backoff::new(min, max)),
            };
            schedule.backoff.set_range(min, max);
            self.schedules.push(schedule);
        }
        for old in previous {
            self.keep_former(old, view);
        }
    }

    /// Schedules a last announcement to an address that has left the rosters, if its id has not and has a
    /// link.
    fn keep_former(&mut self, old: Schedule, view: View<'_>) {
        let attempts = match old.source {
            Source::Roster if !old.is_absent && view.config.node(old.contact.replica).is_some() => ATTEMPTS,
            Source::Former if old.attempts > 0 => old.attempts,
            _ => return,
        };
        match self.schedules.iter_mut().find(|other| other.contact.address == old.contact.address) {
            Some(other) => other.attempts = ATTEMPTS,
            None => self.schedules.push(Schedule { source: Source::Former, attempts, ..old }),
        }
    }

    /// Schedules an announcement to each member that `is_selected`, whether or not it has a link.
    pub(super) fn ask(&mut self, is_selected: impl Fn(&Contact) -> bool) {
        for schedule in &mut self.schedules {
            if schedule.source == Source::Roster && is_selected(&schedule.contact) {
                schedule.attempts = ATTEMPTS;
            }
        }
    }

    /// Like [`Announcer::ask`], without the backoff that earlier announcements have built up.
    pub(super) fn ask_soon(&mut self, is_selected: impl Fn(&Contact) -> bool) {
        self.ask(&is_selected);
        for schedule in self.schedules.iter_mut().filter(|schedule| is_selected(&schedule.contact)) {
            schedule.backoff.reset();
            schedule.due = None;
        }
    }

    /// Updates the schedule for the links that are up, and returns the announcements to start now.
    pub(super) fn poll(
        &mut self,
        view: View<'_>,
        is_up: impl Fn(ReplicaId) -> bool,
        now: Instant,
        jitter: &mut Jitter,
    ) -> Vec<Contact> {
        let voters = view.config.nodes.iter().filter(|node| node.role == Role::Voter).map(|node| node.id);
        let has_majority =
            voters.clone().filter(|&id| id == view.local() || is_up(id)).count() > voters.count() / 2;
        let running = self.calls.len();
        for schedule in &mut self.schedules {
            schedule.set_absent(match schedule.source {
                Source::Roster => !is_up(schedule.contact.replica),
                Source::File => !has_majority,
                Source::Former => false,
            });
            // A linked member may be the only one left that can show this replica the present roster.
            if !has_majority && schedule.source == Source::Roster {
                schedule.attempts = schedule.attempts.max(1);
            }
            if schedule.attempts == 0 || self.calls.contains(&schedule.contact) {
                schedule.due = None;
                continue;
            }
            schedule.due.get_or_insert_with(|| now + schedule.backoff.next_wait(jitter.draw()));
        }
        // The longest overdue goes first, so that addresses that never answer cannot starve the others.
        while self.calls.len() < CALLS_MAX
            && let Some(schedule) = (self.schedules.iter_mut())
                .filter(|schedule| schedule.due.is_some_and(|due| due <= now))
                .min_by_key(|schedule| schedule.due)
        {
            schedule.due = None;
            self.calls.push(schedule.contact.clone());
        }
        self.calls[running..].to_vec()
    }

    /// Records the end of an announcement.
    pub(super) fn handle_end(&mut self, contact: &Contact, error: Option<&CallError>) {
        self.calls.retain(|call| call != contact);
        if let Some(schedule) = self.schedules.iter_mut().find(|schedule| schedule.contact == *contact) {
            schedule.attempts = match error {
                None | Some(CallError::Unanswered) => 0,
                Some(error) if error.is_busy() => schedule.attempts,
                Some(_) => schedule.attempts.saturating_sub(1),
            };
        }
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.calls.len() <= CALLS_MAX, "too many announcements are in flight");
        for (index, Schedule { contact, .. }) in self.schedules.iter().enumerate() {
            let is_repeated =
                self.schedules[..index].iter().any(|other| other.contact.address == contact.address);
            assert!(!is_repeated, "{} has two schedules", contact.address);
        }
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.schedules
            .iter()
            .filter_map(|schedule| schedule.due)
            .min()
            .filter(|_| self.calls.len() < CALLS_MAX)
    }
}

impl Schedule {
    fn new(contact: Contact, source: Source, backoff: Backoff) -> Self {
        let attempts = if source == Source::Roster { ATTEMPTS } else { 0 };
        Self { contact, source, attempts, is_absent: false, backoff, due: None }
    }

    /// A member that was absent still gets its announcement after its link has returned: the replica at
    /// either end may have been replaced meanwhile.
    fn set_absent(&mut self, is_absent: bool) {
        if is_absent {
            self.attempts = ATTEMPTS;
        } else if self.is_absent {
            self.backoff.reset();
            self.attempts = if self.source == Source::Roster { self.attempts } else { 0 };
        }
        self.is_absent = is_absent;
    }
}
