//! The check of each frame's command against its sender's role.

use std::sync::atomic::{AtomicU8, Ordering};

use replink_frame::{Command, ReplicaId};

use crate::proto::mesh::{CommandPolicy, MeshSettings, Role};

/// Which replica may send which command.
pub(in crate::node) struct Permissions {
    /// Which commands each role may send. A reload does not change it.
    commands: CommandPolicy,
    /// Whether `commands` forbids anything. It is checked for every frame.
    restricts_commands: bool,
    roles: Roles,
}

impl Permissions {
    pub(in crate::node) fn new(commands: CommandPolicy, settings: &MeshSettings) -> Self {
        Self { commands, restricts_commands: commands.is_restricted(), roles: Roles::new(settings) }
    }

    /// Takes the roles from a reloaded roster.
    pub(in crate::node) fn update_roles(&self, settings: &MeshSettings) {
        self.roles.update(settings);
    }

    /// Returns whether the command policy forbids anything at all.
    #[inline]
    pub(in crate::node) fn restricts_commands(&self) -> bool {
        self.restricts_commands
    }

    /// Returns whether the role of `replica`, which may be this one, forbids it to send `command`.
    #[inline]
    pub(in crate::node) fn forbids(&self, replica: ReplicaId, command: Command) -> bool {
        self.restricts_commands()
            && !self.roles.get(replica).is_some_and(|role| self.commands.permits(role, command))
    }
}

/// The role of each replica, by ID. It is read for every frame, so it has no lock.
///
/// A removed replica keeps its role, so that the frames that it has already sent are still delivered. Whether
/// it may have a link is the mesh's decision.
struct Roles([AtomicU8; 256]);

impl Roles {
    const UNKNOWN: u8 = 0;
    const VOTER: u8 = 1;
    const STANDBY: u8 = 2;

    fn new(settings: &MeshSettings) -> Self {
        let roles = Self([const { AtomicU8::new(Self::UNKNOWN) }; 256]);
        roles.update(settings);
        roles
    }

    fn update(&self, settings: &MeshSettings) {
        for &replica in settings.members.keys() {
            let code = match settings.acting_role(replica) {
                Some(Role::Voter) => Self::VOTER,
                Some(Role::Standby) => Self::STANDBY,
                None => Self::UNKNOWN,
            };
            self.0[usize::from(replica.0)].store(code, Ordering::Relaxed);
        }
    }

    #[inline]
    fn get(&self, replica: ReplicaId) -> Option<Role> {
        match self.0[usize::from(replica.0)].load(Ordering::Relaxed) {
            Self::VOTER => Some(Role::Voter),
            Self::STANDBY => Some(Role::Standby),
            _ => None,
        }
    }
}
