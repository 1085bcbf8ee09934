//! [`Script`]: rotations between servers whose paces the seed chooses, and then a close or a hand-off that
//! may lose frames.

use replink_sim::Random;
use replink_sim::internals::network::{MILLISECOND, Network, SECOND};
use replink_transport::ReplicaId;

use super::embedder::Pace;
use super::pair::{ENDS, PacedPair, config};
use super::server::Server;
use crate::defects::Defect;
use crate::faults::record;
use crate::poll_bytes::any_options;
use crate::rules::{Broken, broken};

pub(crate) struct Script {
    pair: PacedPair,
    random: Random,
    shards: usize,
    defect: Option<Defect>,
}

impl Script {
    pub(crate) fn new(network: &Network, seed: u64, defect: Option<Defect>) -> Self {
        let mut random = Random::new(seed ^ 0x9ace);
        let mut config = config(&[0]);
        config.link.lanes = random.pick(&[1, 1, 2, 4]);
        if random.once_in(2) {
            config.link.send_queue_frames = 16;
        }
        if random.once_in(3) {
            record(network, "a proxy passes no half-close");
            network.lock().conditions.passes_half_close = false;
        }
        let shards = random.between(1, 2);
        let pair =
            PacedPair::start(network, &config, shards, any_options, |handle| Server::new(handle, network));
        Self { pair, random, shards, defect }
    }

    pub(crate) fn run(&mut self) -> Result<(), Broken> {
        self.choose_paces();
        // The ticks of the two servers are out of step.
        self.pair.suspend(self.random.pick(&ENDS), self.random.below(600) as u64 * MILLISECOND);
        self.pair.wait(10 * SECOND)?;
        self.pair.check_linked()?;
        for _ in 0..self.random.between(1, 3) {
            self.rotate_under_load()?;
            let seconds = self.random.pick(&[12, 20, 70]);
            self.pair.exchange(seconds, self.random.pick(&[0, 2]))?;
            self.pair.check_linked()?;
            self.choose_paces();
        }
        self.pair.catch_up()?;
        let id = self.random.pick(&ENDS);
        if self.random.once_in(2) { self.close(id) } else { self.hand_off_during_a_drain(id) }
    }

    /// Shuts a replica down, or removes its peer. It must report a loss if it misses frames, and none on an
    /// idle link.
    fn close(&mut self, id: ReplicaId) -> Result<(), Broken> {
        self.choose_paces();
        let peer = self.pair.server(id).peer();
        let frames = self.random.pick(&[0, 10, 100]);
        self.pair.server(peer).produce(frames);
        let own_frames = self.random.pick(&[0, 100]);
        self.pair.server(id).produce(own_frames);
        self.pair.wait(SECOND)?;
        if self.random.once_in(2) {
            self.pair.server(id).handle.shutdown();
        } else {
            self.pair.reload(id, |config| config.nodes.retain(|node| node.id == id));
        }
        let sent: u32 = self.pair.server(peer).lanes.iter().map(|lane| lane.sent).sum();
        self.pair.wait(10 * SECOND)?;
        self.pair.settle()?;

        let server = self.pair.server(id);
        let missing = sent.saturating_sub(server.lanes.iter().map(|lane| lane.received).sum());
        if missing > 0 {
            self.pair.network.lock().trace.count("a close loses frames");
        }
        // A peer that is behind keeps pinging, and a ping that has arrived in part looks like the start of a
        // frame.
        let is_wrong = if server.has_lost_a_link() { frames + own_frames == 0 } else { missing > 0 };
        if is_wrong {
            return Err(broken!(
                Losses,
                "replica {id} misses {missing} frames, and has reported {:?}",
                server.downs
            ));
        }
        Ok(())
    }

    /// The result must report a gap, and no loss without one. The successor must see a lost link before any
    /// frame beyond the gap.
    fn hand_off_during_a_drain(&mut self, id: ReplicaId) -> Result<(), Broken> {
        let peer = self.pair.server(id).peer();
        self.pair.server(id).pace = Pace { frame_time: 50 * MILLISECOND, ..Pace::PROMPT };
        self.pair.server(peer).produce(self.random.pick(&[0, 40, 160, 400]));
        self.pair.rotate(id, 0)?;
        self.pair.exchange(3, 1)?;
        let has_reported_loss = self.pair.hand_off(id, &mut self.random)?;
        self.pair.settle()?;
        self.pair.exchange(1, 1)?;
        self.pair.check_linked()?;

        let has_gap = self.pair.server(id).lanes.iter().any(|lane| lane.has_gap);
        if has_gap {
            self.pair.network.lock().trace.count("a hand-off loses frames");
        }
        if has_gap != has_reported_loss {
            return Err(broken!(
                Losses,
                "the hand-off has left a gap: {has_gap}, and has reported one: {has_reported_loss}"
            ));
        }
        Ok(())
    }

    fn rotate_under_load(&mut self) -> Result<(), Broken> {
        for id in ENDS {
            let mut server = self.pair.server(id);
            server.produce(self.random.pick(&[0, 10, 400]));
            for link in server.handle.stats().links {
                if self.random.once_in(3) {
                    server.handle.move_link(link.link, self.random.below(self.shards));
                }
            }
        }
        let gap = self.random.pick(&[0, 1, 1]) * self.random.below(10_000) as u64 * MILLISECOND;
        self.pair.rotate(self.random.pick(&ENDS), gap)
    }

    /// Chooses paces within the manual's limits, which allow slow frames only if the peer polls often.
    fn choose_paces(&mut self) {
        let mut paces = [self.any_quick_frames(Pace::SELDOM.tick), self.any_quick_frames(Pace::SELDOM.tick)];
        if self.random.once_in(3) {
            record(&self.pair.network, "slow frames");
            let slow = Pace { frame_time: self.up_to(Pace::SLOW_FRAMES.frame_time), ..Pace::PROMPT };
            paces = [slow, self.any_quick_frames(Pace::NO_EVENTS.tick)];
            paces.rotate_left(self.random.below(2));
        }
        for (id, pace) in ENDS.into_iter().zip(paces) {
            self.pair.network.lock().note(format_args!("replica {id} has {pace:?}"));
            self.pair.server(id).pace = pace;
        }
    }

    fn any_quick_frames(&mut self, tick_max: u64) -> Pace {
        let ticking = Pace { tick: self.up_to(tick_max), ..Pace::PROMPT };
        match self.random.below(6) {
            0 => Pace::PROMPT,
            1 => Pace { frame_time: MILLISECOND, ..ticking },
            2 => ticking,
            3 if tick_max >= Pace::SELDOM.tick => {
                record(&self.pair.network, "batches are stored after the poll");
                Pace::BATCHES
            }
            _ if self.defect == Some(Defect::FullInboxStopsPolls) => {
                Pace { tick: 8 * SECOND, ..Pace::PROMPT }
            }
            _ => Pace { events_per_poll: self.random.pick(&[0, 0, 1]), ..ticking },
        }
    }

    /// Returns `limit` itself half of the time.
    fn up_to(&mut self, limit: u64) -> u64 {
        if self.random.once_in(2) { limit } else { limit / 100 * self.random.between(20, 100) as u64 }
    }
}
