//! The bytes of a `Secret` are not accessible outside the handshake crate.
fn main() {}

fn read(secret: &replink_handshake::Secret) -> &[u8] {
    secret.bytes()
}
