//! One replica of one group: the protocol of "Viewstamped Replication Revisited" (Liskov and Cowling, 2012).
//!
//! It is as small as an example allows. A group has exactly three replicas, so a replica and any one peer are
//! a quorum. The log is in memory and is sent whole, and there is no client table and no checkpoint.
//!
//! Any message may be lost. No message is kept for a retry, because each tick sends the replica's state
//! again.

use std::collections::BTreeMap;
use std::mem;

use replink_transport::ReplicaId;

use crate::{GroupId, Kind, Message, Operation};

/// The replicas of every group.
pub const REPLICAS: [ReplicaId; 3] = [ReplicaId(0), ReplicaId(1), ReplicaId(2)];

/// The ticks without a heartbeat from the primary after which a replica moves to the next view.
const VIEW_TIMEOUT_TICKS: u32 = 4;

/// The most operations in a log. They take 8 MiB, which fits one frame with the default `max_frame_size`.
const LOG_MAX: u32 = 1 << 20;

/// How a process starts.
#[derive(Clone, Copy, Debug)]
pub enum Start {
    /// The replica has never run before.
    New,
    /// The replica has run before, and must get its state from both peers. Only one may recover at a time.
    Recover {
        /// A number that no earlier start of this replica has used.
        nonce: u64,
    },
}

#[derive(Debug)]
enum Status {
    Normal,
    ViewChange,
    Recovering { nonce: u64, responses: BTreeMap<ReplicaId, Message> },
}

/// The recipients of a message.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Recipients {
    One(ReplicaId),
    Others,
}

/// The state of one group on one node.
#[derive(Debug)]
pub struct Replica {
    id: ReplicaId,
    group: GroupId,
    status: Status,
    view: u32,
    /// The last view in which the status was `Normal`. The log is a prefix of that of this view's primary.
    log_view: u32,
    log: Vec<Operation>,
    /// The length of the committed prefix of the log.
    commit: u32,
    /// The ticks since the view began, or since the last heartbeat of its primary.
    silent_ticks: u32,
    outbox: Vec<(Recipients, Message)>,
}

impl Replica {
    pub(crate) fn new(id: ReplicaId, group: GroupId, start: Start) -> Self {
        let status = match start {
            Start::New => Status::Normal,
            Start::Recover { nonce } => Status::Recovering { nonce, responses: BTreeMap::new() },
        };
        Self {
            id,
            group,
            status,
            view: 0,
            log_view: 0,
            log: Vec::new(),
            commit: 0,
            silent_ticks: 0,
            outbox: Vec::new(),
        }
    }

    /// Returns the replica's group.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the current view, or `None` during a view change or a recovery.
    pub fn view(&self) -> Option<u32> {
        self.is_normal().then_some(self.view)
    }

    /// Returns whether the replica is the primary of a view that has started.
    pub fn is_primary(&self) -> bool {
        self.is_normal() && self.primary() == self.id
    }

    /// Returns the committed operations, in order.
    pub fn committed(&self) -> &[Operation] {
        &self.log[..self.commit as usize]
    }

    /// Appends `operation` if this is the primary and the log has space. A view change may still discard it.
    pub(crate) fn submit(&mut self, operation: Operation) {
        if self.is_primary() && self.op() < LOG_MAX {
            self.log.push(operation);
            let prepare = Message { operations: vec![operation], ..self.message(Kind::Prepare) };
            self.outbox.push((Recipients::Others, prepare));
        }
    }

    pub(crate) fn tick(&mut self) {
        if let Status::Recovering { nonce, .. } = self.status {
            let recovery = Message { nonce, ..self.message(Kind::Recovery) };
            self.outbox.push((Recipients::Others, recovery));
            return;
        }
        if self.is_primary() {
            self.send(Recipients::Others, Kind::Commit);
            return;
        }
        self.silent_ticks += 1;
        if self.silent_ticks >= VIEW_TIMEOUT_TICKS {
            self.start_view_change(self.view.saturating_add(1));
        }
        if !self.is_normal() {
            self.send(Recipients::Others, Kind::StartViewChange);
        }
    }

    pub(crate) fn handle(&mut self, from: ReplicaId, message: Message) {
        if matches!(self.status, Status::Recovering { .. }) {
            self.handle_while_recovering(from, message);
            return;
        }
        // A recovering sender does not know the view.
        if message.kind == Kind::Recovery {
            self.handle_recovery(from, message.nonce);
            return;
        }
        if message.view < self.view {
            return;
        }
        if message.view > self.view {
            // The log stays until the new view's log replaces it. The paper truncates it here, which can lose
            // an operation that this replica has acknowledged.
            self.start_view_change(message.view);
        }
        let is_from_primary = from == self.primary();
        match message.kind {
            Kind::Prepare if is_from_primary => self.handle_prepare(&message),
            Kind::Commit if is_from_primary => self.handle_commit(&message),
            Kind::StartView if is_from_primary => self.handle_start_view(message),
            Kind::PrepareOk if self.is_primary() => self.commit_up_to(message.op),
            Kind::GetState if self.is_primary() => self.send_log(Recipients::One(from), Kind::StartView),
            Kind::StartViewChange => self.handle_start_view_change(),
            Kind::DoViewChange => self.handle_do_view_change(message),
            _ => {}
        }
    }

    /// Takes the messages that the replica wants to send.
    pub(crate) fn take_outbox(&mut self) -> Vec<(Recipients, Message)> {
        mem::take(&mut self.outbox)
    }

    fn handle_prepare(&mut self, prepare: &Message) {
        let is_next = self.log.len() + prepare.operations.len() == prepare.op as usize;
        // After a gap, the next heartbeat starts the repair. So a backup asks for the log at most once per
        // tick.
        if self.is_normal() && is_next {
            self.log.extend(&prepare.operations);
            self.acknowledge(prepare.commit);
        }
    }

    fn handle_commit(&mut self, heartbeat: &Message) {
        self.silent_ticks = 0;
        if self.is_normal() && self.op() >= heartbeat.op {
            self.acknowledge(heartbeat.commit);
        } else {
            self.send(Recipients::One(self.primary()), Kind::GetState);
        }
    }

    fn handle_start_view_change(&mut self) {
        if !self.is_normal() && self.primary() != self.id {
            self.send_log(Recipients::One(self.primary()), Kind::DoViewChange);
        }
    }

    fn handle_do_view_change(&mut self, message: Message) {
        if self.is_normal() || self.primary() != self.id {
            return;
        }
        // Every committed operation is on two replicas, so it is in the more recent of these two logs.
        let is_more_recent = (message.log_view, message.op) > (self.log_view, self.op());
        let log = if is_more_recent { message.operations } else { mem::take(&mut self.log) };
        self.install(log, message.commit);
        self.send_log(Recipients::Others, Kind::StartView);
    }

    fn handle_start_view(&mut self, message: Message) {
        // Within one view, the log only grows.
        if !self.is_normal() || message.op > self.op() {
            self.install(message.operations, message.commit);
            self.acknowledge(message.commit);
        }
    }

    fn handle_recovery(&mut self, from: ReplicaId, nonce: u64) {
        if self.is_normal() {
            let operations = if self.is_primary() { self.log.clone() } else { Vec::new() };
            let response = Message { nonce, operations, ..self.message(Kind::RecoveryResponse) };
            self.outbox.push((Recipients::One(from), response));
        }
    }

    /// Ends the recovery once both peers have answered, and one of them as the primary of the latest view.
    ///
    /// A peer cannot act on a `DoViewChange` of the previous process after it has answered: replink delivers
    /// the frames of an old link before those of its successor.
    fn handle_while_recovering(&mut self, from: ReplicaId, message: Message) {
        let Status::Recovering { nonce, responses } = &mut self.status else { return };
        if message.kind != Kind::RecoveryResponse || message.nonce != *nonce {
            return;
        }
        responses.insert(from, message);
        if responses.len() < REPLICAS.len() - 1 {
            return;
        }
        let view = responses.values().map(|response| response.view).max().unwrap_or(0);
        let Some(response) = responses.get(&primary_of(self.group, view)) else { return };
        if response.view == view {
            let Message { operations, commit, .. } = response.clone();
            self.view = view;
            self.install(operations, commit);
        }
    }

    fn start_view_change(&mut self, view: u32) {
        self.status = Status::ViewChange;
        self.view = view;
        self.silent_ticks = 0;
    }

    /// Starts normal operation in the current view, with that view's log.
    fn install(&mut self, log: Vec<Operation>, commit: u32) {
        self.status = Status::Normal;
        self.log_view = self.view;
        self.log = log;
        self.silent_ticks = 0;
        self.commit_up_to(commit);
    }

    /// Takes over the primary's commit number, and tells the primary where the log ends.
    fn acknowledge(&mut self, commit: u32) {
        self.commit_up_to(commit);
        if self.op() > self.commit {
            self.send(Recipients::One(self.primary()), Kind::PrepareOk);
        }
    }

    fn commit_up_to(&mut self, op: u32) {
        self.commit = self.commit.max(op).min(self.op());
    }

    fn send(&mut self, recipients: Recipients, kind: Kind) {
        self.outbox.push((recipients, self.message(kind)));
    }

    fn send_log(&mut self, recipients: Recipients, kind: Kind) {
        self.outbox.push((recipients, Message { operations: self.log.clone(), ..self.message(kind) }));
    }

    fn message(&self, kind: Kind) -> Message {
        Message {
            kind,
            group: self.group,
            view: self.view,
            log_view: self.log_view,
            op: self.op(),
            commit: self.commit,
            nonce: 0,
            operations: Vec::new(),
        }
    }

    fn op(&self) -> u32 {
        u32::try_from(self.log.len()).unwrap_or(u32::MAX)
    }

    fn is_normal(&self) -> bool {
        matches!(self.status, Status::Normal)
    }

    fn primary(&self) -> ReplicaId {
        primary_of(self.group, self.view)
    }
}

/// Returns the primary of a view. The group is an offset, so that the first primaries are on different nodes.
fn primary_of(group: GroupId, view: u32) -> ReplicaId {
    REPLICAS[(usize::from(group) + view as usize) % REPLICAS.len()]
}
