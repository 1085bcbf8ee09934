//! Holding back the frames of a lane, and ending a link.

use replink_transport::frame::ReplicaId;
use replink_transport::mesh::LinkId;
use replink_transport::node::Pause;

use crate::handle::ReplinkHandle;
use crate::health::Process;
use crate::pointers;
use crate::status::{ReplinkStatus, guarded};

/// Holds back the frames of one lane until it is freed.
#[derive(Debug)]
pub struct ReplinkPause {
    _pause: Pause,
    process: Process,
}

/// Stops the delivery of frames from `peer` on `lane`. Call it when you have no room for more, and keep
/// polling. The caller owns `*pause`, and the lane resumes once all of its pauses are freed.
///
/// In the callback of the link's shard, this takes effect before the next frame. The peer meets backpressure
/// once its send queue and the sockets have filled.
///
/// The pause holds for every link of the lane, including later ones. A link's `DOWN` or `RENEWED` follows its
/// frames, so it waits too. Free your pauses before a shutdown, or the lane's frames can be lost. The Rust
/// API docs of `Handle::pause` have the rare cases of a long pause.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn replink_pause(
    handle: *const ReplinkHandle,
    peer: u8,
    lane: u16,
    pause: *mut *mut ReplinkPause,
) -> ReplinkStatus {
    guarded(|| {
        // SAFETY: the caller passes null or a valid handle.
        let handle = unsafe { pointers::borrowed(handle, "handle") }?;
        pointers::not_null(pause, "pause")?;
        handle.health().check()?;
        let paused = ReplinkPause {
            _pause: handle.node().pause(ReplicaId(peer), lane),
            process: handle.health().process(),
        };
        // SAFETY: `pause` is not null, and the caller guarantees that it is writable.
        unsafe { pointers::write(pause, Box::into_raw(Box::new(paused))) };
        Ok(())
    })
}

/// Frees a pause. Any thread may call this, also after the node's other objects are freed. Does nothing if
/// `pause` is null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn replink_pause_free(pause: *mut ReplinkPause) {
    guarded(|| {
        if !pause.is_null() {
            // SAFETY: the caller passes a valid pause, and this borrow ends before it is freed.
            unsafe { pointers::borrowed(pause, "pause") }?.process.check()?;
            // SAFETY: this library allocated it, and the caller frees it only once.
            drop(unsafe { pointers::owned(pause, "pause") }?);
        }
        Ok(())
    });
}

/// Ends the link with the id `link` because its peer is at fault, as when a body does not decode.
///
/// Both ends get a `DOWN`, so both resend, and the dialer reconnects. Its `reason` is `violation` at this
/// end. Other lanes go on. In the callback of the link's shard, this takes effect before the next frame. On
/// another thread, one frame may already be on its way.
///
/// If the peer would only send the same frame again, skip the frame instead, or the lane is almost never up.
/// An id that no link has is no error, because a link can end at any time. The Rust API docs of
/// `Handle::end_link` have the rare cases.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn replink_end_link(handle: *const ReplinkHandle, link: u64) -> ReplinkStatus {
    guarded(|| {
        // SAFETY: the caller passes null or a valid handle.
        let handle = unsafe { pointers::borrowed(handle, "handle") }?;
        handle.health().check()?;
        handle.node().end_link(LinkId(link));
        Ok(())
    })
}
