//! `Authenticated` has private fields, so a struct literal cannot build it.
fn main() {}

fn forge(session: replink_handshake::Session) -> replink_handshake::Authenticated<()> {
    replink_handshake::Authenticated { link: (), session: session.into() }
}
