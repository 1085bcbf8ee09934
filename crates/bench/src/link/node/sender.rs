//! Helpers that drive a shard as an application would: wait for a link, keep it busy, and receive frames.

use std::time::{Duration, Instant};

use replink_transport::SendCause;
use replink_transport::frame::{GenericHeader, ReplicaId};
use replink_transport::node::{Event, LinkSender, Shard};

use super::POLL_TIMEOUT;
use crate::loopback::STALL_MAX;
use crate::{Failure, Frames, Run};

/// The most bytes queued between writes. With large frames the queue's own limit comes too late: a backlog
/// larger than the CPU cache would make the benchmark memory-bound.
pub(crate) const BURST_BYTES: usize = 2 << 20;

/// Polls `shard` until its own link to `peer` is up.
///
/// # Errors
///
/// Fails if polling fails, or the link is not up within ten seconds.
pub fn connect(shard: &mut Shard, peer: ReplicaId) -> Result<(), Failure> {
    let (handle, lane, began) = (shard.handle(), shard.lane(), Instant::now());
    while handle.link(peer, lane).is_none() {
        if began.elapsed() > STALL_MAX {
            return Err(format!("the link did not come up within {STALL_MAX:?}").into());
        }
        let mut events = shard.poll(Some(POLL_TIMEOUT))?;
        while events.next().is_some() {}
    }
    Ok(())
}

/// Queues frames for `peer` until the send queue is full or about 2 MiB are queued, then polls the shard to
/// write them.
///
/// # Errors
///
/// Fails if polling fails, or the link goes down before the window ends.
pub(crate) fn fill(
    shard: &mut Shard,
    peer: ReplicaId,
    frames: &mut Frames,
    run: &Run,
) -> Result<(), Failure> {
    let Some(sender) = shard.handle().sender(peer, shard.lane()) else {
        return run.is_over().ok_or_else(|| "the link is down".into());
    };
    let mut bytes = 0;
    let mut wait = Duration::ZERO;
    while bytes < BURST_BYTES && !run.is_over() {
        let queued = queue(&sender, frames, BURST_BYTES, run)?;
        bytes += queued.bytes;
        if queued.is_full {
            wait = POLL_TIMEOUT;
            break;
        }
    }
    let mut events = shard.poll(Some(wait))?;
    while let Some(event) = events.next() {
        match event {
            Event::Down(down) if !run.is_over() => {
                return Err(format!("the link is down: {:?}", down.reason).into());
            }
            _ => {}
        }
    }
    Ok(())
}

/// The result of [`queue`].
pub(super) struct Queued {
    pub(super) bytes: usize,
    /// Whether the send queue is full.
    pub(super) is_full: bool,
}

/// Queues one batch from [`Frames::upcoming`], stopping early if the send queue fills.
pub(super) fn queue(
    sender: &LinkSender,
    frames: &mut Frames,
    bytes: usize,
    run: &Run,
) -> Result<Queued, Failure> {
    let mut queued = 0;
    let result = sender.queue_all(frames.upcoming(bytes).inspect(|_| queued += 1));
    if result.is_err() {
        queued -= 1; // the last frame was refused
    }
    frames.advance_by(queued);
    let is_full = match result {
        Err(refused) if matches!(refused.cause(), SendCause::Backpressure { .. }) => true,
        Err(refused) if !run.is_over() => return Err(refused.into()),
        _ => false,
    };
    Ok(Queued { bytes: queued as usize * frames.size(), is_full })
}

/// Polls `shard` once, waiting at most [`POLL_TIMEOUT`]. Calls `on_frame` with the header, peer and lane of
/// each frame received.
///
/// # Errors
///
/// Fails if polling or `on_frame` fails, or a link goes down before the window ends.
pub(crate) fn next_frame(
    shard: &mut Shard,
    run: &Run,
    mut on_frame: impl FnMut(&GenericHeader, ReplicaId, u16) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut events = shard.poll(Some(POLL_TIMEOUT))?;
    while let Some(event) = events.next() {
        match event {
            Event::Frame { peer, lane, frame, .. } => on_frame(frame.header(), peer, lane)?,
            Event::Down(down) if !run.is_over() => {
                return Err(format!("the link is down: {:?}", down.reason).into());
            }
            _ => {}
        }
    }
    Ok(())
}
