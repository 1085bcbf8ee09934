//! Everything that exists only for earlier releases of the store. Most of it is for 0.1.0, which runs
//! openraft 0.9.
//!
//! A cluster is upgraded and rolled back one replica at a time. A replica with 0.1.0 knows neither
//! `replink-openraft`'s requests nor introductions, and every version must be able to open a data directory
//! that this one has written.
//!
//! | Module | Purpose |
//! |---|---|
//! | `releases` | Finds out which peers run an earlier release |
//! | `message`, `client`, `server` | Raft's RPCs as openraft 0.9 encodes them |
//! | `network` | Chooses between those and `replink-openraft` for each call |
//! | `search` | Finds the present members after a long absence, if they answer no introductions |
//! | `partner` | Finds out whether a peer that runs 0.1.3 or older is the only other voter |
//! | `stored` | Keeps the data directory safe for a rollback |

mod client;
mod message;
mod network;
mod partner;
mod releases;
mod search;
mod server;
mod stored;

pub(crate) use self::message::{RaftResult, SnapshotChunk, SnapshotError, VoteRequest};
pub(crate) use self::network::MixedNetwork;
pub(crate) use self::partner::has_only_voters;
pub(crate) use self::releases::Releases;
pub(crate) use self::search::{ExtraPeers, Search};
pub(crate) use self::server::RaftServer;
pub(crate) use self::stored::{decode_vote, encode_vote, first_append, history_write, written_history};
