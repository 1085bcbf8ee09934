//! [`Identity`]: how a replica became a member.

use replink_frame::ReplicaId;
use thiserror::Error;

use super::{CommittedRoster, HistoryId, Joined, Member};
use crate::config::{Address, ConfigErrors};
use crate::debug::debug_as_display;
use crate::proto::exchange::EntropyError;
use crate::proto::mesh::Role;

/// A replica's entry, and the first roster that it knows itself to be in.
///
/// A replica gets its identity by [founding](Self::found) a cluster, by [restoring](Self::restore) one, or
/// from a [`Joined`]. Store it with the log, so that neither is lost without the other, and pass it to
/// [`NodeOptions::from_identity`](crate::node::NodeOptions::from_identity) at every start.
///
/// With the `serde` feature, it can be stored in any format.
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct Identity(Origin);

/// A stable format. Servers that followed the manual of 0.1.2 have stored an enum of their own with this
/// shape.
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename = "Identity"))]
enum Origin {
    Founder { member: Member, roster: CommittedRoster },
    Joiner(Joined),
}

/// The error returned by [`Identity::found`] and [`Identity::restore`].
#[derive(Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// The disk has an identity or log entries, so founding would fork a cluster.
    #[error("can't found a cluster: this disk belongs to one already; start the replica as usual")]
    NotEmpty,
    /// The log ends before the roster of its own identity.
    #[error(
        "can't restore from this log: it ends at entry {last_index}, and its replica became a member at entry \
         {member_at}; use the disk or the backup of a replica that had caught up"
    )]
    Incomplete {
        /// The index of the log's last entry.
        last_index: u64,
        /// The version of the identity's roster.
        member_at: u64,
    },
    /// Peers could not dial the address.
    #[error("can't begin a history: {0}")]
    Address(ConfigErrors),
    /// The operating system cannot provide randomness.
    #[error("can't begin a history: {0}")]
    Entropy(EntropyError),
}

debug_as_display!(IdentityError);

impl Identity {
    /// Founds a cluster whose only member is the voter `id` at `address`.
    ///
    /// `stored` is the identity on the disk, and `last_index` is the index of the log's last entry, counted
    /// from 1. Store the result, and its [roster](Self::roster) as a committed entry, in one atomic
    /// write.
    ///
    /// Call this from a command that an operator runs once. A server that founds whenever its disk is empty
    /// founds a second cluster when it loses that disk.
    ///
    /// # Errors
    ///
    /// Fails unless the disk is empty. See [`IdentityError`].
    pub fn found(
        id: ReplicaId,
        address: impl Into<Address>,
        stored: Option<&Self>,
        last_index: u64,
    ) -> Result<Self, IdentityError> {
        if stored.is_some() || last_index > 0 {
            return Err(IdentityError::NotEmpty);
        }
        Self::begin_history(id, address.into(), 1)
    }

    /// Begins a new history on the backup that has this identity. Its only member is the voter `id` at
    /// `address`.
    ///
    /// `last_index` is the index of the log's last entry, counted from 1. While the replica is stopped, store
    /// the result, and its [roster](Self::roster) as the next committed entry, in one atomic write. The
    /// other replicas then join with empty disks.
    ///
    /// # Errors
    ///
    /// Fails if the backup is of a joiner that had not caught up. See [`IdentityError`].
    pub fn restore(
        &self,
        id: ReplicaId,
        address: impl Into<Address>,
        last_index: u64,
    ) -> Result<Self, IdentityError> {
        let member_at = self.roster().version();
        if last_index < member_at {
            return Err(IdentityError::Incomplete { last_index, member_at });
        }
        Self::begin_history(id, address.into(), last_index.saturating_add(1))
    }

    fn begin_history(id: ReplicaId, address: Address, version: u64) -> Result<Self, IdentityError> {
        let history = HistoryId::random().map_err(IdentityError::Entropy)?;
        let member = Member::new(id, address, Role::Voter, version);
        let roster = CommittedRoster::new(version, [member.clone()]).with_history(history);
        roster.check().map_err(IdentityError::Address)?;
        Ok(Self(Origin::Founder { member, roster }))
    }

    /// Returns the replica's entry, with the address and the role that it began with.
    pub fn member(&self) -> &Member {
        let (Origin::Founder { member, .. } | Origin::Joiner(Joined { member, .. })) = &self.0;
        member
    }

    /// Returns the roster that made the replica a member. It names the replica's
    /// [history](CommittedRoster::history).
    pub fn roster(&self) -> &CommittedRoster {
        let (Origin::Founder { roster, .. } | Origin::Joiner(Joined { roster, .. })) = &self.0;
        roster
    }
}

impl From<Joined> for Identity {
    fn from(joined: Joined) -> Self {
        Self(Origin::Joiner(joined))
    }
}
