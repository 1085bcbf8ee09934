//! [`Script`]: rounds of pauses and faults. After each, the network heals and every frame must arrive.

use std::time::Duration;

use replink_sim::Random;
use replink_sim::internals::network::{MILLISECOND, Network, SECOND};
use replink_tests::waiting_call::Call;
use replink_transport::ReplicaId;

use super::server::{Lane, Refusal, Server};
use crate::defects::Defect;
use crate::faults::{cut, record};
use crate::pace::embedder::{Embedder, Pace};
use crate::pace::pair::{ENDS, PacedPair, config};
use crate::poll_bytes::any_options;
use crate::rules::{Broken, broken};

/// Longer than a node needs to notice a reset behind waiting frames, or to redial.
const NOTICE_TIME: u64 = 8 * SECOND;

/// The seconds within which all frames must arrive. A link on a retired key may hold up its lane for a
/// minute.
const HEALING_SECONDS: usize = 90;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Move,
    CancelledSend,
    Rotation,
    Reset,
    /// All connections are reset, and no new one can be made for a while.
    Outage,
    HandOff,
    /// A server ends a lane's newest link now, or that of the next frame.
    Ending,
}

const FAULTS: [Fault; 7] = [
    Fault::Move,
    Fault::CancelledSend,
    Fault::Rotation,
    Fault::Reset,
    Fault::Outage,
    Fault::HandOff,
    Fault::Ending,
];

pub(crate) struct Script {
    pair: PacedPair<Server>,
    random: Random,
    lanes: u16,
    /// Whether `link_max_age` is set. A paused lane can then use up its renewals, and a rotation ends such a
    /// lane.
    has_max_age: bool,
    /// Whether this round has had its rotation.
    has_rotated: bool,
}

impl Script {
    pub(crate) fn new(network: &Network, seed: u64, defect: Option<Defect>) -> Self {
        let mut random = Random::new(seed ^ 0xf10c);
        let mut config = config(&[0]);
        config.link.lanes = random.pick(&[1, 1, 2]);
        config.link.link_max_age = Duration::from_secs(random.pick(&[0, 0, 3, 10]));
        if random.once_in(2) {
            config.link.send_queue_frames = 16;
        }
        let shards = random.between(1, 2);
        Self {
            pair: PacedPair::start(network, &config, shards, any_options, |handle| {
                Server::new(handle, network, defect)
            }),
            random,
            lanes: config.link.lanes,
            has_max_age: !config.link.link_max_age.is_zero(),
            has_rotated: false,
        }
    }

    pub(crate) fn run(&mut self) -> Result<(), Broken> {
        self.heal()?;
        (0..2).try_for_each(|_| self.run_round())
    }

    fn run_round(&mut self) -> Result<(), Broken> {
        // With only a few kinds of fault, the resend after one rarely hides a frame that another has lost.
        let faults = [self.random.pick(&FAULTS), self.random.pick(&FAULTS)];
        self.has_rotated = false;
        for id in ENDS {
            self.pair.server(id).downs.clear();
            self.pair.server(id).refusal = None;
            self.choose_pace(id);
            self.pair.server(id).stream_call = self.random.pick(&Call::ALL);
            self.pair.server(id).answer_call = self.random.pick(&Call::ALL);
        }
        for _ in 0..self.random.between(3, 8) {
            for id in ENDS {
                self.produce_and_pause(id);
            }
            self.pair.wait(self.random.pick(&[0, MILLISECOND, 300 * MILLISECOND]))?;
            if self.random.once_in(2) {
                let fault = self.random.pick(&faults);
                self.inject(fault)?;
            }
            self.pair.wait(self.random.pick(&[10 * MILLISECOND, SECOND, 6 * SECOND]))?;
            for id in ENDS {
                self.pair.server(id).end_refused_links();
            }
        }
        self.heal()?;

        let may_end_a_link = |fault| match fault {
            Fault::Move | Fault::CancelledSend => false,
            Fault::Rotation => self.has_max_age,
            Fault::Reset | Fault::Outage | Fault::HandOff | Fault::Ending => true,
        };
        let down = ENDS.into_iter().find_map(|id| self.pair.server(id).downs.first().copied());
        match down {
            Some(reason) if !faults.into_iter().any(may_end_a_link) => {
                Err(broken!(Pauses, "a link has ended without a fault: {reason}"))
            }
            _ => Ok(()),
        }
    }

    fn choose_pace(&mut self, id: ReplicaId) {
        let ticking = Pace { tick: 100 * MILLISECOND, frame_time: MILLISECOND, ..Pace::PROMPT };
        let pace = self.random.pick(&[
            Pace::PROMPT,
            Pace::PROMPT,
            ticking,
            Pace::SELDOM,
            Pace::BATCHES,
            Pace::NO_EVENTS,
        ]);
        self.pair.network.lock().note(format_args!("replica {id} has {pace:?}"));
        self.pair.server(id).pace = pace;
    }

    fn produce_and_pause(&mut self, id: ReplicaId) {
        let mut server = self.pair.server(id);
        for lane in 0..self.lanes {
            server.lanes[usize::from(lane)].produced += self.random.pick(&[0, 1, 5, 5, 300]);
            if self.random.once_in(2) {
                let is_paused = self.random.once_in(2);
                self.pair.network.lock().note(format_args!("replica {id} pauses lane {lane}: {is_paused}"));
                server.set_paused(lane, is_paused);
            }
        }
    }

    fn inject(&mut self, fault: Fault) -> Result<(), Broken> {
        let id = self.random.pick(&ENDS);
        let network = self.pair.network.clone();
        match fault {
            Fault::Move => {
                let handle = self.pair.server(id).handle().clone();
                for link in handle.stats().links {
                    handle.move_link(link.link, self.random.below(handle.shards()));
                }
            }
            Fault::CancelledSend => self.pair.server(id).lanes.iter_mut().for_each(Lane::cancel_send),
            Fault::Reset => cut(&network, &mut self.random),
            // After a rotation, a paused acceptor may stay between two links for the minute of the retired
            // key.
            Fault::Rotation | Fault::Outage if self.has_rotated => {}
            Fault::Rotation => {
                record(&network, "rotation");
                self.has_rotated = true;
                self.pair.rotate(id, self.random.pick(&[0, 5 * SECOND]))?;
            }
            Fault::Outage => self.run_outage()?,
            Fault::HandOff => {
                record(&network, "hand-off begins");
                self.pair.server(id).pace = Pace::PROMPT; // A shard stops only after its events are taken.
                self.end_links_at_once(id); // A late call could not reach the successor's links.
                self.pair.hand_off(id, &mut self.random)?;
            }
            Fault::Ending => {
                let mut server = self.pair.server(id);
                server.refusal = self.random.pick(&[None, Some(Refusal::AtOnce), Some(Refusal::Late)]);
                let lane = u16::try_from(self.random.below(self.lanes.into())).unwrap();
                if let (None, Some(link)) = (server.refusal, server.handle().link(server.peer(), lane)) {
                    server.end_link(link);
                }
            }
        }
        Ok(())
    }

    /// Makes a server end the links of the frames that it has refused, and refuse no frame late.
    fn end_links_at_once(&self, id: ReplicaId) {
        let mut server = self.pair.server(id);
        server.end_refused_links();
        server.refusal = server.refusal.and(Some(Refusal::AtOnce));
    }

    /// No lane may count as connected, although its `Down` may wait behind paused frames.
    fn run_outage(&mut self) -> Result<(), Broken> {
        record(&self.pair.network, "outage");
        self.pair.network.lock().conditions.connect_errors = 1;
        self.pair.wait(SECOND)?; // The connections that were being made are established.
        let connections = self.pair.network.lock().established();
        for connection in connections {
            self.pair.network.lock().cut(connection);
        }
        self.pair.wait(NOTICE_TIME)?;
        for id in ENDS {
            if let Some(lane) = (0..self.lanes).find(|&lane| self.pair.server(id).is_connected(lane)) {
                return Err(broken!(
                    IsConnected,
                    "lane {lane} of replica {id} is connected during an outage"
                ));
            }
        }
        self.pair.network.lock().conditions.connect_errors = 0;
        Ok(())
    }

    fn heal(&mut self) -> Result<(), Broken> {
        self.pair.network.lock().note(format_args!("the healing begins"));
        for id in ENDS {
            self.end_links_at_once(id);
            let mut server = self.pair.server(id);
            server.pace = Pace::PROMPT;
            (0..self.lanes).for_each(|lane| server.set_paused(lane, false));
        }
        self.pair.wait(NOTICE_TIME)?;
        for _ in 0..HEALING_SECONDS {
            if self.check_healed().is_ok() {
                break;
            }
            self.pair.wait(SECOND)?;
        }
        self.check_healed()
    }

    fn check_healed(&self) -> Result<(), Broken> {
        for id in ENDS {
            let server = self.pair.server(id);
            let peer = self.pair.server(server.peer());
            for (number, (own, peers)) in (0..).zip(server.lanes.iter().zip(&peer.lanes)) {
                if !server.is_connected(number) {
                    return Err(broken!(Connected, "lane {number} of replica {id} is not connected"));
                }
                if own.received != peers.produced {
                    let (received, produced) = (own.received, peers.produced);
                    return Err(broken!(
                        Resends,
                        "replica {id} has {received} of {produced} frames on lane {number}"
                    ));
                }
                if own.acknowledged != own.produced {
                    let missing = own.produced - own.acknowledged;
                    return Err(broken!(
                        Resends,
                        "replica {id} lacks {missing} acknowledgements on lane {number}"
                    ));
                }
            }
            server.check_downs()?;
        }
        Ok(())
    }
}
