//! `Nonce` is not `Copy`, so it cannot be used twice.
fn main() {}

fn twice(nonce: replink_handshake::Nonce, used: fn(replink_handshake::Nonce)) {
    used(nonce);
    used(nonce);
}
