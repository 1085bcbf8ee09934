//! The scenario of an irregular pace: one server takes a steady stream, while its polls come late.
//!
//! The seed chooses that server's tick, jitter and stalls, its time for a frame, and whether it stores each
//! batch after the poll. All stay within the limits of "A slow server" at `Shard::poll`. The key is rotated
//! during the stalls, and no link may end (rule 48). A server with a tick needs at most half of its time for
//! the stream, and must catch up after its last stall (rule 52). One without a tick may be overloaded.

use replink_sim::Random;
use replink_sim::internals::network::{MILLISECOND, Network, SECOND};
use replink_transport::ReplicaId;

use super::delays::{Delays, Stalls};
use super::embedder::Pace;
use super::pair::{ENDS, PacedPair, config};
use crate::defects::Defect;
use crate::faults::record;
use crate::rules::{Broken, broken};

/// The peer produces the stream's frames in steps of this length.
const STEP: u64 = 20 * MILLISECOND;

/// How often a server with a tick stalls and must catch up. The effect of a stall depends on which poll it
/// follows.
const ROUNDS: usize = 4;

/// How long a server may take to catch up.
const CATCH_UP_MAX: u64 = 60 * SECOND;

/// The frames of a short poll, if each takes one or two milliseconds. The shard does not read the clock for
/// each frame.
const SHORT_POLL_FRAMES: u64 = 21;

pub(crate) struct Script {
    pair: PacedPair,
    random: Random,
    /// The replica whose pace is irregular.
    receiver: ReplicaId,
    plan: Plan,
    /// How long the stream has run.
    streamed: u64,
}

/// The receiver's pace and load. Times are in nanoseconds.
#[derive(Debug)]
struct Plan {
    pace: Pace,
    jitter: u64,
    stall_max: u64,
    /// The time between two frames of the stream.
    frame_interval: u64,
}

impl Plan {
    fn choose(random: &mut Random) -> Self {
        let mut pace = Pace::PROMPT;
        let stores_batches = random.once_in(2);
        if stores_batches {
            pace.tick = random.pick(&[0, 0, 50, 100]) * MILLISECOND;
            pace.frame_time = random.pick(&[1, 2]) * MILLISECOND;
            pace.store_time = millis_between(random, MILLISECOND, Pace::BATCHES.store_time);
        } else {
            pace.tick = random.pick(&[10, 50, 100, 100, 150, 200, 300, 550]) * MILLISECOND;
            pace.frame_time = random.pick(&[1, 2, 3, 5, 10, 25]) * MILLISECOND;
        }
        let frame_cost = pace.frame_time + pace.store_time;
        let batch_time = if stores_batches { SHORT_POLL_FRAMES * frame_cost } else { 0 };
        let usual_gap = pace.tick.max(batch_time);
        let stall_max = Pace::SELDOM.tick - usual_gap;
        let load_percent = if pace.tick > 0 { random.pick(&[30, 50, 50]) } else { random.pick(&[50, 200]) };
        Self {
            pace,
            jitter: stall_max.min(usual_gap * random.pick(&[0, 10, 50]) / 100),
            stall_max,
            frame_interval: frame_cost * 100 / load_percent,
        }
    }
}

/// Returns whole milliseconds, in nanoseconds like the bounds.
fn millis_between(random: &mut Random, low: u64, high: u64) -> u64 {
    low + random.number() % ((high - low) / MILLISECOND + 1) * MILLISECOND
}

impl Script {
    pub(crate) fn new(network: &Network, seed: u64, defect: Option<Defect>) -> Self {
        let mut random = Random::new(seed ^ 0x1a7e);
        let mut plan = Plan::choose(&mut random);
        if defect == Some(Defect::PollsStayShort) {
            plan.pace.events_per_poll = usize::try_from(SHORT_POLL_FRAMES).unwrap();
        }
        // Input that a driver held back until its next wait would look like the end of the backlog.
        network.lock().conditions.receives_on_demand = true;
        let receiver = random.pick(&ENDS);
        network.lock().note(format_args!("replica {receiver} has {plan:?}"));
        Self { pair: PacedPair::new(network, &config(&[0]), 1), random, receiver, plan, streamed: 0 }
    }

    pub(crate) fn run(&mut self) -> Result<(), Broken> {
        self.pair.server(self.receiver).pace = self.plan.pace;
        self.pair.server(self.receiver).delays = Delays::new(self.random.number(), self.plan.jitter);
        if self.plan.pace.store_time > 0 {
            record(&self.pair.network, "batches are stored after the poll");
        }
        self.pair.wait(10 * SECOND)?;
        self.pair.check_linked()?;
        self.pair.begin_rotation()?;

        if self.plan.pace.tick == 0 {
            self.pair.server(self.sender()).produce(self.random.pick(&[0, 2_000, 2_000]));
        }
        self.begin_stalls();
        self.rotate_during_the_stream()?;
        if self.plan.pace.tick > 0 {
            for _ in 0..ROUNDS {
                self.begin_stalls();
                self.stream(2 * SECOND)?;
                self.pair.server(self.receiver).delays.set_stalls(Stalls::default());
                self.check_catches_up()?;
            }
        }

        self.pair.server(self.receiver).delays = Delays::new(0, 0);
        self.pair.catch_up()
    }

    fn begin_stalls(&mut self) {
        let stalls = Stalls {
            remaining: self.random.pick(&[1, 1, 3, usize::MAX]),
            length: millis_between(&mut self.random, self.plan.stall_max / 4, self.plan.stall_max),
            period: self.random.pick(&[1, 2, 2, 3, 3, 4, 5, 11]),
        };
        record(&self.pair.network, if stalls.remaining == 1 { "one stall" } else { "repeated stalls" });
        self.pair.network.lock().note(format_args!("{stalls:?}"));
        self.pair.server(self.receiver).delays.set_stalls(stalls);
    }

    /// Drops the old key at one end, and only after the time for a renewal at the other. The sender polls at
    /// a pace of its own meanwhile.
    fn rotate_during_the_stream(&mut self) -> Result<(), Broken> {
        let sender = self.sender();
        self.pair.server(sender).pace.tick = self.random.pick(&[0, 100, 600]) * MILLISECOND;
        let lead_time = millis_between(&mut self.random, SECOND, 6 * SECOND);
        self.stream(lead_time)?;
        let first = self.random.pick(&ENDS);
        self.pair.drop_old_key(first);
        self.stream(6 * SECOND)?;
        self.pair.drop_old_key(ReplicaId(1 - first.0));
        self.pair.server(sender).pace = Pace::PROMPT;
        Ok(())
    }

    /// The receiver has caught up once it lacks no more frames than one late tick brings.
    fn check_catches_up(&mut self) -> Result<(), Broken> {
        let lag_max = self.plan.pace.tick + self.plan.jitter + STEP;
        self.stream(SECOND)?; // The last stall may not have had its effect yet.
        for _ in 0..CATCH_UP_MAX / STEP {
            if self.lag() <= lag_max {
                return Ok(());
            }
            self.stream(STEP)?;
        }
        Err(broken!(CatchUp, "the server is {} ms behind, with {:?}", self.lag() / MILLISECOND, self.plan))
    }

    /// Returns the time that the stream took to produce the frames which the receiver lacks.
    fn lag(&self) -> u64 {
        let produced = self.pair.server(self.sender()).lanes[0].produced;
        let received = self.pair.server(self.receiver).lanes[0].received;
        u64::from(produced - received) * self.plan.frame_interval
    }

    fn stream(&mut self, time: u64) -> Result<(), Broken> {
        for _ in 0..time / STEP {
            let produced = self.streamed / self.plan.frame_interval;
            self.streamed += STEP;
            let due = self.streamed / self.plan.frame_interval - produced;
            self.pair.server(self.sender()).produce(u32::try_from(due).unwrap());
            self.pair.wait(STEP)?;
        }
        Ok(())
    }

    fn sender(&self) -> ReplicaId {
        ReplicaId(1 - self.receiver.0)
    }
}
