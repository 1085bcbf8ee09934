//! `AwaitChallenge::receive` consumes the state, so a failed dial cannot be retried with it.
fn main() {}

fn again(state: replink_handshake::AwaitChallenge<()>) {
    if state.receive(&[0; 256]).is_err() {
        let _ = state.receive(&[1; 256]);
    }
}
