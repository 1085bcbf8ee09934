//! A toy log of rosters. The test appoints the leader, and an entry reaches a follower only over a link.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use replink_tokio::{Bytes, Cluster, CommittedRoster, Member, Raw, Received, ReplicaId};
use tokio::time::sleep;

const TICK: Duration = Duration::from_millis(200);

/// What the cluster has committed. An entry's index is its version.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) rosters: RefCell<Vec<CommittedRoster>>,
    pub(crate) leader: Cell<Option<ReplicaId>>,
}

impl History {
    pub(crate) fn last(&self) -> CommittedRoster {
        self.rosters.borrow().last().cloned().unwrap_or_default()
    }

    /// Commits the members that `change` leaves. It gets the version of the new roster.
    pub(crate) fn commit(&self, change: impl FnOnce(&mut Vec<Member>, u64)) {
        let (mut members, version) = (self.last().members().to_vec(), self.rosters.borrow().len() as u64);
        change(&mut members, version);
        self.rosters.borrow_mut().push(CommittedRoster::new(version, members));
    }
}

/// What a replica must remember about itself.
#[derive(Clone)]
pub(crate) struct Identity {
    pub(crate) member: Member,
    /// The version of the roster with which it joined.
    pub(crate) joined_at: u64,
}

/// The disk of one replica. It survives a crash.
#[derive(Clone)]
pub(crate) struct Log(Rc<Disk>);

struct Disk {
    history: Rc<History>,
    identity: RefCell<Option<Identity>>,
    /// How many entries the replica has received, and how many it has applied.
    received: Cell<usize>,
    applied: Cell<usize>,
    cluster: RefCell<Option<Cluster>>,
    is_stopped: Cell<bool>,
}

impl Log {
    pub(crate) fn new(history: &Rc<History>) -> Self {
        Self(Rc::new(Disk {
            history: Rc::clone(history),
            identity: RefCell::default(),
            received: Cell::new(0),
            applied: Cell::new(0),
            cluster: RefCell::default(),
            is_stopped: Cell::new(false),
        }))
    }

    /// Creates the log of a member of the first roster.
    pub(crate) fn of_founder(history: &Rc<History>, member: Member) -> Self {
        let log = Self::new(history);
        log.store_identity(member, 0);
        log.0.applied.set(1);
        log
    }

    pub(crate) fn store_identity(&self, member: Member, joined_at: u64) {
        self.0.identity.replace(Some(Identity { member, joined_at }));
    }

    pub(crate) fn lose_identity(&self) {
        self.0.identity.take();
    }

    pub(crate) fn has_identity(&self) -> bool {
        self.0.identity.borrow().is_some()
    }

    pub(crate) fn identity(&self) -> Identity {
        self.0.identity.borrow().clone().unwrap()
    }

    pub(crate) fn leader(&self) -> Option<ReplicaId> {
        self.0.history.leader.get()
    }

    pub(crate) fn committed_roster(&self) -> CommittedRoster {
        let last = self.0.applied.get().checked_sub(1);
        last.map(|index| self.0.history.rosters.borrow()[index].clone()).unwrap_or_default()
    }

    pub(crate) fn latest_members(&self) -> Vec<Member> {
        self.committed_roster().members().to_vec()
    }

    pub(crate) fn propose(&self, member: &Member) {
        let is_taken = |other: &Member| other.id == member.id || other.address == member.address;
        if !self.0.history.last().members().iter().any(is_taken) {
            self.0.history.commit(|members, _| members.push(member.clone()));
        }
    }

    /// Applies the next entry. Meanwhile, a leader sends the length of its log to all members.
    pub(crate) async fn roster_changed(&self) {
        let disk = &self.0;
        loop {
            if self.leader() == Some(self.identity().member.id) {
                disk.received.set(disk.history.rosters.borrow().len());
                if let Some(cluster) = &*disk.cluster.borrow() {
                    cluster.broadcast(&Bytes::from(disk.received.get().to_string()));
                }
            }
            if disk.applied.get() < disk.received.get() {
                return disk.applied.set(disk.applied.get() + 1);
            }
            sleep(TICK).await;
        }
    }

    pub(crate) fn handle(&self, cluster: &Cluster, received: Received<Raw>) {
        self.0.cluster.replace(Some(cluster.clone()));
        if let Received::Message(_, length) = received {
            self.0.received.set(str::from_utf8(&length).unwrap().parse().unwrap());
        }
    }

    /// Returns the running cluster, once it has had a link.
    pub(crate) fn cluster(&self) -> Option<Cluster> {
        self.0.cluster.borrow().clone()
    }

    pub(crate) fn is_current(&self) -> bool {
        self.committed_roster() == self.0.history.last()
    }

    pub(crate) fn set_stopped(&self) {
        self.0.is_stopped.set(true);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.0.is_stopped.get()
    }
}
