//! [`Scenario`]: the kinds of run.

/// What a run exercises.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Scenario {
    /// Nodes with several shards, which send frames and are attacked.
    #[default]
    Links,
    /// Nodes with a message layer, whose applications send messages, requests and streams.
    Messages,
    /// Nodes whose membership changes, and which take part in introductions.
    Membership,
    /// Nodes with a `Messenger` on each of several shards, whose links move and are handed off.
    Messengers,
    /// Two to five idle nodes, which reconnect after many faults.
    Reconnects,
    /// Nodes with the message layer of a `Cluster`, which drain under steady load and answer late.
    ClusterLoad,
    /// The same load on a `Messenger` for each shard.
    MessengerLoad,
    /// Two nodes whose servers poll seldom, take long for each frame, or leave their events for later.
    Pace,
    /// Two nodes, of which one takes a steady stream with jitter and stalls.
    IrregularPace,
    /// Two nodes whose servers pause lanes, wait for room and resend, as the manual says.
    FlowControl,
    /// Two nodes, of which one has several kinds of sender that compete for the room in one send queue.
    Room,
}
