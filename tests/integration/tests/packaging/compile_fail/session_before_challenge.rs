//! The dialer has no session before it receives the challenge.
fn main() {}

fn session(state: replink_handshake::AwaitChallenge<()>) {
    let _ = state.into_parts();
}
