//! The description of one window, and its result. Both pass between the processes as JSON.

use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::catch_up::Direction;
use crate::crowd::Crowd;
use crate::scaling::{Layout, Load};

/// One window.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) workload: Workload,
    pub(crate) contender: Contender,
    /// The library that encrypts, if the contender uses TLS or QUIC.
    pub(crate) provider: Provider,
    /// The uncounted time after the first message has arrived.
    pub(crate) warm_up: Duration,
    pub(crate) length: Duration,
    /// The length of each [turn](crate::turns), or `None` if the window runs without a pause.
    pub(crate) turn: Option<Duration>,
    pub(crate) tuning: Tuning,
    /// The tasks that await `queue_async` in a [`Workload::SharedLane`]. With none, the shard's own task
    /// calls `queue`.
    #[serde(default)]
    pub(crate) tasks: u8,
    /// The nodes of a [`Workload::TwoShards`].
    #[serde(default)]
    pub(crate) layout: Layout,
    /// Whether the leader of a [`Workload::CatchUp`] has polls without a limit in bytes.
    #[serde(default)]
    pub(crate) has_long_polls: bool,
}

impl Job {
    pub(crate) fn base(&self) -> Base {
        // The bases with messages make no bare round trips, and have only the basic shape.
        let needs_frames =
            matches!(self.workload, Workload::RoundTrip { .. }) || self.workload.shape() != Shape::BASIC;
        if self.contender.has_frames_on_tokio() {
            Base::FramesOnTokio
        } else if self.contender.is_on_compio() || self.contender == Contender::ShardThread || needs_frames {
            Base::FramesOnCompio
        } else if self.contender.is_multi_thread() {
            Base::MessagesOnThreads
        } else {
            Base::Messages
        }
    }

    /// Returns whether both jobs have the same workload and, unless it is idle, the same base for their
    /// ratios.
    pub(crate) fn is_compared_with(&self, other: &Self) -> bool {
        let has_same_base = match self.workload {
            Workload::Idle => true,
            Workload::TwoShards(_) => self.contender == other.contender,
            _ => self.base() == other.base(),
        };
        self.workload == other.workload && has_same_base
    }
}

/// What rustls carries, and on which runtime, as the base of a job's ratios.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Base {
    FramesOnCompio,
    FramesOnTokio,
    /// Length-delimited messages on tokio's current-thread runtime.
    Messages,
    /// The same on its multi-thread runtime.
    MessagesOnThreads,
}

/// A library that encrypts for rustls. Which one is faster depends on the CPU and the workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ValueEnum)]
pub(crate) enum Provider {
    AwsLc,
    Ring,
}

impl Provider {
    /// The providers of this build.
    pub(crate) const BUILT: &[Self] =
        if cfg!(feature = "aws-lc") { &[Self::AwsLc, Self::Ring] } else { &[Self::Ring] };

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::AwsLc => "aws-lc",
            Self::Ring => "ring",
        }
    }
}

/// The traffic of a window. Sizes count payload bytes. Each message also carries 8 bytes for its sequence
/// number, or a frame's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Workload {
    /// One end sends messages to the other as fast as possible.
    Stream { size: usize },
    /// The same from [several tasks](Job::tasks) on one lane of a node. They begin before the link is up, so
    /// they all have to wait at first.
    SharedLane { size: usize },
    /// Two threads each keep one link busy, on shards of one node or of [separate nodes](Job::layout).
    TwoShards(Load),
    /// A leader replicates entries to its followers, with at most `in_flight` of them uncommitted.
    Quorum {
        size: usize,
        in_flight: usize,
        #[serde(default)]
        shape: Shape,
    },
    /// A leader commits an entry every millisecond, [beside a stream](crate::catch_up) on a third link.
    CatchUp(Direction),
    /// One end keeps `in_flight` requests of [`REQUEST_SIZE`] unanswered, and the other end echoes them.
    Request { in_flight: usize },
    /// Many tasks send messages or requests at once.
    Crowd(Crowd),
    /// Like [`Request`](Self::Request) with bare frames, which have neither a calling task nor a time limit.
    RoundTrip { in_flight: usize },
    /// Both ends open and authenticate one connection after another.
    Handshake,
    /// One end makes a small request every millisecond, while its bulk transfers saturate a shaped link.
    Bulk { lanes: u16 },
    /// An endless reply in parts of `size` crosses the delay line. tokio-rustls sends a stream of such
    /// messages.
    DistantReply { size: usize },
    /// [`Bulk`](Self::Bulk) across the delay line. replink has one lane, and tokio-rustls has two
    /// connections.
    DistantBulk,
    /// Two replicas keep [`IDLE_LINKS`] links up, and send only heartbeats.
    Idle,
}

impl Workload {
    /// Returns whether only the CPU limits the [figure of merit](Self::merit).
    pub(crate) fn is_cpu_bound(self) -> bool {
        use Workload::{CatchUp, Handshake, Quorum, Request, RoundTrip, SharedLane, Stream, TwoShards};
        matches!(
            self,
            Stream { .. }
                | TwoShards(_)
                | SharedLane { .. }
                | Quorum { .. }
                | CatchUp(_)
                | Request { .. }
                | Self::Crowd(_)
                | RoundTrip { .. }
                | Handshake
        )
    }

    /// Returns the figure by which contenders are compared. Light traffic has a fixed rate, so it counts the
    /// commits per second of CPU time. Beside a catch-up stream, the lowest p99 is best.
    pub(crate) fn merit(self) -> fn(&Outcome) -> f64 {
        match self {
            Self::CatchUp(_) => |outcome| outcome.p99.recip(),
            _ if self.shape().is_light => |outcome| outcome.rate / outcome.cores,
            _ => |outcome| outcome.rate,
        }
    }

    pub(crate) fn shape(self) -> Shape {
        if let Self::Quorum { shape, .. } = self { shape } else { Shape::BASIC }
    }

    pub(crate) fn is_distant(self) -> bool {
        matches!(self, Self::DistantReply { .. } | Self::DistantBulk)
    }

    /// Names a workload with its parameters, if its rate on loopback is compared with that of TLS.
    pub(crate) fn title(self) -> Option<String> {
        Some(match self {
            _ if self.shape().is_light => return None,
            Self::Stream { .. } => format!("Stream of {}", self.label()),
            Self::Quorum { .. } => format!("Commits of {}", self.label()),
            Self::Request { .. } => format!("Requests of {}", self.label()),
            Self::RoundTrip { .. } => format!("Round trips of {}", self.label()),
            Self::Handshake => "Handshakes, against mutual TLS".to_owned(),
            _ => return None,
        })
    }

    /// Describes the parameters.
    pub(crate) fn label(self) -> String {
        let bytes = |size: usize| match size {
            _ if size.is_multiple_of(1 << 20) => format!("{} MiB", size >> 20),
            _ if size.is_multiple_of(1 << 10) => format!("{} KiB", size >> 10),
            _ => format!("{size} B"),
        };
        match self {
            Self::Stream { size: 0 } | Self::SharedLane { size: 0 } => "headers".to_owned(),
            Self::Stream { size } | Self::SharedLane { size } => bytes(size),
            Self::Quorum { size, in_flight, shape } => {
                format!("{}, {in_flight} in flight{}", bytes(size), shape.suffix())
            }
            Self::Request { in_flight } | Self::RoundTrip { in_flight } => {
                format!("{}, {in_flight} in flight", bytes(REQUEST_SIZE))
            }
            Self::DistantReply { size } => format!("{} parts", bytes(size)),
            Self::Bulk { lanes: 1 } | Self::DistantBulk => "1 lane".to_owned(),
            Self::Bulk { lanes } => format!("{lanes} lanes"),
            Self::TwoShards(load) => load.label(),
            Self::Crowd(crowd) => crowd.label(),
            Self::CatchUp(direction @ Direction::Outgoing) => {
                format!("sends frames of {}", bytes(direction.body_size()))
            }
            Self::CatchUp(direction @ Direction::Incoming) => {
                format!("receives frames of {}", bytes(direction.body_size()))
            }
            Self::Handshake => "one at a time".to_owned(),
            Self::Idle => "idle".to_owned(),
        }
    }
}

/// The replicas, links and tasks that take part in a commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "the properties are independent")]
pub(crate) struct Shape {
    pub(crate) followers: u8,
    /// The links to each follower. Each lane commits entries of its own, as one of many consensus groups
    /// would.
    pub(crate) lanes: u16,
    /// Whether each replica passes the frames that it receives to a second task, which does all of its
    /// sending.
    pub(crate) has_second_task: bool,
    /// Whether a follower syncs each entry to a disk before it answers.
    pub(crate) syncs: bool,
    /// Whether the leader shares the core of its followers. The time that another core needs to wake up then
    /// hides no cost.
    pub(crate) is_on_one_core: bool,
    /// Whether the leader waits for all acknowledgements, and then for [`LIGHT_PAUSE`], before it proposes
    /// again.
    pub(crate) is_light: bool,
}

impl Shape {
    /// The shape that every contender supports.
    pub(crate) const BASIC: Self = Self {
        followers: 2,
        lanes: 1,
        has_second_task: false,
        syncs: false,
        is_on_one_core: false,
        is_light: false,
    };

    pub(crate) const ONE_CORE: Self = Self { is_on_one_core: true, ..Self::BASIC };

    pub(crate) const LIGHT: Self = Self { followers: 4, is_light: true, ..Self::ONE_CORE };

    /// Describes how the shape differs from the basic one.
    fn suffix(self) -> String {
        let differences = [
            (self.lanes != Self::BASIC.lanes, format!(" on each of {} lanes", self.lanes)),
            (self.followers != Self::BASIC.followers, format!(", {} followers", self.followers)),
            (self.has_second_task, ", second task".to_owned()),
            (self.syncs, ", synced".to_owned()),
            (self.is_light, format!(", every {} ms", LIGHT_PAUSE.as_millis())),
            (self.is_on_one_core, ", one core".to_owned()),
        ];
        differences.into_iter().filter_map(|(differs, text)| differs.then_some(text)).collect()
    }
}

impl Default for Shape {
    fn default() -> Self {
        Self::BASIC
    }
}

pub(crate) const REQUEST_SIZE: usize = 128;
pub(crate) const REQUEST_INTERVAL: Duration = Duration::from_millis(1);
pub(crate) const BULK_SIZE: usize = 8 << 20;
pub(crate) const IDLE_LINKS: u16 = 100;
pub(crate) const BUSY_LANES: u16 = 10;
pub(crate) const LIGHT_PAUSE: Duration = Duration::from_millis(30);

/// A transport under measurement.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ValueEnum)]
pub(crate) enum Contender {
    /// replink's async API
    Async,
    /// The async API on multi-thread runtimes
    AsyncThreads,
    /// replink's shard API
    Shard,
    /// The shard API on the `poll` driver, for round trips
    ShardPoll,
    /// The shard API, with a leader that proposes once per poll instead of after each acknowledgement
    ShardBatched,
    /// replink's message layer on a shard
    Messenger,
    /// `replink-compio`'s links
    Compio,
    /// A shard that a compio task waits for
    CompioShard,
    /// The same shard with its thread to itself. Its base is rustls on compio
    ShardThread,
    /// rustls on compio with AES-128-GCM and large buffers, behind futures-rustls
    CompioTls,
    /// The same rustls with direct writes. The faster of the two is the base of the ratios on compio
    CompioTlsDirect,
    /// Unencrypted TCP on compio, with direct writes
    CompioTcp,
    /// A shard that a tokio task polls
    TokioShard,
    /// `replink-tokio`'s `FramedLink`
    FramedLink,
    /// The tuned tokio-rustls, with the same frames as `framed-link`
    TokioTls,
    /// The same rustls with direct writes. The faster of the two is the base of `tokio-shard` and
    /// `framed-link`
    TokioTlsDirect,
    /// Unencrypted TCP on tokio, with the same frames and direct writes
    TokioTcp,
    /// tokio-rustls with its default cipher and buffers
    Rustls,
    /// tokio-rustls with AES-128-GCM and large buffers, the base of the ratios
    RustlsTuned,
    /// The tuned tokio-rustls on multi-thread runtimes, the base of `async-threads`
    RustlsThreads,
    /// tonic over TLS, with a unary call for each request
    Tonic,
    /// tonic over TLS, with one bidirectional stream
    TonicStream,
    /// quinn
    Quinn,
    /// Unencrypted TCP
    Tcp,
}

impl Contender {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Async => "replink, async API",
            Self::AsyncThreads => "replink, async API, multi-thread",
            Self::Shard => "replink, shard API",
            Self::ShardBatched => "replink, shard API, batched",
            Self::Messenger => "replink, message layer on a shard",
            Self::ShardPoll => "replink, shard API, `poll`",
            Self::Compio => "replink-compio",
            Self::CompioShard => "replink, a shard on compio",
            Self::ShardThread => "replink, a shard on its own thread",
            Self::CompioTls => "rustls on compio, tuned",
            Self::CompioTlsDirect => "rustls on compio, direct",
            Self::CompioTcp => "raw TCP on compio",
            Self::TokioShard => "replink, a shard on tokio",
            Self::TokioTcp => "raw TCP on tokio",
            Self::FramedLink => "replink, `FramedLink`",
            Self::TokioTls => "rustls on tokio, tuned",
            Self::TokioTlsDirect => "rustls on tokio, direct",
            Self::Rustls => "tokio-rustls",
            Self::RustlsTuned => "tokio-rustls, tuned",
            Self::RustlsThreads => "tokio-rustls, tuned, multi-thread",
            Self::Tonic => "tonic, unary",
            Self::TonicStream => "tonic, one stream",
            Self::Quinn => "quinn",
            Self::Tcp => "raw TCP",
        }
    }

    /// Returns whether the contender is rustls with no protocol above it.
    pub(crate) fn is_rustls(self) -> bool {
        self.is_rustls_with_frames() || matches!(self, Self::Rustls | Self::RustlsTuned | Self::RustlsThreads)
    }

    fn is_rustls_with_frames(self) -> bool {
        matches!(self, Self::CompioTls | Self::CompioTlsDirect | Self::TokioTls | Self::TokioTlsDirect)
    }

    fn is_shard_with_frames(self) -> bool {
        matches!(self, Self::ShardThread | Self::CompioShard | Self::TokioShard)
    }

    /// Returns whether the contender is raw TCP with replink's frames.
    pub(crate) fn has_raw_frames(self) -> bool {
        matches!(self, Self::CompioTcp | Self::TokioTcp)
    }

    pub(crate) fn is_multi_thread(self) -> bool {
        matches!(self, Self::AsyncThreads | Self::RustlsThreads)
    }

    pub(crate) fn is_on_compio(self) -> bool {
        matches!(
            self,
            Self::Compio | Self::CompioShard | Self::CompioTls | Self::CompioTlsDirect | Self::CompioTcp
        )
    }

    fn has_frames_on_tokio(self) -> bool {
        matches!(
            self,
            Self::TokioShard | Self::FramedLink | Self::TokioTls | Self::TokioTlsDirect | Self::TokioTcp
        )
    }

    pub(crate) fn supports(self, workload: Workload) -> bool {
        use Workload::{Bulk, CatchUp, Idle, Quorum, Request, RoundTrip, SharedLane, Stream, TwoShards};
        let shape = workload.shape();
        match self {
            _ if matches!(workload, SharedLane { .. }) => {
                matches!(self, Self::CompioShard | Self::TokioShard)
            }
            _ if matches!(workload, TwoShards(_)) => self.is_shard_with_frames(),
            _ if matches!(workload, CatchUp(_)) => {
                self.is_shard_with_frames() || self.is_rustls_with_frames()
            }
            _ if matches!(workload, Workload::Crowd(_)) => {
                matches!(self, Self::Async | Self::AsyncThreads | Self::RustlsTuned | Self::RustlsThreads)
            }
            // `Shard` makes the round trips on a thread of its own.
            Self::ShardThread => matches!(workload, Stream { .. } | Quorum { .. }) && !shape.has_second_task,
            _ if shape != Shape::BASIC => {
                self.is_on_compio() || (self.has_frames_on_tokio() && !shape.has_second_task)
            }
            Self::Compio => matches!(workload, Stream { .. } | Quorum { .. } | RoundTrip { .. } | Idle),
            Self::CompioShard
            | Self::CompioTls
            | Self::CompioTlsDirect
            | Self::CompioTcp
            | Self::TokioShard
            | Self::TokioTcp
            | Self::FramedLink
            | Self::TokioTls
            | Self::TokioTlsDirect => {
                matches!(workload, Stream { .. } | Quorum { .. } | RoundTrip { .. })
            }
            // The base of the others carries no header.
            _ if workload == (Stream { size: 0 }) => false,
            Self::Async | Self::Rustls | Self::RustlsTuned => !matches!(workload, RoundTrip { .. } | Idle),
            Self::Shard => {
                matches!(workload, Stream { .. } | Quorum { .. } | RoundTrip { .. } | Bulk { .. } | Idle)
            }
            Self::ShardPoll => matches!(workload, RoundTrip { .. }),
            Self::ShardBatched => matches!(workload, Quorum { .. }),
            Self::AsyncThreads | Self::RustlsThreads | Self::Messenger | Self::TonicStream => {
                matches!(workload, Stream { .. } | Quorum { .. } | Request { .. })
            }
            Self::Tonic => matches!(workload, Request { .. }),
            Self::Quinn | Self::Tcp => matches!(workload, Stream { .. } | Quorum { .. } | Bulk { .. }),
        }
    }
}

/// The replink settings that differ from the defaults.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Tuning {
    pub(crate) driver: Option<Driver>,
    pub(crate) busy_poll: Option<Duration>,
    /// Also applies to the handshakes of TLS.
    #[serde(default)]
    pub(crate) x25519_only: bool,
    /// Turns `sealed` off, and makes raw TCP the base of the ratios.
    #[serde(default)]
    pub(crate) is_plaintext: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(crate) enum Driver {
    IoUring,
    Poll,
}

impl Driver {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::IoUring => "io_uring",
            Self::Poll => "poll",
        }
    }
}

/// The result of a window.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// Messages, commits, replies, handshakes or parts per second, in the median turn.
    /// For the bulk workloads, bytes on the wire per second. For the catch-up workload, frames of its
    /// stream.
    pub(crate) rate: f64,
    /// The median latency of a commit or request, in seconds. Zero for other workloads.
    pub(crate) p50: f64,
    pub(crate) p99: f64,
    /// The number of requests that the transport refused at least once.
    pub(crate) refused: u64,
    pub(crate) unanswered: u64,
    /// CPU seconds per second that this process used.
    pub(crate) cores: f64,
    /// CPU seconds per second that other processes and the hypervisor took.
    pub(crate) interference: f64,
    /// TCP segments with new data per operation, in the whole network namespace. With `TCP_NODELAY` on
    /// loopback, that is one for each write of up to 64 KiB, whichever system call or ring has made it.
    pub(crate) writes: f64,
    /// Page faults of this process per operation.
    pub(crate) page_faults: f64,
    /// The resident anonymous memory of the process at the end of the window.
    pub(crate) anonymous_bytes: u64,
}
