//! `Session` has no `Default`. Only a handshake creates one.
fn main() {}

fn forge() -> replink_handshake::Session {
    replink_handshake::Session::default()
}
