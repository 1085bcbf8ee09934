//! The workload that shows how long a catch-up stream holds up the commits of a leader's thread.
//!
//! The leader proposes to two followers on a schedule. Meanwhile, it streams frames to a *third peer* as fast
//! as it can, or receives them from that peer. The meter's progress counts the frames of the stream.

use std::hint;
use std::process::Command;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::unistd::{Pid, gettid};
use replink_transport::frame::{HEADER_SIZE, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::meter::METER;

pub(crate) const THIRD_PEER: ReplicaId = ReplicaId(3);

/// The body of a committed entry, and of a frame in the incoming stream.
pub(crate) const ENTRY_SIZE: usize = 128;

/// What a shard's poll moves by default. With TLS, the stream's task yields after as many bytes.
pub(crate) const POLL_BYTES: usize = 256 << 10;

/// What the leader spends on each frame of the incoming stream. It stands for checking and storing an entry.
const WORK_PER_FRAME: Duration = Duration::from_micros(1);

/// The thread of the third peer. A process runs one window, so it has one such peer.
static THIRD_THREAD: OnceLock<Pid> = OnceLock::new();

/// The direction of the stream, as the leader sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Direction {
    Outgoing,
    Incoming,
}

impl Direction {
    pub(crate) const ALL: [Self; 2] = [Self::Outgoing, Self::Incoming];

    /// Returns the size of a frame's body in the stream. An outgoing body is no larger than [`POLL_BYTES`],
    /// so that TLS need only yield between frames.
    pub(crate) fn body_size(self) -> usize {
        match self {
            Self::Outgoing => POLL_BYTES,
            Self::Incoming => ENTRY_SIZE,
        }
    }

    pub(crate) fn frame_size(self) -> usize {
        HEADER_SIZE + self.body_size()
    }
}

/// Counts a frame of the incoming stream, and does the leader's work on it.
#[inline]
pub(crate) fn store(sequence: u64, body_len: usize) -> Result<()> {
    let end = Instant::now() + WORK_PER_FRAME;
    while Instant::now() < end {
        hint::spin_loop();
    }
    METER.receive(sequence, body_len, ENTRY_SIZE)
}

/// Notes that the calling thread runs the third peer.
pub(crate) fn register_third_peer() {
    THIRD_THREAD.get_or_init(gettid);
}

/// Lets the followers preempt the third peer, whose core they share. A commit would otherwise also wait for
/// that peer's time slices.
///
/// Call this once the stream flows. On a busy machine, such a thread could not finish its handshakes in time.
pub(crate) fn lower_third_peer() -> Result<()> {
    let thread = THIRD_THREAD.get().context("the third peer has not started")?;
    // A nice value does not guarantee preemption, and our dependencies have no safe call for `SCHED_IDLE`.
    let output = Command::new("chrt").args(["--idle", "--pid", "0", &thread.to_string()]).output();
    let output = output.context("cannot run `chrt`; install util-linux")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim_end());
    Ok(())
}
