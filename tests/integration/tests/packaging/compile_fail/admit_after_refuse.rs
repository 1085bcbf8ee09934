//! `refuse` consumes `Verified`, so a refused peer cannot be admitted afterwards.
fn main() {}

fn both(verified: replink_handshake::Verified<()>) {
    let _ = verified.refuse(replink_frame::Status::BUSY, 0);
    let _ = verified.admit();
}
