//! The scenario of messages: three nodes with a message layer each, and applications that use all of it.
//!
//! ```text
//!   Script ───► Cluster ─► Process ─┬─► Application ─► Task ─┐
//!    phases,    processes           ├─► HandOff              ├─► Layer
//!    faults                         └─► Shell ───────────────┘
//! ```
//!
//! The applications tell the [`Ledger`](ledger::Ledger) what they did and saw. It judges the layer only by
//! that.
//!
//! Each layer is driven as `Cluster` drives it. The applications send, broadcast, request, stream, push,
//! cancel, leave requests behind, stall and reply late. They retry an operation only when the layer wakes it.
//! All layers have the same release, and no command policy.
//!
//! A run has these phases:
//!
//! - **Faults:** Slow links, partitions, resets, crashes, busy shards, removals, changed frame limits, closed
//!   inboxes, full queues, requests that outrun a peer or wait for it, and pauses and shutdowns that run out
//!   of time.
//! - **Calm:** Renewals, key rotations, stalls, changes of `bulk_rate`, and hand-offs that have time, also of
//!   two replicas at once.
//! - **Drains:** A removal, or the shutdown of one or two replicas, with items in flight.

mod application;
mod calls;
mod cluster;
mod faults;
mod hand_off;
mod ledger;
mod pair;
pub(super) mod payload;
pub(super) mod plan;
mod process;
mod rate;
mod script;
pub(super) mod shell;
mod surroundings;
mod task;
mod testbed;

pub use self::pair::Pair;
pub(super) use self::script::Script;
pub use self::testbed::Testbed;
