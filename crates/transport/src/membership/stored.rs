//! The serde support of the values that a replica stores. Their field names and their order are a stable
//! format.

use replink_frame::ReplicaId;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{CommittedRoster, HistoryId, Member};
use crate::config::Address;
use crate::proto::mesh::Role;

#[derive(Serialize, Deserialize)]
#[serde(rename = "Member")]
struct StoredMember {
    id: u8,
    address: String,
    role: String,
    joined: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename = "CommittedRoster")]
struct StoredRoster {
    version: u64,
    history: Option<HistoryId>,
    members: Vec<Member>,
}

impl Serialize for HistoryId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for HistoryId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

impl Serialize for Member {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let stored = StoredMember {
            id: self.id.0,
            address: self.address.to_string(),
            role: self.role.as_str().to_owned(),
            joined: self.joined,
        };
        stored.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Member {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredMember { id, address, role, joined } = StoredMember::deserialize(deserializer)?;
        let invalid = |what| D::Error::custom(format_args!("member {id} has an invalid {what}"));
        let address: Address = address.parse().map_err(|_| invalid("address"))?;
        let known_role = [Role::Voter, Role::Standby].into_iter().find(|known| known.as_str() == role);
        Ok(Self::new(ReplicaId(id), address, known_role.ok_or_else(|| invalid("role"))?, joined))
    }
}

impl Serialize for CommittedRoster {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let members = self.members().to_vec();
        StoredRoster { version: self.version(), history: self.history(), members }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for CommittedRoster {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredRoster { version, history, members } = StoredRoster::deserialize(deserializer)?;
        Ok(Self::new(version, members).with_history(history))
    }
}
