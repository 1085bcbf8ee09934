//! The store's own requests between replicas. Raft's travel beside them, through `replink-openraft`.

mod handler;
mod message;
mod transport;

pub(crate) use self::handler::{RequestHandler, answer_requests};
pub(crate) use self::message::{
    Operation, OperationError, OperationOutput, PeerRequest, PeerResponse, Stamp, encode,
};
pub(crate) use self::transport::{CallError, Peers, call, call_stamped, exchange};
