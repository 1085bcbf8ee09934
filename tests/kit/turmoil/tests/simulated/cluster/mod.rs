//! Tests of `Cluster` itself that need virtual time.

mod hosts;
mod ledger;
mod receiver;
mod scripted;
mod seeds;
mod sender;
