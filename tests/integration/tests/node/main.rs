//! Tests of complete nodes on loopback, through the API and events that an embedder sees.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod busy_close;
mod busy_embedder;
mod cluster;
mod diagnostics;
mod dialer;
mod ending;
mod event_loop;
mod fd_exhaustion;
mod flow_control;
mod gate;
mod graceful_close;
mod greeting;
#[cfg(target_os = "linux")]
mod hand_off;
mod key_migration;
mod link_moves;
mod liveness;
mod membership;
mod mesh;
mod own_memory;
mod placement;
mod poll_bytes;
mod pollers;
mod post_quantum;
mod refused_reloads;
mod release;
mod reload;
mod send_queue;
mod server_mistakes;
mod setup_warnings;
mod soak;
mod source;
mod version_one;
mod waiters;
