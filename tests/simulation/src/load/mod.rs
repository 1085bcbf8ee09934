//! The scenarios about time. Three replicas send without pause and answer late, as servers that wait for a
//! disk do. One of them, the *subject*, then hands off, shuts down, or serves a snapshot.
//!
//! ```text
//!   Script ───► Process ─► Application ─► Endpoint ─► the layer of a `Cluster`, or a `Messenger`
//!               one for    one for
//!               each node  each shard
//! ```
//!
//! The network has no faults. The [`Ledger`](ledger::Ledger) therefore expects every item, and each urgent
//! one in time.
//!
//! An answer is up to 700 ms late, and a snapshot is 12 MiB of replies. In some runs a bulk queue is always
//! full, or a third replica is frozen.

mod application;
mod endpoint;
mod ledger;
mod plan;
mod script;

pub(super) use self::endpoint::{ClusterEndpoint, MessengerEndpoint};
pub(super) use self::script::Script;
