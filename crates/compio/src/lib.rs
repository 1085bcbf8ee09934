//! Replica links for compio programs.
#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![warn(clippy::exhaustive_structs, clippy::exhaustive_enums)]

mod admission;
mod duplex;
mod endpoint;
mod exchange;
mod link;
mod operation;
mod settings;
mod shard;
mod sys;
mod turns;

pub use duplex::Duplex;
pub use endpoint::LinkEndpoint;
pub use link::{AsyncLink, AsyncSender, DetachError, DetachedLink};
pub use shard::AsyncShard;

pub use replink_transport as transport;
#[doc(no_inline)]
pub use replink_transport::live::LinkEnd;
