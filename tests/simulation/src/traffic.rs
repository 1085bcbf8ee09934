//! Generates the frames that the embedders send.

use bytes::Bytes;
use replink_frame::{Command, GenericHeader, ReplicaId};
use replink_handshake::cluster_id;
use replink_sim::Random;
use replink_sim::internals::network::Network;
use replink_transport::SendCause;
use replink_transport::driver::Token;

use super::defects::Defect;
use super::hooks::StateExt;
use super::hosts::REPLICAS;
use super::ledger::Ledger;
use super::plan::Plan;
use super::process::{Process, read_stamp};
use super::rules::{Broken, broken};

/// The frame generator. Bodies are slices of one random pool, because generating each would dominate the run
/// time.
#[derive(Debug)]
pub(super) struct Traffic {
    pool: Bytes,
}

impl Traffic {
    pub(super) fn new(random: &mut Random, plan: &Plan) -> Self {
        Self { pool: random.bytes(2 * plan.body_max).into() }
    }

    /// Sends one frame or a burst on a random link of `process`.
    pub(super) fn send(
        &self,
        process: &Process,
        network: &Network,
        plan: &Plan,
        random: &mut Random,
        ledger: &mut Ledger,
    ) -> Result<(), Broken> {
        let to = (process.replica.0 + 1 + u8::try_from(random.below(usize::from(REPLICAS) - 1)).unwrap())
            % REPLICAS;
        let shard = &process.shards[random.below(process.shards.len())].thread.shard;
        let lane = u16::try_from(random.below(plan.lanes.into())).unwrap();
        let times = if random.once_in(6) { 30 } else { 1 };
        for _ in 0..times {
            let Some(link) = process.handle.link(ReplicaId(to), lane) else {
                let leaves = process.stopping.is_some() && process.hand_off.is_none();
                if leaves && network.lock().has(Defect::FrameAfterGoodbye) {
                    let live = ledger.live(process.id).into_iter();
                    live.for_each(|(_, _, _, end)| ledger.accepted(end, 0));
                }
                return Ok(());
            };
            let end = network
                .lock()
                .end_of(process.id, Token(link.0))
                .ok_or_else(|| broken!(Lanes, "{link} has no connection"))?;
            let (header, body) = self.frame(random, plan, ledger.accepted_at(end));
            // Send through the shard if its lane matches, and otherwise through the handle.
            let sent = if shard.lane() == lane {
                shard.send(ReplicaId(to), &header, body.clone())
            } else {
                process.handle.send((ReplicaId(to), lane), &header, body.clone())
            };
            match sent {
                Ok(_) => {
                    ledger.accepted(end, read_stamp(&header, &body).digest);
                    ledger.gaps.accepted((process.id, ReplicaId(to), lane), end);
                    ledger.senders.accepted(end, header.size.get());
                }
                Err(error) => {
                    let mut state = network.lock();
                    match error.cause() {
                        SendCause::Backpressure { .. } => {
                            state.trace.count("backpressure");
                            ledger.senders.refused((process.id, link));
                        }
                        SendCause::Leaving | SendCause::Closed | SendCause::Failed(_) => {
                            state.trace.count("send on a closing link");
                        }
                        cause => return Err(broken!(Lanes, "not sent on {link}, which is up: {cause}")),
                    }
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn frame(&self, random: &mut Random, plan: &Plan, number: u64) -> (GenericHeader, Bytes) {
        let most = match random.below(40) {
            0 => plan.body_max,
            1..8 => plan.body_max.min(20_000),
            8..16 => 0,
            _ => 600,
        };
        let len = random.between(0, most);
        let from = random.below(self.pool.len() - len);
        let body = self.pool.slice(from..from + len);
        let mut header = GenericHeader::new(cluster_id("orders"), Command::PREPARE, len);
        header.reserved_command[..8].copy_from_slice(&number.to_le_bytes());
        (header, body)
    }
}
