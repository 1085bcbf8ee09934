//! Symbolic handshake frames (protocol section 2), and the modified copies that an attacker can make of them.

use std::fmt;

/// Who generated a random value: a session, by its number, or the attacker.
pub type Origin = u8;

/// The origin of the attacker's own nonces and private keys.
pub const ATTACKER: Origin = u8::MAX;

/// The flag for exchanging X25519 shares.
pub const EPHEMERAL: u8 = 4;
/// The flag for sealed records.
pub const SEALED: u8 = 8;
/// The flag for an introduction.
pub const INTRODUCTION: u8 = 16;

/// The lane of probes and introductions.
pub const PROBE_LANE: u8 = u8::MAX;

/// The three handshake commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[expect(clippy::exhaustive_enums, missing_docs, reason = "named as in the protocol")]
pub enum Command {
    Hello,
    /// A reject if its status is not zero.
    Challenge,
    Finish,
}

/// A handshake frame without its MAC.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[expect(clippy::exhaustive_structs, missing_docs, reason = "the fields of section 2")]
pub struct Frame {
    pub command: Command,
    pub cluster: u8,
    pub release: u8,
    pub replica: u8,
    pub nonce: Option<Origin>,
    pub status: u8,
    pub version: u8,
    pub flags: u8,
    pub key: u8,
    pub share: Option<Origin>,
    pub incarnation: u8,
    pub lane: u8,
}

/// A field that a weakened MAC can omit, to show why it must be covered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::exhaustive_enums, missing_docs, reason = "the fields of section 2")]
pub enum Field {
    Command,
    Cluster,
    Release,
    Replica,
    Nonce,
    Status,
    Flags,
    Key,
    Share,
    Incarnation,
    Lane,
}

/// Shows only the nonzero fields.
impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers = [
            ("cluster", self.cluster),
            ("replica", self.replica),
            ("status", self.status),
            ("version", self.version),
            ("flags", self.flags),
            ("key", self.key),
            ("release", self.release),
            ("incarnation", self.incarnation),
            ("lane", self.lane),
        ];
        let mut shown = f.debug_struct(&format!("{:?}", self.command));
        for (name, origin) in [("nonce", self.nonce), ("share", self.share)] {
            if let Some(origin) = origin {
                shown.field(name, &origin);
            }
        }
        for (name, number) in numbers.iter().filter(|(_, number)| *number != 0) {
            shown.field(name, number);
        }
        shown.finish()
    }
}

impl Frame {
    /// Returns the frame as version 1 would send it, with all other fields zero (H-10).
    pub fn in_version_1(self) -> Self {
        Self { version: 1, release: 0, flags: 0, key: 0, share: None, incarnation: 0, lane: 0, ..self }
    }

    /// Returns the frame with `field` set to a constant.
    pub fn without(mut self, field: Field) -> Self {
        match field {
            Field::Command => self.command = Command::Hello,
            Field::Cluster => self.cluster = 0,
            Field::Release => self.release = 0,
            Field::Replica => self.replica = 0,
            Field::Nonce => self.nonce = None,
            Field::Status => self.status = 0,
            Field::Flags => self.flags = 0,
            Field::Key => self.key = 0,
            Field::Share => self.share = None,
            Field::Incarnation => self.incarnation = 0,
            Field::Lane => self.lane = 0,
        }
        self
    }

    /// Returns the changes of one field that may turn a link into an introduction, or weaken an introduction.
    pub fn variations_of_kind(self) -> [Self; 3] {
        let inverting = |flag| Self { flags: self.flags ^ flag, ..self };
        [inverting(INTRODUCTION), inverting(SEALED), Self { lane: PROBE_LANE, ..self }]
    }

    /// Returns this frame and every frame that differs from it in one field. Nonces and shares are taken from
    /// `origins`.
    pub fn variations(self, origins: &[Origin], keys: &[u8]) -> Vec<Self> {
        let mut all = vec![self];
        if self.version == 2 {
            all.push(self.in_version_1());
        }
        all.extend((0..3).map(|replica| Self { replica, ..self }));
        all.extend((0..2).map(|cluster| Self { cluster, ..self }));
        all.extend(origins.iter().map(|origin| Self { nonce: Some(*origin), ..self }));
        if self.version == 2 {
            let flags = [0, EPHEMERAL, SEALED, EPHEMERAL | SEALED];
            // A frame is malformed unless the share and its flag appear together.
            let share = |flags| if flags & EPHEMERAL == 0 { None } else { self.share.or(Some(ATTACKER)) };
            all.extend(flags.map(|flags| Self { flags, share: share(flags), ..self }));
            all.extend(keys.iter().map(|key| Self { key: *key, ..self }));
            all.extend(origins.iter().map(|origin| Self { share: Some(*origin), ..self }));
            all.extend((0..2).map(|release| Self { release, ..self }));
            all.extend((0..2).map(|incarnation| Self { incarnation, ..self }));
            all.extend((0..2).map(|lane| Self { lane, ..self }));
        }
        all.sort_unstable();
        all.dedup();
        all
    }
}
