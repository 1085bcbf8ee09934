//! The scenario of [`Messenger`](replink_requests::Messenger): three nodes with random numbers of shards and lanes,
//! whose applications use only its public API.
//!
//! ```text
//!   Script ───► Cluster ─► Process ─► Worker ─► Messenger
//!    phases,    processes             one for
//!    faults                           each shard
//! ```
//!
//! The workers tell the [`Ledger`](ledger::Ledger) what they did and saw. It judges the messengers only by that.

mod cluster;
mod ledger;
mod script;
mod worker;

pub(super) use self::script::Script;
