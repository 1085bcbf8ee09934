//! [`Member`]: what a rotation remembers of a replica between two scrapes, and what it advises if that
//! replica does not follow.

use replink_transport::frame::ReplicaId;

use super::config_file::{ConfigFile, Stage};
use super::replica::{Blocker, Replica, Trigger};
use crate::address::MetricsUrl;

/// A replica that the rotation watches.
pub(super) struct Member {
    pub(super) id: ReplicaId,
    pub(super) url: MetricsUrl,
    /// The index of its configuration in `Rotation::files`, or `None` if no file could be matched to it.
    pub(super) file: Option<usize>,
    /// Whether it reloads whenever its file changes.
    pub(super) is_watching: bool,
    /// Set from the edit of a file that it may read until its metrics show the new stage.
    pub(super) pending: Option<PendingReload>,
}

/// A step that is in a replica's file, but that the replica has not loaded yet.
#[derive(Clone, Copy)]
pub(super) struct PendingReload {
    pub(super) stage: Stage,
    /// The replica's count of failed reloads before the edit. A higher count means that it refused the step.
    pub(super) failed_before: u64,
    /// Whether this command has caused the reload, by SIGHUP or by editing a watched file. If not,
    /// the operator must reload or restart the replica.
    pub(super) is_triggered: bool,
}

impl Member {
    /// Returns whether the replica has refused the step that is in its file.
    pub(super) fn has_refused(&self, replica: &Replica, files: &[ConfigFile]) -> bool {
        let Some(pending) = self.pending else { return false };
        // Such a replica tries the file at once, but it gets the new credential only with its restart.
        let must_fail = self.is_watching && pending.stage < Stage::New && self.needs_restart(files);
        replica.failed_reloads() > pending.failed_before && !must_fail
    }

    /// Describes that refusal.
    pub(super) fn refusal(&self, files: &[ConfigFile]) -> Blocker {
        let refused =
            self.file.map_or_else(|| "a reload".to_owned(), |file| files[file].path.display().to_string());
        let problem = format!("replica {} refused {refused} and keeps its previous configuration", self.id);
        let hint = if self.needs_restart(files) {
            "A reload cannot load a new systemd credential, so restart the replica when this command asks \
             for it. The replica's log has the reason for the refusal."
        } else {
            "The replica's log has the reason. Fix that."
        };
        Blocker::new(problem, hint)
    }

    /// Tells the operator how to make the replica load `stage`.
    pub(super) fn load_hint(&self, replica: &Replica, files: &[ConfigFile], stage: Stage) -> String {
        const ELSEWHERE: &str = "Run this command on its machine too, or edit its configuration";

        if self.needs_restart(files) && !(self.is_watching && stage == Stage::New) {
            let reason = "because systemd passes credentials only at startup";
            return match self.file {
                Some(_) => format!("Restart it, {reason}."),
                None => format!("{ELSEWHERE} and restart it, {reason}."),
            };
        }
        let remedy = match replica.trigger() {
            Trigger::FileChange if self.file.is_some() => {
                "It watches its file. If it does not load the edit soon, its log may have the reason."
                    .to_owned()
            }
            Trigger::FileChange => format!("{ELSEWHERE}, which it watches."),
            Trigger::Sighup => format!("{ELSEWHERE} and reload it (SIGHUP or a restart)."),
            Trigger::Unknown => format!("{ELSEWHERE}. Then reload it in its own way, or restart it."),
        };
        format!(
            "{remedy} If its configuration is mounted as a single file, or the mounted directory was replaced, it \
             cannot see the edit: restart its container, mount the directory, and replace only the files in it. \
             If its server merges layers of settings, name the \
             key files only in the file that it reloads, because another layer can override the edit."
        )
    }

    /// Returns whether the replica's keys are systemd credentials, which a reload does not renew. A replica
    /// whose file is unknown is assumed to be set up like the `files` that this run has.
    fn needs_restart(&self, files: &[ConfigFile]) -> bool {
        match self.file {
            Some(file) => files[file].is_credential,
            None => files.iter().any(|file| file.is_credential),
        }
    }
}
