//! The request and the reply of an introduction, and their encoding (I-4).

use std::fmt;

use bytes::{Buf, BufMut, Bytes, TryGetError};
use replink_frame::ReplicaId;
use thiserror::Error;

use super::{CommittedRoster, HistoryId, Member};
use crate::config::Address;
use crate::proto::mesh::Role;

/// The largest frame of an introduction. A roster of 256 members with the longest host names fits.
pub(super) const FRAME_SIZE_MAX: u32 = 80 * 1024;

/// The most bytes that a joiner can pass to the member's embedder.
pub(super) const JOIN_DATA_MAX: usize = 1024;

/// The most bytes in the reason of a refusal.
const REASON_MAX: usize = 256;

const ROSTER: u8 = 1;
const JOIN: u8 = 2;
const JOINED: u8 = 3;
const REDIRECT: u8 = 4;
const REFUSED: u8 = 5;
const RETRY: u8 = 6;

/// The flag in a roster's trailer with which a reply confirms the dialer's roster.
const CONFIRMS: u8 = 1;

/// The size of a roster's trailer: its history and the flags.
const TRAILER_SIZE: usize = 9;

/// What the dialer of an introduction sends.
#[derive(Clone, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "the protocol lists them")]
pub enum Request {
    /// An announcement of the dialer's committed roster.
    Roster(CommittedRoster),
    /// A request for an id.
    Join {
        /// The address at which the joiner will listen.
        address: Address,
        /// Bytes for the acceptor's embedder.
        data: Bytes,
    },
}

/// Omits the data of a join, which may be a secret ticket.
impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Roster(roster) => f.debug_tuple("Roster").field(roster).finish(),
            Self::Join { address, .. } => {
                f.debug_struct("Join").field("address", address).finish_non_exhaustive()
            }
        }
    }
}

/// What the acceptor of an introduction answers.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_enums, reason = "the protocol lists them")]
pub enum Reply {
    /// The acceptor's committed roster, in reply to an announcement.
    Roster(CommittedRoster),
    /// The same, from an acceptor that has the dialer's version and no change pending
    /// ([I-10](crate::protocol#i-10)).
    Confirmed(CommittedRoster),
    /// The joiner has this id in this roster.
    Joined(ReplicaId, CommittedRoster),
    /// The joiner should ask this member.
    Redirect(ReplicaId, Address),
    /// The joiner is refused, for this reason.
    Refused(String),
    /// There is no decision yet. The joiner should ask again.
    Retry,
}

/// A request or a reply that breaks the rules.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[error("the peer sent a malformed introduction: {0}")]
pub struct Malformed(pub(super) &'static str);

impl From<TryGetError> for Malformed {
    fn from(_: TryGetError) -> Self {
        Self("it ends too early")
    }
}

impl Request {
    /// Returns the body of the frame.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            Self::Roster(roster) => {
                out.put_u8(ROSTER);
                put_roster(&mut out, roster, 0);
            }
            Self::Join { address, data } => {
                out.put_u8(JOIN);
                put_address(&mut out, address);
                put_bytes(&mut out, data);
            }
        }
        out.into()
    }

    /// Parses the body of a frame. Bytes after the last field are ignored.
    ///
    /// # Errors
    ///
    /// Returns the first rule that the body breaks.
    pub fn decode(mut body: &[u8]) -> Result<Self, Malformed> {
        let body = &mut body;
        match body.try_get_u8()? {
            ROSTER => Ok(Self::Roster(get_roster(body)?.0)),
            JOIN => Ok(Self::Join {
                address: get_address(body)?,
                data: Bytes::copy_from_slice(get_bytes(body, JOIN_DATA_MAX)?),
            }),
            _ => Err(Malformed("the kind of request is unknown")),
        }
    }
}

impl Reply {
    /// Creates a refusal, with as much of `reason` as fits.
    pub fn refused(reason: &str) -> Self {
        Self::Refused(reason[..reason.floor_char_boundary(REASON_MAX)].to_owned())
    }

    /// Returns the body of the frame.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            Self::Roster(roster) => {
                out.put_u8(ROSTER);
                put_roster(&mut out, roster, 0);
            }
            Self::Confirmed(roster) => {
                out.put_u8(ROSTER);
                put_roster(&mut out, roster, CONFIRMS);
            }
            Self::Joined(id, roster) => {
                out.put_slice(&[JOINED, id.0]);
                put_roster(&mut out, roster, 0);
            }
            Self::Redirect(id, address) => {
                out.put_slice(&[REDIRECT, id.0]);
                put_address(&mut out, address);
            }
            Self::Refused(reason) => {
                out.put_u8(REFUSED);
                put_bytes(&mut out, reason.as_bytes());
            }
            Self::Retry => out.put_u8(RETRY),
        }
        out.into()
    }

    /// Parses the body of a frame. Bytes after the last field are ignored.
    ///
    /// # Errors
    ///
    /// Returns the first rule that the body breaks.
    pub fn decode(mut body: &[u8]) -> Result<Self, Malformed> {
        let body = &mut body;
        match body.try_get_u8()? {
            ROSTER => {
                let (roster, flags) = get_roster(body)?;
                Ok(if flags & CONFIRMS == 0 { Self::Roster(roster) } else { Self::Confirmed(roster) })
            }
            JOINED => Ok(Self::Joined(ReplicaId(body.try_get_u8()?), get_roster(body)?.0)),
            REDIRECT => Ok(Self::Redirect(ReplicaId(body.try_get_u8()?), get_address(body)?)),
            REFUSED => Ok(Self::Refused(get_text(body, REASON_MAX)?.to_owned())),
            RETRY => Ok(Self::Retry),
            _ => Err(Malformed("the kind of reply is unknown")),
        }
    }
}

fn put_roster(out: &mut Vec<u8>, roster: &CommittedRoster, flags: u8) {
    out.put_u64_le(roster.version());
    put_len(out, roster.members().len());
    for member in roster.members() {
        out.put_slice(&[member.id.0, u8::from(member.role == Role::Standby)]);
        out.put_u64_le(member.joined);
        put_address(out, &member.address);
    }
    if roster.history().is_some() || flags != 0 {
        out.put_u64_le(roster.history().map_or(0, HistoryId::get));
        out.put_u8(flags);
    }
}

/// Returns a roster and the flags of its trailer.
fn get_roster(body: &mut &[u8]) -> Result<(CommittedRoster, u8), Malformed> {
    let version = body.try_get_u64_le()?;
    let mut members: Vec<Member> = Vec::new();
    // Ascending ids limit the roster to 256 members, whatever the count says.
    for _ in 0..body.try_get_u16_le()? {
        let id = ReplicaId(body.try_get_u8()?);
        if members.last().is_some_and(|last| last.id >= id) {
            return Err(Malformed("the ids of the roster do not ascend"));
        }
        let role = match body.try_get_u8()? {
            0 => Role::Voter,
            1 => Role::Standby,
            _ => return Err(Malformed("a role is unknown")),
        };
        let joined = body.try_get_u64_le()?;
        members.push(Member::new(id, get_address(body)?, role, joined));
    }
    let roster = CommittedRoster::new(version, members);
    if body.len() < TRAILER_SIZE {
        return Ok((roster, 0));
    }
    let history = HistoryId::new(body.try_get_u64_le()?);
    Ok((roster.with_history(history), body.try_get_u8()?))
}

fn put_address(out: &mut Vec<u8>, address: &Address) {
    put_bytes(out, address.to_string().as_bytes());
}

fn get_address(body: &mut &[u8]) -> Result<Address, Malformed> {
    let address = get_text(body, usize::MAX)?.parse().ok();
    address.filter(Address::is_dialable).ok_or(Malformed("an address cannot be dialed"))
}

fn get_text<'a>(body: &mut &'a [u8], len_max: usize) -> Result<&'a str, Malformed> {
    str::from_utf8(get_bytes(body, len_max)?).map_err(|_| Malformed("a text is not UTF-8"))
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_len(out, bytes.len());
    out.put_slice(bytes);
}

fn get_bytes<'a>(body: &mut &'a [u8], len_max: usize) -> Result<&'a [u8], Malformed> {
    let len = usize::from(body.try_get_u16_le()?);
    if len > len_max {
        return Err(Malformed("a field is too long"));
    }
    body.split_off(..len).ok_or(Malformed("it ends too early"))
}

/// Writes a length. Every caller's limit is far below what the field holds.
fn put_len(out: &mut Vec<u8>, len: usize) {
    out.put_u16_le(u16::try_from(len).unwrap_or(u16::MAX));
}

#[cfg(test)]
mod tests {
    use replink_frame::HEADER_SIZE;

    use super::*;

    fn member(id: u8, address: &str) -> Member {
        Member::new(ReplicaId(id), address.parse::<Address>().unwrap(), Role::Standby, 7)
    }

    #[test]
    fn an_announcement_has_the_documented_layout() {
        let request = Request::Roster(CommittedRoster::new(9, [member(3, "a:1")]));
        let expected = b"\x01\x09\0\0\0\0\0\0\0\x01\0\x03\x01\x07\0\0\0\0\0\0\0\x03\0a:1";
        assert_eq!(request.encode(), expected[..]);
        assert_eq!(Request::decode(expected), Ok(request));
    }

    #[test]
    fn the_history_and_a_confirmation_follow_the_members() {
        let roster = CommittedRoster::new(9, [member(3, "a:1")]);
        let plain = Reply::Roster(roster.clone()).encode();
        let reply = Reply::Confirmed(roster.clone().with_history(HistoryId::new(0x0102)));
        let body = reply.encode();
        assert_eq!(body, [&plain[..], b"\x02\x01\0\0\0\0\0\0\x01"].concat());
        assert_eq!(Reply::decode(&body), Ok(reply));
        assert_eq!(Reply::decode(&body[..body.len() - 1]), Ok(Reply::Roster(roster)));
    }

    #[test]
    fn every_truncated_reply_is_refused() {
        let roster = CommittedRoster::new(9, [member(3, "[fe80::1%2]:1"), member(1, "10.0.0.1:2")]);
        for reply in [
            Reply::Roster(roster.clone()),
            Reply::Joined(ReplicaId(3), roster),
            Reply::Redirect(ReplicaId(1), member(1, "b:2").address),
            Reply::refused("no"),
            Reply::Retry,
        ] {
            let body = reply.encode();
            assert!((0..body.len()).all(|len| Reply::decode(&body[..len]).is_err()), "{reply:?}");
            assert_eq!(Reply::decode(&body), Ok(reply));
        }
    }

    #[test]
    fn a_roster_with_a_repeated_id_or_a_wildcard_address_is_refused() {
        for members in [vec![member(1, "a:1"), member(1, "b:1")], vec![member(1, "0.0.0.0:1")]] {
            assert!(Request::decode(&Request::Roster(CommittedRoster::new(9, members)).encode()).is_err());
        }
    }

    #[test]
    fn the_largest_roster_fits_a_frame() {
        let label = "a".repeat(63);
        let address = format!("{label}.{label}.{label}.{}:65535", &label[..61]);
        let roster = CommittedRoster::new(9, (0..=u8::MAX).map(|id| member(id, &address)))
            .with_history(HistoryId::new(1));
        assert!(HEADER_SIZE + Reply::Joined(ReplicaId(0), roster).encode().len() <= FRAME_SIZE_MAX as usize);
    }

    #[test]
    fn a_long_reason_is_cut_between_characters() {
        let reply = Reply::refused(&"€".repeat(100));
        assert_eq!(Reply::decode(&reply.encode()), Ok(Reply::Refused("€".repeat(85))));
    }
}
