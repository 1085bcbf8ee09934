//! `Secret` does not implement `PartialEq`, because an ordinary comparison leaks timing.
fn main() {}

fn compare(a: &replink_handshake::Secret, b: &replink_handshake::Secret) -> bool {
    a == b
}
