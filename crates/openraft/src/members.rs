//! Converts Raft memberships into the cluster's lists of members.

use openraft::RaftTypeConfig;
use openraft::type_config::alias::StoredMembershipOf;
use replink_tokio::transport::config::Address;
use replink_tokio::{CommittedRoster, Member, ReplicaId, Role};

use crate::directory::{Directory, Replica};

/// Returns the roster for a committed membership.
pub(crate) fn committed_roster<C: RaftTypeConfig>(
    directory: &impl Directory<C>,
    committed: &StoredMembershipOf<C>,
) -> CommittedRoster {
    CommittedRoster::new(roster_version::<C>(committed), members(directory, committed))
}

/// Returns the version of the roster for a committed membership. Before the first membership it is 0.
pub(crate) fn roster_version<C: RaftTypeConfig>(committed: &StoredMembershipOf<C>) -> u64 {
    committed.log_id().as_ref().map_or(0, |log_id| log_id.index().saturating_add(1))
}

/// Returns the replicas that need links: those of the effective membership, and those of the committed roster.
///
/// The cluster knows that a change is pending when this list differs from the committed roster. A voter that is being
/// removed is therefore listed as a standby, in both steps of its removal.
pub(crate) fn linked_members<C: RaftTypeConfig>(
    directory: &impl Directory<C>,
    effective: &StoredMembershipOf<C>,
    committed: &CommittedRoster,
) -> Vec<Member> {
    let mut linked = members(directory, effective);

    // In the first step, the membership is joint. It still has the voter, but its new set of voters does not.
    for id in leaving_voters::<C>(effective) {
        let Some(replica) = locate(directory, effective, &id) else { continue };
        if let Some(member) = linked.iter_mut().find(|member| member.address == replica.address) {
            member.role = Role::Standby;
        }
    }

    // In the second step, only the committed roster has the node. It needs its links until that step commits, because it
    // may be the leader.
    for member in committed.members() {
        if is_free(&linked, member.id, &member.address) {
            linked.push(Member::new(member.id, member.address.clone(), Role::Standby, member.joined));
        }
    }
    linked
}

/// Returns the slot and the address of the node `id`, if `membership` has that node and they are usable.
pub(crate) fn locate<C: RaftTypeConfig>(
    directory: &impl Directory<C>,
    membership: &StoredMembershipOf<C>,
    id: &C::NodeId,
) -> Option<Replica> {
    directory.locate(id, membership.get_node(id)?)
}

/// Returns a member for each node of `membership`.
///
/// A node that cannot be linked is skipped. Failing instead would leave the other nodes without the links that they need
/// to remove it.
fn members<C: RaftTypeConfig>(
    directory: &impl Directory<C>,
    membership: &StoredMembershipOf<C>,
) -> Vec<Member> {
    let mut members = Vec::new();
    for (id, node) in membership.nodes() {
        match directory.locate(id, node) {
            Some(Replica { slot, address, joined }) if is_free(&members, slot, &address) => {
                let is_voter = membership.voter_ids().any(|voter| voter == *id);
                let role = if is_voter { Role::Voter } else { Role::Standby };
                members.push(Member::new(slot, address, role, joined));
            }
            _ => {
                let id = id.to_string();
                tracing::warn!(
                    "node {id:?} gets no link: its slot or address is unusable, or is another node's"
                );
            }
        }
    }
    members
}

/// Returns the voters of a joint membership that its new set of voters lacks.
fn leaving_voters<C: RaftTypeConfig>(membership: &StoredMembershipOf<C>) -> Vec<C::NodeId> {
    let Some(new_voters) = membership.membership().get_joint_config().last() else { return Vec::new() };
    membership.voter_ids().filter(|id| !new_voters.contains(id)).collect()
}

fn is_free(members: &[Member], slot: ReplicaId, address: &Address) -> bool {
    members.iter().all(|member| member.id != slot && member.address != *address)
}
