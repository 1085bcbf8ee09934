//! A handshake state cannot stand in for the session half that a codec needs.
fn main() {}

fn frame(state: replink_handshake::AwaitFinish<()>, codec: fn(replink_handshake::Receiving)) {
    codec(state);
}
