//! The groups of one shard, and their connection to replink.

use std::collections::BTreeMap;

use replink_transport::driver::Socket;
use replink_transport::{Event, Handle, ReplicaId, SendError};

use crate::replica::Recipients;
use crate::{GroupId, Message, Operation, REPLICAS, Replica, Start};

/// The number of groups.
pub const GROUPS: GroupId = 4;

/// The value that `cluster.link.lanes` must have.
pub const LANES: u16 = 2;

/// Returns the lane that carries the messages of `group`. It must be the same on every node.
fn lane_of(group: GroupId) -> u16 {
    group % LANES
}

/// Returns the shard that runs `group`. replink gives the links of the group's lane to the same shard.
fn shard_of(group: GroupId, shards: usize) -> usize {
    usize::from(lane_of(group)) % shards
}

/// The replicas that one shard runs. No other thread uses them.
///
/// The methods take a `Handle<S>` for any socket type, so the same code runs on TCP and in a simulation.
#[derive(Debug)]
pub struct Groups {
    replicas: BTreeMap<GroupId, Replica>,
}

impl Groups {
    /// Creates the replicas of shard number `shard`, on a node with `shards` shards.
    pub fn new(id: ReplicaId, shard: usize, shards: usize, start: Start) -> Self {
        let groups = (0..GROUPS).filter(|&group| shard_of(group, shards) == shard);
        Self { replicas: groups.map(|group| (group, Replica::new(id, group, start))).collect() }
    }

    /// Returns the replicas, in the order of their groups.
    pub fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.values()
    }

    /// Passes a frame to its group. Ignores other events, and frames that are not for a group of this shard.
    ///
    /// # Errors
    ///
    /// Fails if a message can never be sent, for example because it exceeds `max_frame_size`.
    pub fn handle_event<S: Socket>(&mut self, event: &Event<'_>, node: &Handle<S>) -> Result<(), SendError> {
        let Event::Frame { peer, frame, .. } = event else { return Ok(()) };
        let Some(message) = Message::decode(frame.header(), frame.body()) else { return Ok(()) };
        let Some(replica) = self.replicas.get_mut(&message.group) else { return Ok(()) };
        // The handshake has authenticated `peer`, so a message needs no field for its sender.
        replica.handle(*peer, message);
        send_outbox(replica, node)
    }

    /// Advances the timers of every group by one tick.
    ///
    /// # Errors
    ///
    /// The same as [`Groups::handle_event`].
    pub fn tick<S: Socket>(&mut self, node: &Handle<S>) -> Result<(), SendError> {
        for replica in self.replicas.values_mut() {
            replica.tick();
            send_outbox(replica, node)?;
        }
        Ok(())
    }

    /// Stands in for clients: submits an operation from `next` to each group whose primary is on this shard.
    ///
    /// # Errors
    ///
    /// The same as [`Groups::handle_event`].
    pub fn submit<S: Socket>(
        &mut self,
        node: &Handle<S>,
        mut next: impl FnMut() -> Operation,
    ) -> Result<(), SendError> {
        for replica in self.replicas.values_mut() {
            replica.submit(next());
            send_outbox(replica, node)?;
        }
        Ok(())
    }
}

/// Queues the messages of `replica` on the lane of its group.
fn send_outbox<S: Socket>(replica: &mut Replica, node: &Handle<S>) -> Result<(), SendError> {
    let lane = lane_of(replica.group());
    for (recipients, message) in replica.take_outbox() {
        let (header, body) = message.encode(node.cluster());
        let is_recipient = |peer: &ReplicaId| match recipients {
            Recipients::One(recipient) => *peer == recipient,
            Recipients::Others => *peer != node.replica(),
        };
        for peer in REPLICAS.into_iter().filter(is_recipient) {
            match node.queue((peer, lane), &header, body.clone()) {
                Err(error) if error.is_misuse() => return Err(error),
                // If the link is down or its queue is full, the message is lost. A later tick repairs that.
                Ok(()) | Err(_) => {}
            }
        }
    }
    Ok(())
}
