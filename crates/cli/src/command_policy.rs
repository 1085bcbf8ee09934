//! The commands that each role may send in clusters run by `serve` and `demo`.

use replink_transport::frame::Command;
use replink_transport::mesh::CommandPolicy;
use replink_transport::mesh::Role;

/// The Viewstamped Replication commands that only leaders and voters send. A standby only receives and
/// acknowledges.
const VOTER_ONLY: [Command; 5] = [
    Command::PREPARE,
    Command::COMMIT,
    Command::START_VIEW_CHANGE,
    Command::DO_VIEW_CHANGE,
    Command::START_VIEW,
];

/// Returns a policy that lets voters send any command and denies [`VOTER_ONLY`] to standbys.
pub(crate) fn command_policy() -> CommandPolicy {
    VOTER_ONLY
        .into_iter()
        .fold(CommandPolicy::default(), |policy, command| policy.deny(Role::Standby, command))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standby_may_acknowledge_but_not_lead_or_vote() {
        let policy = command_policy();
        for command in (1..248).map(Command) {
            let leads = [6, 9, 10, 11, 12].contains(&command.0);
            assert_eq!(policy.permits(Role::Standby, command), !leads, "{command}");
            assert!(policy.permits(Role::Voter, command));
        }
    }
}
