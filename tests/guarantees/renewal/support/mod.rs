//! What the scenarios about renewal are written with.

mod application;
mod compio;
mod node;
mod pair;
mod relay;
mod replica;

pub(super) use application::{Backlog, GiveUp};
pub(super) use pair::{Cast, Pair, in_both_roles};
pub(super) use relay::{Admission, Relay};
pub(super) use replica::{Kind, Replica};
