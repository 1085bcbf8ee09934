//! Tests of membership that changes. The seeded ones run the recipe of `docs/embedding.md` under turmoil.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod healing;
mod joining;
mod log;
mod recipe;
mod shards;
mod world;
