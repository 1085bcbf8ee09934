//! Tests that `Debug` omits a server's payload, which may be large or private.

use replink_frame::{ClusterId, Command, GenericHeader};
use replink_transport::OwnedFrame;
use replink_transport::config::Address;
use replink_transport::internals::membership::Request;
use replink_transport::membership::Join;

const PAYLOAD: &str = "card=4111";

#[test]
fn debug_omits_the_body_of_a_frame_and_the_data_of_a_join() {
    let header = GenericHeader::new(ClusterId([7; 16]), Command::PREPARE, PAYLOAD.len());
    let address: Address = "db-3:7400".parse().unwrap();
    let shown = [
        format!("{:?}", OwnedFrame::new(header, PAYLOAD.into())),
        format!("{:?}", Join::new(address.clone(), address.clone()).data(PAYLOAD)),
        format!("{:?}", Request::Join { address, data: PAYLOAD.into() }),
    ];
    assert!(!shown.iter().any(|text| text.contains(PAYLOAD)), "{shown:#?}");
    assert!(
        shown[0].contains("size: 265") && shown[1..].iter().all(|text| text.contains("db-3")),
        "{shown:#?}"
    );
}
