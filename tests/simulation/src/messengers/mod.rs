//! The scenario of [`Messenger`](replink_requests::Messenger): three nodes with random numbers of shards and
//! lanes, whose applications use only its public API.
//!
//! ```text
//!   Script ───► Cluster ─► Process ─► Worker ─► Messenger
//!    phases,    processes             one for
//!    faults                           each shard
//! ```
//!
//! The workers tell the [`Ledger`](ledger::Ledger) what they did and saw. It judges the messengers only by
//! that.
//!
//! A run has one to three lanes, and each start of a replica has one to three shards. Under rule 21, an item
//! must also arrive on the shard that its lane gives, while no link has moved.
//!
//! A run has these phases:
//!
//! - **Faults:** Links move between shards. Hand-offs, resets, partitions, busy shards, short shutdowns and
//!   crashes occur.
//! - **Calm:** Hand-offs, which must lose no message and which no peer may notice.
//! - **Drains:** One shard's messenger shuts its node down while items are in flight, and a link is asked to
//!   move.

mod cluster;
mod ledger;
mod script;
mod worker;

pub(super) use self::script::Script;
