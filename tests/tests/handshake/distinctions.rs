//! What has to be told apart: bindings, Hellos with and without a proof, what version 1 has and has not, and replicas'
//! addresses from those of others.

use replink_frame::{Flags, ReplicaId, Version};
use replink_handshake::{ChannelBinding, DialError, DialTarget, Dialer, disabled};
use replink_tests::fixtures::{SECRET, Sides, dialer_config, fresh, key, local, supports};
use replink_transport::gate::{Gate, Terms};

#[test]
fn bindings_are_the_same_where_mode_and_value_are() {
    let [none, zeros, one, last] = [
        ChannelBinding::None,
        ChannelBinding::TlsExporter([0; 32]),
        ChannelBinding::TlsExporter([1; 32]),
        ChannelBinding::TlsExporter(std::array::from_fn(|index| if index == 31 { 2 } else { 1 })),
    ];
    let all = [none, zeros, one, last];
    for (index, binding) in all.iter().enumerate() {
        for (other, compared) in all.iter().enumerate() {
            assert_eq!(binding == compared, index == other, "{index} {other}");
        }
    }
}

/// H-12: who takes both kinds asks no proof of a Hello that offers none, and of no other.
#[test]
fn only_a_hello_without_a_nonce_offers_no_proof() {
    let ((), hello) = {
        let (dialed, hello) = disabled::dial((), &local(0), ReplicaId(2)).unwrap();
        (dialed.into_parts().0, hello)
    };
    assert!(disabled::is_hello(hello.bytes()));
    for version in [Version::V1, Version::V2] {
        assert!(!disabled::is_hello(Sides::new(version).dial().1.bytes()), "{version}");
    }
    // One that nobody sends, but for who wants to be asked for nothing.
    let mut without_nonce = Sides::new(Version::V2).dial().1;
    without_nonce.fields_mut().nonce = [0; 32];
    assert!(!disabled::is_hello(without_nonce.bytes()));
}

/// H-13: neither a lane nor a flag is dropped in silence.
#[test]
fn a_version_1_dialer_asks_for_nothing_that_there_is_not() {
    for (flags, lane, asks) in
        [(Flags::NONE, 0, false), (Flags::NONE, 1, true), (Flags::SEALED, 0, true), (Flags::SEALED, 1, true)]
    {
        let dialer = Dialer::new(dialer_config(0).version(Version::V1).flags(supports(flags)));
        let begun =
            dialer.begin((), DialTarget::new(ReplicaId(2)).lane(lane), ChannelBinding::None, fresh(1));
        match begun {
            Ok(_) => assert!(!asks, "{flags} {lane}"),
            Err(failed) => assert!(asks && matches!(failed.error, DialError::NotInVersion1), "{failed:?}"),
        }
    }
}

/// Refusals of replicas are told of one by one, and those of strangers within a budget.
#[test]
fn a_replicas_address_is_known_however_it_is_written() {
    let gate = Gate::new(Terms::new(), ["192.0.2.1".parse().unwrap()]);
    for (address, known) in [("192.0.2.1", true), ("::ffff:192.0.2.1", true), ("192.0.2.2", false)] {
        assert_eq!(gate.knows(address.parse().unwrap()), known, "{address}");
    }
}

/// What operators are told of a peer.
#[test]
fn a_peer_that_proved_a_key_is_known_by_it() {
    let run = Sides::new(Version::V2).run();
    assert_eq!(run.dialed.peer().authentication.key_id(), Some(key(SECRET).id()));
    let (unproved, _) = disabled::dial((), &local(0), ReplicaId(2)).unwrap();
    assert_eq!(unproved.peer().authentication.key_id(), None);
}
