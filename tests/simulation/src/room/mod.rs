//! The scenario of the room in a send queue: several senders share one lane, and none may starve (rule 53).
//!
//! The seed chooses how each one sends, the sizes of their frames, the queue's two limits and the link's
//! rate. One sender always streams, so the link is never idle. Those that call `queue`, which does not wait
//! its turn, together take less than a quarter of the link.
//!
//! All waits are measured in the bytes that the link writes. A *turnover* is the most bytes that the queue
//! has held in the run.
//!
//! | A wait for | Must end within |
//! |---|---|
//! | `Drained` | Four turnovers |
//! | `queue_async` or `queue_when_ready` | Four turnovers for each task that uses these calls, because all of them may be in the lane's line |
//!
//! A waiting send is overdue after two turnovers. The queue then takes four thirds of one to empty, and the
//! rest allows for whole frames.

mod plan;
mod sender;
mod server;

use replink_sim::Random;
use replink_sim::internals::network::{MILLISECOND, Network, SECOND};
use replink_transport::ReplicaId;

use self::plan::Plan;
use self::server::Server;
use crate::defects::Defect;
use crate::pace::pair::{ENDS, PacedPair};
use crate::poll_bytes::any_options;
use crate::rules::{Broken, broken};

/// A run follows each wait that begins within this many turnovers.
const TURNOVERS: u64 = 8;

/// The slowest link writes its largest frame in a fraction of this time.
const STANDSTILL_MAX: u64 = 10 * SECOND;

pub(crate) struct Script {
    pair: PacedPair<Server>,
    /// The replica that sends.
    leader: ReplicaId,
    plan: Plan,
}

impl Script {
    pub(crate) fn new(network: &Network, seed: u64, defect: Option<Defect>) -> Self {
        let mut random = Random::new(seed ^ 0x7007);
        let plan = Plan::choose(&mut random);
        let leader = random.pick(&ENDS);
        network.lock().note(format_args!("replica {leader} has {plan:?}"));
        let new_server = |handle| Server::new(handle, network, plan.nanos_per_byte, defect);
        let pair = PacedPair::start(network, &plan.config(), 1, any_options, new_server);
        network.lock().set_capacity(plan.socket_bytes);
        Self { pair, leader, plan }
    }

    pub(crate) fn run(&mut self) -> Result<(), Broken> {
        self.pair.wait(5 * SECOND)?;
        self.pair.server(self.leader).start_senders(&self.plan.senders);
        self.run_until(|leader, _| leader.written > TURNOVERS * leader.turnover)?;
        let end = self.pair.server(self.leader).written;
        self.run_until(|leader, _| !leader.has_wait_from_before(end))?;
        let sent = self.pair.server(self.leader).stop_senders();
        self.run_until(|_, follower| follower.received == sent)
    }

    /// Runs both replicas until `is_done` accepts the leader and its follower.
    fn run_until(&mut self, is_done: impl Fn(&Server, &Server) -> bool) -> Result<(), Broken> {
        let follower = ReplicaId(1 - self.leader.0);
        let mut standstill = 0;
        while standstill < STANDSTILL_MAX {
            let received = self.pair.server(follower).received;
            self.pair.wait(MILLISECOND)?;
            let follower = self.pair.server(follower);
            if is_done(&self.pair.server(self.leader), &follower) {
                return Ok(());
            }
            standstill = if follower.received == received { standstill + MILLISECOND } else { 0 };
        }
        Err(broken!(Room, "no more frames arrive, with {:?}", self.plan))
    }
}
