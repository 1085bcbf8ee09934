//! `replink probe --address`: asks a member for its roster with an introduction, which needs no roster here.

use std::error::Error;
use std::net::SocketAddr;
use std::time::Instant;

use replink_transport::codec::InboundError;
use replink_transport::config::{Address, Config};
use replink_transport::exchange::{DialFailure, UnreachableReason};
use replink_transport::frame::{ReplicaId, Status};
use replink_transport::handshake::DialTarget;
use replink_transport::incarnation;
use replink_transport::internals::membership::{CallError, Caller, Joiner, Reply, Request, call};
use replink_transport::membership::{CommittedRoster, JoinError, Member};
use serde_json::{Value, json};

use super::{Outcome, ended, rejected, unreachable, unresolved};
use crate::dns;

/// Returns the outcome, and the address that was dialed if there is only one. Fails if the configuration has
/// no key for the member.
pub(super) fn probe(
    config: &Config,
    peer: Option<ReplicaId>,
    address: &Address,
) -> Result<(Outcome, Option<SocketAddr>), Box<dyn Error>> {
    let endpoint = Joiner::endpoint_of(config, incarnation()?).map_err(|error| match error {
        JoinError::Unusable(reason) => reason,
        other => other.to_string(),
    })?;
    let replica = peer.unwrap_or(endpoint.local().replica);
    if endpoint.key_count(replica) == 0 {
        return Err(
            "pair secrets need --peer, with the ID of a replica that the pair file has a secret for".into()
        );
    }
    let addresses = match dns::resolve(address) {
        Ok(addresses) => addresses,
        Err(error) => return Ok((unresolved(address, &error), None)),
    };
    let dialed = addresses.first().copied().filter(|_| addresses.len() == 1);
    // No replica learns anything from the empty roster.
    let (request, now) = (Request::Roster(CommittedRoster::default()), Instant::now());
    let timeout = config.auth.handshake_timeout;
    let caller = Caller::new(&endpoint, replica, addresses, &request, timeout, now + 2 * timeout, now);
    let refusal = |status, authenticated, by_us, explanation| Outcome::Rejected {
        status,
        authenticated,
        by_us,
        explanation,
    };
    let outcome = match call(&endpoint, caller) {
        Ok((found, _)) if peer.is_some_and(|peer| peer != found.replica) => {
            let explanation = format!("replica {} answered where {replica} was expected", found.replica);
            refusal(Status::NOT_ALLOWED, true, true, explanation)
        }
        Ok((peer, Reply::Roster(roster) | Reply::Confirmed(roster))) => Outcome::Member { peer, roster },
        Ok(_) => ended("the member did not answer with its roster".to_owned()),
        Err(CallError::Dial(failure)) if failure.reason() != UnreachableReason::Rejected => {
            unreachable(&failure)
        }
        Err(CallError::Dial(DialFailure::Handshake(error))) => {
            rejected(&error, &endpoint, DialTarget::new(replica))
        }
        Err(CallError::Inbound(InboundError::LateReject(reject))) => {
            refusal(reject.status, reject.authenticated, false, reject.to_string())
        }
        Err(error @ CallError::Unanswered) => {
            let explanation = format!(
                "{error}; that is normal for a server without a membership log, or one that is starting; to test a link, \
                 run the probe on the machine with the lower ID, with --replica-id and --peer in place of --address"
            );
            refusal(Status::POLICY_MISMATCH, false, false, explanation)
        }
        Err(error) => ended(error.to_string()),
    };
    Ok((outcome, dialed))
}

pub(super) fn describe(member: &Member) -> Value {
    json!({"id": member.id.0, "address": member.address.to_string(), "role": member.role.as_str(), "joined": member.joined})
}
