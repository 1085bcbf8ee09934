//! The acceptor cannot admit a peer before it receives the Finish.
fn main() {}

fn session(state: replink_handshake::AwaitFinish<()>) {
    let _ = state.admit();
}
