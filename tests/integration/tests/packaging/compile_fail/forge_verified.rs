//! A `Peer` only describes a replica, and cannot be converted into `Verified`.
fn main() {}

fn forge(peer: replink_handshake::Peer) -> replink_handshake::Verified<()> {
    peer.into()
}
