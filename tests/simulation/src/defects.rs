//! Faults that are put in on purpose, around the code under test and never in it: the rule that each of them breaks has
//! to be the one that the simulation names.

use super::rules::Rule;

/// One fault that somebody could have built in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Defect {
    /// An attacker gets the key that is in use: what keeps him out is gone.
    KeyLeaks,
    /// The embedder is lent a frame a second time.
    FrameComesTwice,
    /// A replica that leaves takes frames, and does not send them.
    FrameBehindGoodbye,
    /// A shard gives a link away and does not say so.
    ReleaseUntold,
    /// A link that leaves is still shown beside the one that has its place.
    LeavingIsShown,
    /// Something seems to have come where nothing has: nobody is silent.
    ArrivalsMadeUp,
    /// A replica looks for another one where that never is.
    WrongAddress,
    /// Nobody puts the configuration in force that drops an old key.
    OldKeyStays,
    /// A link is made anew as soon as it is there.
    RenewedWithoutEnd,
    /// A replica takes four times as many connections that have not proved themselves as it is told to.
    PendingUnbounded,
    /// A hundred times as many frames may wait on a link as it is told.
    QueuesUnbounded,
    /// A socket is forgotten, and never closed.
    SocketForgotten,
    /// A shard never gives its driver's blocks back.
    BlocksKept,
    /// A record that was changed on the way is taken for a good one.
    ChangeUnnoticed,
    /// Bytes that the socket has taken are given to it again.
    BytesSentAgain,
    /// A reset is told as a connection that has ended.
    ResetIsEnd,
    /// A configuration with a mistake is taken.
    MistakeTaken,
    /// Nobody says why a peer can't be reached.
    PeerUntold,
    /// Nobody says that a peer which is to dial does not come.
    AbsenceUntold,
    /// Everything is logged twenty times.
    LinesRepeated,
    /// Links that were handed over are reset.
    HandedOverIsReset,
    /// Nobody says that a replica is two processes.
    RivalUntold,
    /// Two processes are one replica for all, and nobody knows of the second one.
    RivalUnknown,
    /// Nobody says that a queue has room again.
    RoomUntold,
    /// A link that is lost is said to have got all its frames out.
    LossUntold,
    /// Nobody says that a link which was left did not get all its frames out.
    RestUntold,
    /// What links have done is counted only while they are up.
    EndedUncounted,
}

impl Defect {
    /// All of them: one for each rule at least.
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

    /// The rule that it breaks.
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
