//! Why a handshake made no link.

use std::fmt;
use std::io;
use std::net::SocketAddr;

use replink_frame::{Flags, ReplicaId, Status};
use replink_handshake::{DialError, PeerReject, Rejection, settings_of};
use thiserror::Error;

/// The frame that a handshake was about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(clippy::exhaustive_enums, reason = "has to be dealt with whole")]
pub enum Step {
    /// `ReplicaHello`.
    Hello,
    /// `ReplicaChallenge`.
    Challenge,
    /// `ReplicaFinish`.
    Finish,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Hello => "hello",
            Self::Challenge => "challenge",
            Self::Finish => "finish",
        })
    }
}

/// The stream failed within a handshake.
#[derive(Error, Debug)]
#[non_exhaustive]
pub enum StreamError {
    /// The deadline passed. The peer is slow, silent, or the network is.
    #[error("timed out after {received} of 256 bytes of the peer's {step}; is it a replica at all?")]
    TimedOut {
        /// The frame under way.
        step: Step,
        /// Its bytes that came.
        received: usize,
    },
    /// The peer closed the connection.
    #[error("peer closed the connection after {received} of 256 bytes of its {step}; its log says why")]
    Closed {
        /// The frame under way.
        step: Step,
        /// Its bytes that came.
        received: usize,
    },
    /// The peer did not take our frame before the deadline.
    #[error("timed out sending our {step}; the peer does not read")]
    NotTaken {
        /// The frame under way.
        step: Step,
    },
    /// The socket failed, for instance with a reset.
    #[error("connection failed at the {step}: {source}")]
    Io {
        /// The frame under way.
        step: Step,
        /// What the socket says.
        source: io::Error,
    },
}

/// Why dialing did not make a link. The connection, if there was one, is closed.
#[derive(Error, Debug)]
#[non_exhaustive]
pub enum DialFailure {
    /// Nobody answers there.
    #[error("can't connect to {address}: {source}")]
    Connect {
        /// The last address tried.
        address: SocketAddr,
        /// What the system says.
        source: io::Error,
    },
    /// The peer has no address.
    #[error("replica has no address to connect to")]
    NoAddress,
    /// The handshake failed.
    #[error(transparent)]
    Handshake(#[from] DialError),
    /// The connection ended or stalled.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The operating system failed us.
    #[error(transparent)]
    Entropy(#[from] EntropyError),
}

/// Why a connection did not become a link, on the accepting side. The connection is closed.
#[derive(Error, Debug)]
#[non_exhaustive]
pub enum AcceptFailure {
    /// We turned the peer away, and told it.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The peer turned us away when it had read our challenge ([D-12](crate::protocol#d-12)).
    #[error("{0}")]
    RejectedByPeer(PeerReject),
    /// The peer left without a word when it had read our challenge, which declines something it offered. Most
    /// likely it requires that, and is of a release that does not say so ([D-12](crate::protocol#d-12)).
    #[error("{0}")]
    Left(Declined),
    /// The connection ended or stalled.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The operating system failed us.
    #[error(transparent)]
    Entropy(#[from] EntropyError),
}

/// What we declined of a peer that left then. Nothing of it is proved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Declined {
    /// Whom the peer claims to be.
    pub claimed: ReplicaId,
    /// What it offered, and we did not select.
    pub flags: Flags,
}

impl fmt::Display for Declined {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { claimed, flags } = self;
        write!(
            f,
            "most likely policy_mismatch: a peer that claims to be replica {claimed} offered {flags}, which is not \
             supported here, and left without a word after our challenge; compare {} on both ends",
            settings_of(*flags)
        )
    }
}

/// The operating system gave no randomness; without it there is no handshake ([H-2](crate::protocol#h-2)).
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[error("the operating system gives no randomness ({})", self.cause())]
pub struct EntropyError {
    code: Option<i32>,
}

impl EntropyError {
    /// `code` is the system's number for the error, where it has one.
    pub fn new(code: Option<i32>) -> Self {
        Self { code }
    }

    fn cause(self) -> io::Error {
        self.code.map_or_else(|| io::ErrorKind::Other.into(), io::Error::from_raw_os_error)
    }
}

/// Why a peer can't be reached: one word of a closed list, for events and the label `reason` of metrics. What
/// exactly it was, the [`DialFailure`] says.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum UnreachableReason {
    /// Nobody listens there.
    Refused,
    /// Nobody answers: the network or a firewall swallows the connection, or the machine is gone.
    TimedOut,
    /// The network has no way there, or a firewall says no.
    NoRoute,
    /// The connection was reset.
    Reset,
    /// The other end closed the connection without an answer.
    Ended,
    /// The connection is there, and nobody answers on it.
    Silent,
    /// What answers is no replica.
    NotAReplica,
    /// The peer's name stands for no address just now.
    Name,
    /// The system gives this process no more of something: open files, most likely.
    Descriptors,
    /// The handshake was refused, by one end or the other; the status says why.
    Rejected,
}

impl UnreachableReason {
    /// All of them.
    pub const ALL: [Self; 10] = [
        Self::Refused,
        Self::TimedOut,
        Self::NoRoute,
        Self::Reset,
        Self::Ended,
        Self::Silent,
        Self::NotAReplica,
        Self::Name,
        Self::Descriptors,
        Self::Rejected,
    ];

    /// The word for it in events and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::TimedOut => "timed_out",
            Self::NoRoute => "no_route",
            Self::Reset => "reset",
            Self::Ended => "ended",
            Self::Silent => "silent",
            Self::NotAReplica => "not_a_replica",
            Self::Name => "name",
            Self::Descriptors => "descriptors",
            Self::Rejected => "rejected",
        }
    }

    /// What to look at.
    pub const fn advice(self) -> &'static str {
        match self {
            Self::Refused => "is the peer started, and is its address in cluster.nodes right?",
            Self::TimedOut => "is the peer's machine up, and does a firewall drop the connection?",
            Self::NoRoute => "check the route to the peer's address, and firewalls on the way",
            Self::Reset => "a firewall, or whatever listens there, throws the connection out",
            Self::Ended => {
                "whatever listens there closes without an answer: a proxy without a backend, or a replica \
                            that has too many connections or does not allow this address; its log says which"
            }
            Self::Silent => "the peer's process hangs, or something else listens there",
            Self::NotAReplica => "something else listens there; check the address in cluster.nodes",
            Self::Name => "the peer's name can't be looked up; check cluster.nodes and the name server",
            Self::Descriptors => "raise this process's limit of open files",
            Self::Rejected => "see the status",
        }
    }

    fn of(error: &io::Error) -> Self {
        use io::ErrorKind as Kind;
        const FILES: [i32; 2] = [23, 24]; // ENFILE, EMFILE: no kind has them
        match error.kind() {
            Kind::ConnectionRefused => Self::Refused,
            Kind::TimedOut | Kind::WouldBlock => Self::TimedOut,
            Kind::ConnectionReset | Kind::ConnectionAborted | Kind::BrokenPipe => Self::Reset,
            Kind::UnexpectedEof | Kind::WriteZero => Self::Ended,
            Kind::OutOfMemory => Self::Descriptors,
            _ if error.raw_os_error().is_some_and(|code| FILES.contains(&code)) => Self::Descriptors,
            _ => Self::NoRoute,
        }
    }
}

impl DialFailure {
    /// Why the peer can't be reached, in one word.
    pub fn reason(&self) -> UnreachableReason {
        match self {
            Self::Connect { source, .. } | Self::Stream(StreamError::Io { source, .. }) => {
                UnreachableReason::of(source)
            }
            Self::NoAddress => UnreachableReason::Name,
            Self::Entropy(_) => UnreachableReason::Descriptors,
            // Not even a frame of the handshake, or of no version of it; or a piece of one, which a replica writes at
            // once.
            Self::Handshake(DialError::Frame(_))
            | Self::Stream(
                StreamError::Closed { received: 1.., .. } | StreamError::TimedOut { received: 1.., .. },
            ) => UnreachableReason::NotAReplica,
            Self::Stream(StreamError::TimedOut { .. } | StreamError::NotTaken { .. }) => {
                UnreachableReason::Silent
            }
            Self::Stream(StreamError::Closed { .. }) => UnreachableReason::Ended,
            Self::Handshake(_) => UnreachableReason::Rejected,
        }
    }

    /// The status of a handshake that was refused, by one end or the other.
    pub fn status(&self) -> Option<Status> {
        match self {
            Self::Handshake(error) => error.status(),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use replink_frame::{Command, HandshakeFrameError};

    use super::*;

    #[test]
    fn each_failure_has_its_word() {
        let address = SocketAddr::from(([192, 0, 2, 1], 7400));
        let connect = |source| DialFailure::Connect { address, source };
        let frame = HandshakeFrameError::UnexpectedCommand {
            expected: Command::REPLICA_CHALLENGE,
            found: Command::PREPARE,
        };
        for (failure, word) in [
            (connect(io::ErrorKind::ConnectionRefused.into()), "refused"),
            (connect(io::ErrorKind::TimedOut.into()), "timed_out"),
            (connect(io::ErrorKind::HostUnreachable.into()), "no_route"),
            (connect(io::ErrorKind::PermissionDenied.into()), "no_route"),
            (connect(io::ErrorKind::ConnectionReset.into()), "reset"),
            (connect(io::ErrorKind::UnexpectedEof.into()), "ended"),
            (connect(io::ErrorKind::WriteZero.into()), "ended"),
            (connect(io::ErrorKind::OutOfMemory.into()), "descriptors"),
            (connect(io::Error::from_raw_os_error(24)), "descriptors"),
            (DialFailure::NoAddress, "name"),
            (StreamError::TimedOut { step: Step::Challenge, received: 0 }.into(), "silent"),
            (StreamError::Closed { step: Step::Challenge, received: 0 }.into(), "ended"),
            (StreamError::Closed { step: Step::Challenge, received: 57 }.into(), "not_a_replica"),
            (StreamError::TimedOut { step: Step::Challenge, received: 21 }.into(), "not_a_replica"),
            (DialError::Frame(frame).into(), "not_a_replica"),
            (DialError::Mac.into(), "rejected"),
        ] {
            assert_eq!(failure.reason().name(), word, "{failure}");
        }
        let reject = PeerReject::new(ReplicaId(1), Status::BUSY, 0, true);
        assert_eq!(DialFailure::from(DialError::Rejected(reject)).status(), Some(Status::BUSY));
        assert_eq!(DialFailure::NoAddress.status(), None);
        let names: BTreeSet<_> = UnreachableReason::ALL.iter().map(|reason| reason.name()).collect();
        assert_eq!(names.len(), UnreachableReason::ALL.len());
    }
}
