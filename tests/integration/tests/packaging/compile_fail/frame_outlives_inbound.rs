//! A frame borrows from `Inbound`, so it cannot be read after the next call may have overwritten it.
use replink_transport::Inbound;
use replink_transport::codec::Received;

fn read(mut inbound: Inbound) {
    let first = inbound.next();
    let _ = inbound.next();
    if let Ok(Some(Received::Frame(frame))) = first {
        let _ = frame.body();
    }
}

fn main() {}
