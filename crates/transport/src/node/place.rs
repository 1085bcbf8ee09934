//! Where a link is, and what its owner has seen on it, for whoever asks without a lock.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::shared::ShardClock;
use crate::mesh::LinkId;
use crate::sync;

/// Where a link is, and what is wanted of its owner.
pub(super) struct Place {
    pub(super) link: LinkId,
    owner: sync::AtomicUsize,
    /// Whether the owner has yet to take the last `Message::Flush`.
    attend: sync::AtomicBool,
    /// When the peer last showed life (C-1), in nanoseconds of the node's time.
    heard: AtomicU64,
    /// Since when something has lain there that the owner has not looked through, in the same; 0 for nothing.
    unlooked: AtomicU64,
    /// When the owner got it, in the same: what came while it was on its way nobody could see.
    taken_in: AtomicU64,
    /// Whether a frame has come in part, and whether shard 0 was told since it last saw that none has.
    arriving: AtomicBool,
    told_arriving: AtomicBool,
    /// What the peer's last pong echoed; 0 once shard 0 has taken it.
    echo: AtomicU64,
}

impl Place {
    pub(super) fn new(link: LinkId, owner: usize, heard: u64) -> Self {
        Self {
            link,
            owner: sync::AtomicUsize::new(owner),
            attend: sync::AtomicBool::new(false),
            heard: AtomicU64::new(heard),
            unlooked: AtomicU64::new(0),
            taken_in: AtomicU64::new(heard),
            arriving: AtomicBool::new(false),
            told_arriving: AtomicBool::new(false),
            echo: AtomicU64::new(0),
        }
    }

    /// The shard that has it, or is about to get it.
    pub(super) fn owner(&self) -> usize {
        self.owner.load(Ordering::Acquire)
    }

    pub(super) fn set_owner(&self, shard: usize) {
        self.owner.store(shard, Ordering::Release);
    }

    /// Its owner has it from `now` on.
    pub(super) fn take_in(&self, now: u64) {
        self.taken_in.store(now, Ordering::Release);
    }

    /// Whether the owner has to be told: it was not since it last looked.
    pub(super) fn request_flush(&self) -> bool {
        // Looking comes first: it is cheaper, and most often enough.
        !self.attend.load(Ordering::Acquire) && !self.attend.swap(true, Ordering::AcqRel)
    }

    /// The same where the owner is to see what this thread has done before without a lock. It may be taking its attention
    /// just now: then either it sees that, or it has to be told once more.
    pub(super) fn force_flush_request(&self) -> bool {
        !self.attend.swap(true, Ordering::AcqRel)
    }

    pub(super) fn clear_flush_request(&self) {
        self.attend.swap(false, Ordering::AcqRel);
    }

    /// Something has come, at `since` or later, that the owner has yet to look through.
    pub(super) fn arrived(&self, since: u64) {
        if self.unlooked.load(Ordering::Relaxed) == 0 {
            self.unlooked.store(since.max(1), Ordering::Release);
        }
    }

    /// The owner has looked through all that had come. Only what was `life` renews the heartbeat timer (C-1).
    /// What is left may be a part of a frame that is `arriving` (C-2): whether shard 0 has to be told so.
    pub(super) fn looked_through(&self, life: bool, arriving: bool, now: u64) -> bool {
        self.saw(life, arriving, now);
        self.unlooked.store(0, Ordering::Release);
        arriving && self.has_to_tell_of_arriving()
    }

    /// A whole frame has to wait for those of another link: there may be `life` in it, and behind it nobody looks, where the
    /// peer's pings may lie. Whether shard 0 has to be told, which then sends some of ours (C-2).
    pub(super) fn holds_frame(&self, life: bool, now: u64) -> bool {
        self.saw(life, true, now);
        self.has_to_tell_of_arriving()
    }

    fn saw(&self, life: bool, arriving: bool, now: u64) {
        self.arriving.store(arriving, Ordering::Release);
        if life {
            self.heard.store(now, Ordering::Relaxed);
        }
    }

    fn has_to_tell_of_arriving(&self) -> bool {
        !self.told_arriving.load(Ordering::Relaxed) && !self.told_arriving.swap(true, Ordering::AcqRel)
    }

    /// When the peer last showed life. The time does not count for which something has lain there that nobody
    /// looked through, because the embedder was at work or took no events.
    pub(super) fn heard(&self, now: u64) -> u64 {
        let unlooked = self.unlooked.load(Ordering::Acquire);
        let heard = self.heard.load(Ordering::Relaxed);
        // Since when is a guess, and may be from before the last look.
        let since = unlooked.max(heard);
        if unlooked == 0 { heard } else { heard.saturating_add(now.saturating_sub(since)) }
    }

    /// Whether the peer, of which nothing was seen for `timeout`, may have shown life all the same: the owner, whose
    /// `clock` this is, has not looked since that time was over.
    pub(super) fn may_have_life(&self, clock: &ShardClock, timeout: Duration, now: u64) -> bool {
        !clock.waits.load(Ordering::Relaxed)
            && self.has_been_silent_since(clock.looked.load(Ordering::Relaxed), timeout, now)
    }

    /// Whether the time of the peer, of which nothing was seen for `timeout`, was over later than `since`.
    pub(super) fn has_been_silent_since(&self, since: u64, timeout: Duration, now: u64) -> bool {
        let timeout = u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX);
        let silent_at = self.heard(now).saturating_add(timeout);
        silent_at <= now && since < silent_at
    }

    /// Where the owner, whose `clock` this is, saw the peer's `timeout` go by and has not looked since: when the silence would
    /// have begun, had it lasted until now and no longer than it was seen. The peer may have spoken behind that look.
    pub(super) fn seen_silent(&self, clock: &ShardClock, timeout: Duration, now: u64) -> Option<u64> {
        let seen = clock.looked.load(Ordering::Relaxed).saturating_sub(self.heard.load(Ordering::Relaxed));
        (!clock.waits.load(Ordering::Relaxed) && Duration::from_nanos(seen) >= timeout)
            .then(|| now.saturating_sub(seen))
    }

    /// When the peer counts as heard of although nothing was: `before` the time at which it may have shown life that
    /// nobody saw. That is now, if it `may_have_life`, and when the owner got the link. The latter stays where it is
    /// however often this is asked: a peer that dies while its link moves is found out all the same.
    pub(super) fn excused(&self, may_have_life: bool, before: Duration, now: u64) -> u64 {
        let unseen = if may_have_life { now } else { self.taken_in.load(Ordering::Acquire) };
        unseen.saturating_sub(u64::try_from(before.as_nanos()).unwrap_or(u64::MAX))
    }

    /// Whether a frame has come in part. If none has, shard 0 wants to be told of the next one.
    pub(super) fn is_arriving(&self) -> bool {
        self.arriving.load(Ordering::Acquire) || {
            self.told_arriving.store(false, Ordering::Release);
            // One may have begun before it wanted to.
            self.arriving.load(Ordering::Acquire)
        }
    }

    /// The peer has answered the ping with this counter. Whether shard 0 has to be told: it was not since it
    /// last looked, so that a peer's pongs never pile up.
    pub(super) fn put_echo(&self, echo: u64) -> bool {
        // There is no ping with this counter, and here it would stand for nothing.
        echo != 0 && self.echo.swap(echo, Ordering::AcqRel) == 0
    }

    /// The last answer; it stands for the ones before.
    pub(super) fn take_echo(&self) -> u64 {
        self.echo.swap(0, Ordering::AcqRel)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// C-1: who sends bytes that prove nothing, however fast, has its silence counted all the same; a peer is
    /// not silent for the sake of an embedder that does not look.
    #[test]
    fn only_life_renews_the_timer() {
        let place = Place::new(LinkId(1), 0, 100);
        for now in 101..200 {
            place.arrived(now - 1);
            assert_eq!(place.heard(now), 101, "what is about to be looked at");
            assert!(!place.looked_through(false, false, now));
            assert_eq!(place.heard(now), 100);
        }
        place.arrived(200);
        place.arrived(900);
        assert_eq!(place.heard(1_000), 900, "since 200 nobody has looked");
        assert!(!place.looked_through(true, false, 1_000));
        assert_eq!(place.heard(5_000), 1_000);
        // What is said to have come since 900 was there a moment later at the earliest.
        place.arrived(900);
        assert_eq!(place.heard(5_000), 5_000, "nobody is heard in the future");
    }

    /// C-1: an embedder that is at work for a moment just when the time is over hides what has come in that moment.
    #[test]
    fn what_nobody_has_looked_for_is_not_silence() {
        let (place, clock, timeout) =
            (Place::new(LinkId(1), 0, 100), ShardClock::default(), Duration::from_nanos(50));
        let may_have_life = |now| place.may_have_life(&clock, timeout, now);
        clock.looked.store(149, Ordering::Relaxed);
        assert!(!may_have_life(149), "its time is not over");
        assert!(may_have_life(150), "it may have come since 149");
        clock.waits.store(true, Ordering::Relaxed);
        assert!(!may_have_life(151), "it would have been seen");
        clock.waits.store(false, Ordering::Relaxed);
        clock.looked.store(152, Ordering::Relaxed);
        assert!(!may_have_life(900), "there was nothing at 152");
    }

    /// The owner saw the time go by, and shard 0 gets to it much later: nobody knows of the time between.
    #[test]
    fn a_silence_is_as_long_as_it_was_seen() {
        let (place, clock, timeout) =
            (Place::new(LinkId(1), 0, 100), ShardClock::default(), Duration::from_nanos(50));
        let silence = |now| place.seen_silent(&clock, timeout, now).map(|since| now - since);
        clock.looked.store(149, Ordering::Relaxed);
        assert_eq!(silence(900), None, "its time was not over");
        clock.looked.store(150, Ordering::Relaxed);
        assert_eq!(silence(900), Some(50));
        clock.waits.store(true, Ordering::Relaxed);
        assert_eq!(silence(900), None, "it would have been seen");
    }

    /// A frame came just behind the end of the peer's time, and is life, though it has to wait for those of another link.
    #[test]
    fn what_is_held_is_life() {
        let place = Place::new(LinkId(1), 0, 100);
        place.arrived(160);
        assert!(place.holds_frame(true, 161));
        assert_eq!(place.heard(900), 900);
    }

    /// C-1: what came while a link went to another shard nobody could see, which puts off the end of its time. But once:
    /// the peer may have died just then.
    #[test]
    fn a_link_that_moves_is_put_off_once() {
        let (place, before) = (Place::new(LinkId(1), 0, 100), Duration::from_nanos(30));
        place.take_in(200);
        for now in 200..300 {
            assert_eq!(place.excused(false, before, now), 170);
        }
        assert_eq!(place.excused(true, before, 300), 270, "the owner has not looked");
    }

    /// Whoever sends his frames in a thousand pieces has shard 0 told once that one is arriving.
    #[test]
    fn pieces_do_not_pile_up() {
        let place = Place::new(LinkId(1), 0, 0);
        assert_eq!((0..100_000).filter(|&now| place.looked_through(false, true, now)).count(), 1);
    }

    /// However many pongs come before shard 0 looks, it is told once.
    #[test]
    fn pongs_do_not_pile_up() {
        let place = Place::new(LinkId(1), 0, 0);
        let told = (1..=100_000).filter(|&echo| place.put_echo(echo)).count();
        assert_eq!((told, place.take_echo()), (1, 100_000));
        assert!(place.put_echo(100_001), "and once more when it has looked");
        assert_eq!((0..1000).filter(|_| place.put_echo(0)).count(), 0, "which answers no ping");
    }
}
