//! Tests of `Cluster` itself that need virtual time. They are here because this test binary already builds turmoil.

mod ledger;
mod receiver;
mod scripted;
mod seeds;
mod sender;
