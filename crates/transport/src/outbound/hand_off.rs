//! An `Outbound` taken apart, to be put together in another process.

use bytes::Bytes;
use replink_handshake::Sending;

use super::segments::Segments;
use super::{CONTROL_FRAMES_MAX, Outbound, OutboundLimits};

/// What an [`Outbound`] holds besides its half of the session.
pub(crate) struct CarriedOutbound {
    /// On a sealed link: records that are not written, the first one perhaps in part. They go out first, as
    /// they are (S-4).
    pub(crate) ciphertext: Vec<u8>,
    /// The sizes of the waiting frames, in bytes; of the first one what is not written, or not sealed.
    pub(crate) frame_sizes: Vec<u32>,
    segments: Segments,
}

impl CarriedOutbound {
    /// The bytes of the waiting frames, in order.
    pub(crate) fn unwritten(&self) -> impl Iterator<Item = &[u8]> {
        self.segments.batch().iter()
    }
}

impl OutboundLimits {
    /// Most frames that a queue of these limits ever holds: those of the embedder, and control frames;
    /// a goodbye has room at any time.
    pub(crate) fn held_frames_max(&self) -> u64 {
        u64::from(self.queue_frames.max(1)) + CONTROL_FRAMES_MAX as u64 + 1
    }

    /// Most bytes that it ever holds.
    pub(crate) fn held_bytes_max(&self) -> u64 {
        let embedders = self.queue_bytes.max(u64::from(self.frame_size));
        embedders.saturating_add(self.held_frames_max() * 256)
    }
}

impl Outbound {
    /// Whether an operation has what waits.
    pub(crate) fn is_lent(&self) -> bool {
        self.lent
    }

    /// Everything that is needed to go on elsewhere.
    ///
    /// # Panics
    ///
    /// If what waits is lent.
    pub(crate) fn carry(mut self) -> (Sending, CarriedOutbound) {
        assert!(!self.lent, "what waits is lent");
        let sealed = self.sealing.as_ref().map_or(0, |sealing| sealing.plaintext_len());
        let mut begin = self.written + sealed as u64;
        let mut waiting = self.ends.iter().skip_while(|&&end| end <= begin).copied().collect::<Vec<_>>();
        waiting.dedup(); // what was withdrawn ends where the one before it does
        let frame_sizes = waiting.into_iter().map(|end| {
            let size = end - std::mem::replace(&mut begin, end);
            u32::try_from(size).expect("no frame has more bytes than its size says")
        });
        let frame_sizes = frame_sizes.collect();
        let (seals, ciphertext) = self.sealing.take().map(|sealing| sealing.into_parts()).unzip();
        let ciphertext = ciphertext.unwrap_or_default();
        (
            self.sending.with_sealer(seals),
            CarriedOutbound { ciphertext, frame_sizes, segments: self.segments },
        )
    }

    /// Goes on with what another [`Outbound`] of this link held. The caller has checked that the sizes
    /// add up to the bytes, and that there is ciphertext on sealed links only, and no more than is sealed at once.
    pub(crate) fn resume(
        sending: Sending,
        limits: OutboundLimits,
        ciphertext: Vec<u8>,
        frame_sizes: impl Iterator<Item = u32>,
        unwritten: Bytes,
    ) -> Self {
        let mut outbound = Self::new(sending, limits);
        let sealed = ciphertext.len() as u64;
        if let Some(sealing) = outbound.sealing.as_mut().filter(|_| sealed > 0) {
            sealing.resume_with(ciphertext);
            // Nobody here knows how many frames are in it. It counts as one: if it is lost, that is told.
            outbound.count(u32::try_from(sealed).expect("no more than is sealed at once"));
        }
        frame_sizes.for_each(|size| outbound.count(size));
        assert_eq!(outbound.queued, sealed + unwritten.len() as u64, "the sizes of the frames add up");
        outbound.segments = Segments::of(unwritten);
        outbound
    }
}

#[cfg(test)]
mod tests {

    use replink_frame::{Command, GenericHeader, GoodbyeReason};
    use replink_handshake::cluster_id;

    use super::*;
    use crate::exchange::tests::session;

    /// A successor takes no more than that, and has to take all that there can be.
    #[test]
    fn the_fullest_queue_there_is_goes_on_elsewhere() {
        let limits = OutboundLimits { frame_size: 1024, queue_frames: 4, queue_bytes: 1024 };
        let mut outbound = Outbound::new(session().split().1, limits);
        let header = GenericHeader::new(cluster_id("orders"), Command::PREPARE, 0);
        while outbound.push(&header, Bytes::new()).is_ok() {}
        while outbound.ping().is_some() {}
        outbound.goodbye(GoodbyeReason::SHUTDOWN);
        let (frames, bytes) = (outbound.queued_frames(), outbound.queued_bytes());
        assert_eq!(frames as u64, limits.held_frames_max());
        assert!(bytes <= limits.held_bytes_max());

        let waiting = |outbound: &Outbound| outbound.segments.batch().iter().collect::<Vec<_>>().concat();
        let unwritten = waiting(&outbound);
        assert_eq!(unwritten.len() as u64, bytes);
        let resumed = elsewhere(outbound);
        assert_eq!(resumed.queued_frames(), frames);
        assert!(waiting(&resumed) == unwritten);
    }

    /// Whoever asks how many frames did not go out must not hear that all did.
    #[test]
    fn records_of_the_process_before_wait_as_a_frame() {
        let mut outbound = Outbound::new(session().split().1, OutboundLimits::default());
        (0..3).for_each(|_| assert!(outbound.ping().is_some()));
        let batch = outbound.lend().unwrap();
        let len = batch.len();
        outbound.take_back(batch, 1);
        let mut outbound = elsewhere(elsewhere(outbound));
        outbound.advance(len - 2);
        assert_eq!(outbound.queued_frames(), 1);
        outbound.advance(1);
        assert!(outbound.is_empty() && outbound.queued_frames() == 0);
    }

    fn elsewhere(outbound: Outbound) -> Outbound {
        let limits = outbound.limits;
        let (sending, carried) = outbound.carry();
        let unwritten = carried.unwritten().collect::<Vec<_>>().concat();
        Outbound::resume(
            sending,
            limits,
            carried.ciphertext,
            carried.frame_sizes.into_iter(),
            unwritten.into(),
        )
    }
}
