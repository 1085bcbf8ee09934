//! RPCs between replicas. Only `transport` depends on replink; the benchmark's other transports share the rest.

mod handler;
mod message;
mod network;
mod transport;

pub(crate) use self::handler::{RequestHandler, handle_raft_request};
pub(crate) use self::message::{Operation, OperationError, OperationOutput, PeerRequest, PeerResponse};
pub(crate) use self::network::{CallError, Network, Rpc};
pub(crate) use self::transport::{Peers, StoreCodec, answer_requests};
