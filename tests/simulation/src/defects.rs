//! Deliberate defects that test the checks themselves. They are injected around the production code, never
//! into it, and each must be reported under the rule that it breaks.

use super::rules::Rule;

/// A bug that the simulation can imitate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Defect {
    /// The attacker gets the current key.
    KeyLeaks,
    /// A frame is delivered to the embedder twice.
    FrameComesTwice,
    /// A replica that is shutting down accepts frames and does not send them.
    FrameBehindGoodbye,
    /// A shard releases a link without emitting `Released`.
    ReleaseUntold,
    /// A closing link is still listed beside its successor.
    LeavingIsShown,
    /// The driver reports arrivals that did not happen, so no peer appears silent.
    ArrivalsMadeUp,
    /// A replica dials a peer at the wrong address.
    WrongAddress,
    /// The configuration that drops the old key is never loaded.
    OldKeyStays,
    /// Links are renewed as soon as they come up.
    RenewedWithoutEnd,
    /// A replica allows four times the configured number of pending connections.
    PendingUnbounded,
    /// A send queue holds a hundred times the configured number of frames.
    QueuesUnbounded,
    /// A socket is leaked.
    SocketForgotten,
    /// Blocks are never returned to the driver.
    BlocksKept,
    /// A tampered record is accepted.
    ChangeUnnoticed,
    /// Bytes that the socket has accepted are sent again.
    BytesSentAgain,
    /// A reset is reported as an orderly close.
    ResetIsEnd,
    /// An invalid configuration is accepted.
    MistakeTaken,
    /// An unreachable peer is not reported.
    PeerUntold,
    /// A peer that should dial and does not is not reported.
    AbsenceUntold,
    /// Everything is logged twenty times.
    LinesRepeated,
    /// Links are reset during a hand-off.
    HandedOverIsReset,
    /// A duplicate process is not reported.
    RivalUntold,
    /// A duplicate process runs without the ledger's knowledge, so reports of it look false.
    RivalUnknown,
    /// `Drained` is not emitted.
    RoomUntold,
    /// A link that goes down reports no undelivered frames.
    LossUntold,
    /// Frames left unsent after a graceful close are not reported.
    RestUntold,
    /// The counters omit links that have ended.
    EndedUncounted,
}

impl Defect {
    /// Every defect. Each rule has at least one.
    pub const ALL: [Self; 27] = [
        Self::KeyLeaks,
        Self::FrameComesTwice,
        Self::FrameBehindGoodbye,
        Self::ReleaseUntold,
        Self::LeavingIsShown,
        Self::ArrivalsMadeUp,
        Self::WrongAddress,
        Self::OldKeyStays,
        Self::RenewedWithoutEnd,
        Self::PendingUnbounded,
        Self::QueuesUnbounded,
        Self::SocketForgotten,
        Self::BlocksKept,
        Self::ChangeUnnoticed,
        Self::BytesSentAgain,
        Self::ResetIsEnd,
        Self::MistakeTaken,
        Self::PeerUntold,
        Self::AbsenceUntold,
        Self::LinesRepeated,
        Self::HandedOverIsReset,
        Self::RivalUntold,
        Self::RivalUnknown,
        Self::RoomUntold,
        Self::LossUntold,
        Self::RestUntold,
        Self::EndedUncounted,
    ];

    /// Returns the rule that this defect breaks.
    pub fn breaks(self) -> Rule {
        match self {
            Self::KeyLeaks | Self::RivalUnknown => Rule::Identity,
            Self::FrameComesTwice => Rule::Frames,
            Self::FrameBehindGoodbye => Rule::Goodbyes,
            Self::ReleaseUntold => Rule::Events,
            Self::LeavingIsShown => Rule::Places,
            Self::ArrivalsMadeUp => Rule::Silence,
            Self::WrongAddress | Self::HandedOverIsReset => Rule::Connected,
            Self::OldKeyStays | Self::RenewedWithoutEnd => Rule::Keys,
            Self::PendingUnbounded | Self::QueuesUnbounded | Self::LinesRepeated => Rule::Limits,
            Self::SocketForgotten => Rule::Ends,
            Self::BlocksKept => Rule::Seam,
            Self::ChangeUnnoticed => Rule::Changes,
            Self::BytesSentAgain => Rule::Numbers,
            Self::ResetIsEnd => Rule::Reasons,
            Self::MistakeTaken => Rule::Reloads,
            Self::PeerUntold | Self::AbsenceUntold => Rule::Told,
            Self::RivalUntold => Rule::Rivals,
            Self::RoomUntold => Rule::Room,
            Self::LossUntold | Self::RestUntold => Rule::Losses,
            Self::EndedUncounted => Rule::Counters,
        }
    }
}
