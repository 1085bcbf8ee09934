//! Tests of membership that changes. The seeded ones run the recipe of `docs/membership.md` under turmoil.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod changes;
mod disks;
mod healing;
mod hints;
mod joining;
mod log;
mod recipe;
mod shards;
mod simulation;
mod site;
mod stored;
mod world;
