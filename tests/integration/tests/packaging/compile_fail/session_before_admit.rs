//! `Verified` gives no access to the session until the peer is admitted.
fn main() {}

fn session(verified: replink_handshake::Verified<()>) {
    let _ = verified.into_parts();
}
