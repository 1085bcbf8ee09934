//! `blocking::open` needs an `Authenticated` link, not one that is only `Verified`.
use replink_handshake::Verified;
use replink_transport::{Link, blocking};
use replink_transport::codec::OutboundLimits;

fn open(state: Verified<Link>, limits: OutboundLimits) {
    let _ = blocking::open(state, limits);
}

fn main() {}
