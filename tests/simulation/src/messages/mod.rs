//! The second scenario: three nodes with a message layer each, and applications that use all of it.
//!
//! ```text
//!   Script ───► Cluster ─► Process ─┬─► Application ─► Task ─┐
//!    phases,    processes           ├─► HandOff              ├─► Layer
//!    faults                         └─► Shell ───────────────┘
//! ```
//!
//! The applications tell the [`Ledger`](ledger::Ledger) what they did and saw. It judges the layer only by that.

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
