//! The replicated commands, their size limits, and the store's instances of openraft's types.

// `storage` builds on `data`, and `Raft` builds on `storage`.
pub(crate) mod data;

pub use self::data::*;
use crate::storage::StateMachine;

/// The handle to openraft.
pub type Raft = openraft::Raft<TypeConfig, StateMachine>;
