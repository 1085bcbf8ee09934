//! `Sending` cannot be built from its parts, so a caller cannot leave out its record sealer.
use replink_handshake::{Sending, SendingControl};

fn forge(control: SendingControl) -> Sending {
    Sending { control, sealer: None }
}

fn main() {}
