//! [`Group`]: the network of one Raft group.

use replink_openraft_core::internals::Overrides;
use tokio::sync::watch;

replink_openraft_core::define_010_group! {
    RaftTypeConfig,
    ///
    /// This logs a warning if `raft` leaves `enable_leader_restore` at its unsafe default. Set it to
    /// `Some(false)`. `Some(true)` is safe only after an orderly stop that has flushed the log, as in a hot
    /// upgrade.
}

impl<D, S> Group<D, S> {
    /// Like [`drive_roster`](Self::drive_roster), with `overrides`. This is not part of the public API.
    #[doc(hidden)]
    pub fn drive_roster_with<C, SM>(&self, raft: &Raft<C, SM>, overrides: watch::Receiver<Overrides>)
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
        D: Directory<C>,
    {
        let local = Local::new(raft, &self.directory);
        drop(C::spawn(RosterTask::new(local, self.router.clone(), self.id, Some(overrides)).run()));
    }
}
