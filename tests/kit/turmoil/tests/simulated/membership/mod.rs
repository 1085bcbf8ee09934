//! Tests of membership that changes. The seeded ones run the recipe of `docs/cluster/membership.md` under
//! turmoil.

mod catching_up;
mod changes;
mod disks;
mod election;
mod healing;
mod hints;
mod joining;
mod log;
mod recipe;
mod replay;
mod simulation;
mod site;
mod stored;
mod world;
