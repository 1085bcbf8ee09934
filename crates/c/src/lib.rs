//! A C and C++ API for the node in [`replink_transport`].
//!
//! `include/replink.h` is generated from these sources, and the README has a complete example. Each function
//! documents ownership. These rules apply to all of them:
//!
//! - A null pointer for a required argument is an error, not a crash. Any other pointer must be valid.
//! - A panic never unwinds into C; it becomes [`ReplinkStatus::Panic`]. Callbacks must not unwind either: a
//!   C++ exception that escapes one aborts the process.
//! - After an error, [`replink_last_error`] on the same thread describes it.
//! - A link with less protection than configured causes an error or a log message. Until a log callback is
//!   [set](replink_set_log), warnings and errors go to stderr.
#![cfg_attr(docsrs, feature(doc_cfg))]
#![allow(unsafe_code, reason = "a C API needs raw pointers; each use has a safety comment")]
#![allow(clippy::missing_safety_doc, reason = "each function's documentation states the caller's duties")]

mod body;
mod config;
mod event;
mod handle;
mod header;
mod health;
mod link;
mod log;
mod node;
#[cfg(feature = "ops")]
mod ops;
mod pointers;
mod shard;
mod stats;
mod status;

pub use body::ReplinkRelease;
pub use config::{
    ReplinkConfig, replink_config_deny, replink_config_free, replink_config_load, replink_config_parse,
};
pub use event::{ReplinkEvent, ReplinkEventCallback, ReplinkEventKind};
pub use handle::{
    ReplinkHandle, replink_handle_clone, replink_handle_free, replink_header_init, replink_is_stopped,
    replink_queue, replink_reload, replink_replica, replink_send, replink_shutdown, replink_wake,
};
pub use header::{ReplinkHeader, replink_header_set_view, replink_header_size, replink_header_view};
pub use link::{ReplinkPause, replink_end_link, replink_pause, replink_pause_free};
pub use log::{ReplinkLogCallback, ReplinkLogLevel, replink_set_log};
pub use node::{
    ReplinkNode, replink_node_address, replink_node_bind, replink_node_bind_listener, replink_node_free,
    replink_node_start,
};
#[cfg(feature = "ops")]
pub use ops::{ReplinkOps, replink_ops_free, replink_ops_start};
pub use shard::{
    ReplinkShard, replink_shard_fd, replink_shard_free, replink_shard_handle, replink_shard_is_stopped,
    replink_shard_poll, replink_shard_timeout,
};
pub use stats::{
    ReplinkLink, ReplinkLinkCallback, ReplinkStats, replink_link_is_post_quantum, replink_links,
    replink_stats,
};
pub use status::{ReplinkStatus, replink_last_error, replink_status_name, replink_version};
