//! A replicated key-value store: openraft for consensus, replink between the replicas, and redb for storage.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`storage`] | The Raft log, the state machine and snapshots |
//! | `peers` | RPCs between replicas over replink, including openraft's network |
//! | `roster`, `address`, `search` | Keep the replink node's roster in step with the Raft membership |
//! | `leader` | Operations that only the leader can execute |
//! | `store` | Client operations on any replica, forwarded to the leader where needed |
//! | `http`, `status` | The HTTP API and the status page |
//! | `settings` | The flags of `serve`, and the `[store]` table |
//! | `operations` | Metrics, health checks, reloads and systemd notification |
//! | `upgrade` | Hot upgrade: hands the links to a new process |
//! | [`serve`], [`local`] | The `serve` and `local` commands |
//! | [`bench`](mod@bench) | The `bench` command, which compares replink with other transports |

mod address;
pub mod bench;
mod http;
mod leader;
pub mod local;
mod operations;
mod peers;
mod roster;
mod search;
pub mod serve;
mod settings;
mod status;
pub mod storage;
mod store;
pub mod types;
mod upgrade;
