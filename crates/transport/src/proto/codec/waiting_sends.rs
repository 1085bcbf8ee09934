//! [`WaitingSends`]: the sends that wait for room in an [`Outbound`], in order of arrival.

use std::collections::VecDeque;
use std::task::Waker;

use replink_frame::GenericHeader;

use super::{Outbound, SendCause};

/// Reserves room in a send queue for each waiting send.
///
/// A frame may be queued only if it leaves room for all sends that began to wait before it. So a task that
/// streams cannot starve another. A send that is no longer polled keeps its own room, but later ones pass it
/// while there is more.
#[derive(Debug, Default)]
pub struct WaitingSends {
    /// Sorted by `place`.
    sends: VecDeque<SendInLine>,
    next_place: u64,
}

/// Identifies a waiting send. An earlier send has a lower place.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Place(u64);

#[derive(Debug)]
struct SendInLine {
    place: Place,
    /// The size of its frame.
    size: u64,
    /// `None` once it has been woken.
    waker: Option<Waker>,
}

impl WaitingSends {
    /// Returns whether no send waits.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.sends.is_empty()
    }

    /// Checks whether `outbound` can take a frame from the send at `place`, or from a new one if that is
    /// `None`.
    ///
    /// # Errors
    ///
    /// Returns what [`Outbound::push`] would, if the frames of all earlier sends were queued already.
    pub fn check(
        &self,
        outbound: &Outbound,
        header: &GenericHeader,
        body_len: usize,
        place: Option<Place>,
    ) -> Result<(), SendCause> {
        outbound.check(header, body_len)?;
        let earlier = self.sends.iter().take_while(|send| place.is_none_or(|place| send.place < place));
        let mut sizes = earlier.map(|send| send.size).chain([u64::from(header.size.get())]);
        let mut projected = ProjectedQueue::of(outbound);
        if sizes.all(|size| projected.reserve(size)) {
            Ok(())
        } else {
            Err(SendCause::Backpressure { frames: outbound.queued_frames(), bytes: outbound.queued_bytes() })
        }
    }

    /// Makes the send of a frame with this `header` wait, and returns its place. It keeps the `place` that it
    /// has.
    pub fn wait(&mut self, place: Option<Place>, header: &GenericHeader, waker: &Waker) -> Place {
        if let Some(index) = place.and_then(|place| self.index_of(place)) {
            self.sends[index].waker = Some(waker.clone());
            return self.sends[index].place;
        }
        let place = Place(self.next_place);
        self.next_place += 1;
        self.sends.push_back(SendInLine {
            place,
            size: header.size.get().into(),
            waker: Some(waker.clone()),
        });
        place
    }

    /// Frees the room of a send that has queued its frame, has failed or was dropped.
    pub fn remove(&mut self, place: Place) {
        if let Some(index) = self.index_of(place) {
            self.sends.remove(index);
        }
    }

    /// Wakes the sends for which `outbound` has room now.
    pub fn wake_fitting(&mut self, outbound: &Outbound) {
        let mut projected = ProjectedQueue::of(outbound);
        let fitting = self.sends.iter_mut().take_while(|send| projected.reserve(send.size));
        fitting.filter_map(|send| send.waker.take()).for_each(Waker::wake);
    }

    /// Wakes every send, because the link accepts no more frames.
    pub fn wake_all(&mut self) {
        self.sends.iter_mut().filter_map(|send| send.waker.take()).for_each(Waker::wake);
    }

    fn index_of(&self, place: Place) -> Option<usize> {
        self.sends.binary_search_by_key(&place, |send| send.place).ok()
    }
}

/// What a queue would hold with the frames that have been counted so far.
struct ProjectedQueue<'a> {
    outbound: &'a Outbound,
    frames: usize,
    bytes: u64,
}

impl<'a> ProjectedQueue<'a> {
    fn of(outbound: &'a Outbound) -> Self {
        Self { outbound, frames: outbound.queued_frames(), bytes: outbound.queued_bytes() }
    }

    /// Counts a frame of `size` bytes, and returns whether it fits.
    fn reserve(&mut self, size: u64) -> bool {
        let fits = self.outbound.has_room(self.frames, self.bytes, size);
        self.frames += 1;
        self.bytes += size;
        fits
    }
}
