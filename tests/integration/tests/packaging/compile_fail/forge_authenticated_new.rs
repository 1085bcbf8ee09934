//! The constructor of `Authenticated` is private to the handshake crate.
fn main() {}

fn forge(session: replink_handshake::Session) -> replink_handshake::Authenticated<()> {
    replink_handshake::Authenticated::new((), session)
}
