//! A reference parser for the bodies of I-4. It shares only the syntax of an address with replink, which the
//! `config` target covers.

use replink_frame::ReplicaId;
use replink_transport::config::Address;
use replink_transport::internals::membership::{Reply, Request};
use replink_transport::membership::{CommittedRoster, HistoryId, Member};
use replink_transport::mesh::Role;

pub(super) fn request(body: &[u8]) -> Option<Request> {
    let fields = &mut Fields(body);
    Some(match fields.array()? {
        [1] => Request::Roster(fields.roster()?.0),
        [2] => {
            let address = fields.address()?;
            Request::Join { address, data: fields.bytes().filter(|data| data.len() <= 1024)?.into() }
        }
        _ => return None,
    })
}

pub(super) fn reply(body: &[u8]) -> Option<Reply> {
    let fields = &mut Fields(body);
    Some(match fields.array()? {
        [1] => match fields.roster()? {
            (roster, flags) if flags % 2 == 1 => Reply::Confirmed(roster),
            (roster, _) => Reply::Roster(roster),
        },
        [3] => Reply::Joined(fields.id()?, fields.roster()?.0),
        [4] => Reply::Redirect(fields.id()?, fields.address()?),
        [5] => Reply::Refused(fields.text().filter(|reason| reason.len() <= 256)?),
        [6] => Reply::Retry,
        _ => return None,
    })
}

/// The unread part of a body.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (field, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*field)
    }

    fn id(&mut self) -> Option<ReplicaId> {
        self.array().map(|[id]| ReplicaId(id))
    }

    fn bytes(&mut self) -> Option<Vec<u8>> {
        let len = u16::from_le_bytes(self.array()?);
        let (field, rest) = self.0.split_at_checked(len.into())?;
        self.0 = rest;
        Some(field.to_vec())
    }

    fn text(&mut self) -> Option<String> {
        String::from_utf8(self.bytes()?).ok()
    }

    /// `cluster.nodes` accepts neither port 0 nor a wildcard address.
    fn address(&mut self) -> Option<Address> {
        let address: Address = self.text()?.parse().ok()?;
        let is_wildcard =
            matches!(address, Address::Ip(address) if address.ip().to_canonical().is_unspecified());
        (address.port() != 0 && !is_wildcard).then_some(address)
    }

    fn member(&mut self) -> Option<Member> {
        let (id, [role], joined) = (self.id()?, self.array()?, u64::from_le_bytes(self.array()?));
        let role = *[Role::Voter, Role::Standby].get(usize::from(role))?;
        Some(Member::new(id, self.address()?, role, joined))
    }

    /// Returns a roster and the flags of its trailer. An incomplete trailer counts as one of zeros.
    fn roster(&mut self) -> Option<(CommittedRoster, u8)> {
        let (version, count) = (u64::from_le_bytes(self.array()?), u16::from_le_bytes(self.array()?));
        let members: Vec<Member> = (0..count).map(|_| self.member()).collect::<Option<_>>()?;
        let [history @ .., flags] = self.array::<9>().unwrap_or_default();
        let history = HistoryId::new(u64::from_le_bytes(history));
        let is_sorted = members.is_sorted_by(|one, next| one.id < next.id);
        is_sorted.then(|| (CommittedRoster::new(version, members).with_history(history), flags))
    }
}
