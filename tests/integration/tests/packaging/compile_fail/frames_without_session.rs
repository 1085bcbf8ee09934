//! `Inbound` needs a session half, so it cannot read from a link that is still in its handshake.
use replink_handshake::AwaitFinish;
use replink_transport::{Inbound, Link};

fn read(state: AwaitFinish<Link>) {
    let mut inbound = Inbound::new(state, 1024);
    let _ = inbound.next();
}

fn main() {}
