//! The third scenario: a cluster whose membership changes, with embedders that call `follow_log` or `set_roster`.
//!
//! ```text
//!   Script ─┬─► Cluster ─┬─► Replica ─► Node
//!    phases │  scheduler └─► Log
//!           ├─► Restore
//!           ├─► Operator ─► Joining ─┐
//!           └─► Clients ─────────────┴─► Call
//! ```
//!
//! The [`Log`](log::Log) stands in for consensus. A majority of the voters stores each entry before it commits. A
//! replica learns of the commit only over a link, and only from the leader.

mod call;
mod clients;
mod cluster;
mod joining;
mod log;
mod node;
mod operator;
mod plan;
mod replay;
mod replica;
mod restore;
mod script;
#[cfg(test)]
mod tests;

pub(super) use self::script::Script;
