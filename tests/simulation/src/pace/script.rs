//! [`Script`]: rotations between servers whose paces the seed chooses.

use replink_sim::Random;
use replink_sim::internals::network::{MILLISECOND, Network, SECOND};

use super::pair::{ENDS, PacedPair, config};
use super::server::Pace;
use crate::defects::Defect;
use crate::faults::record;
use crate::rules::Broken;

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
        let shards = random.between(1, 2);
        Self { pair: PacedPair::new(network, &config, shards), random, shards, defect }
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
        self.pair.catch_up()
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
        match self.random.below(5) {
            0 => Pace::PROMPT,
            1 => Pace { frame_time: MILLISECOND, ..ticking },
            2 => ticking,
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
