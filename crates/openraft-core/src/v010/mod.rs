//! The adapter for openraft 0.10, as macros, because this crate cannot depend on its prerelease and on its
//! stable release at once.
//!
//! An adapter expands each macro in the module of that name. In a macro, `crate` means that adapter,
//! `openraft` is the adapter's dependency, and `$crate` means this crate.
//!
//! An adapter's module `release` has what differs between the two:
//!
//! | Item | Is |
//! |---|---|
//! | `AppendResult` | The item of `stream_append`. Its error converts to and from `StreamAppendError`. |
//! | `AppendResponse`, `append_response` | The result of `append_entries`, and the conversion to it |
//! | `WireVoteRequest` | A request for a vote as it is on the wire. It converts to and from `VoteRequest`. |
//! | `check_config` | The warnings about a served `Raft`'s settings |
//!
//! The argument `$config` is the trait of those `RaftTypeConfig`s whose membership can drive the roster.
#![allow(clippy::crate_in_macro_def, reason = "`crate` means the adapter")]

mod client;
mod group;
mod local;
mod service;
mod version;
