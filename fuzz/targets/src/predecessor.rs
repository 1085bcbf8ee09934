//! The earlier link that a node under test offers to continue.

use std::sync::{Arc, LazyLock};

use replink_frame::ReplicaId;
use replink_handshake::{
    Acceptor, AcceptorConfig, App, Availability, ChannelBinding, Dialer, DialerConfig, EphemeralSecret,
    Fresh, Key, KeyRing, LinkName, Local, Nonce, Secret, cluster_id,
};

use crate::mac::{Binding, Keys, subkey};

/// The name of one link.
pub struct Predecessor {
    /// According to the code under test.
    pub name: LinkName,
    /// According to the reference implementation.
    pub bytes: [u8; 32],
}

/// Only a handshake yields a `LinkName`, so this runs one.
pub static PREDECESSOR: LazyLock<Predecessor> = LazyLock::new(|| {
    let secret = b"the secret before the last rotation";
    let key = Key::derive(&App::default(), &Secret::new(secret.to_vec()).expect("long"));
    let ring = Arc::new(KeyRing::new(key, []));
    let local = |id| Local::new(App::default(), cluster_id("orders"), ReplicaId(id));
    let fresh =
        |byte| Fresh::new(Nonce::new([byte; 32]).expect("not zero"), EphemeralSecret::new([byte; 32]));
    let dialer = Dialer::new(DialerConfig::new(local(0), Arc::clone(&ring)));
    let acceptor = Acceptor::new(AcceptorConfig::new(local(1), ring, (0..2).map(ReplicaId).collect()));

    let (dialing, hello) =
        dialer.begin((), ReplicaId(1).into(), ChannelBinding::None, fresh(1)).expect("a Hello");
    let waiting = acceptor.begin((), ChannelBinding::None);
    let (_, challenge) = waiting.receive(hello.bytes(), Availability::Open, fresh(2)).expect("a Challenge");
    let (link, finish) = dialing.receive(challenge.bytes()).expect("a Finish");
    let (receiving, mut sending) = link.into_parts().1.split();

    let frames = [hello.bytes(), challenge.bytes(), finish.bytes()];
    let session = Keys::new(secret).session(frames, Binding { mode: 0, exporter: [0; 32] }, &[0; 32]);
    Predecessor {
        name: sending.control_mut().link_name(receiving.control()).expect("version 2"),
        bytes: subkey(&subkey(&session, "control dialer->acceptor"), "link name"),
    }
});
