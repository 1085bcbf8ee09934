//! The tests that run on both versions, with real `Raft`s and real nodes. All but `real_sockets` use
//! turmoil's network and clock.
//!
//! Each test binary says what `openraft`, `adapter` and `crate::version` are.

mod combined_faults;
mod empty_log;
mod existing_log;
mod followers;
mod groups;
mod hosts;
mod joins;
mod later_groups;
pub(crate) mod logs;
mod lost_disks;
pub(crate) mod node;
mod other_history;
mod own_membership;
#[cfg(target_os = "linux")]
mod real_sockets;
mod recovery;
mod seeds;
mod site;
mod steady_leader;
