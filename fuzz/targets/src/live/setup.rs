//! The settings of both ends, and their handshake.

use std::sync::Arc;
use std::time::Duration;

use replink_frame::{Flags, ReplicaId, Version};
use replink_handshake::{
    Acceptor, AcceptorConfig, App, Authenticated, Availability, ChannelBinding, DialTarget, Dialer,
    DialerConfig, FlagPolicy, Key, KeyRing, Local, NewestLink, Secret, cluster_id,
};
use replink_transport::{Endpoint, EndpointSettings, Heartbeat};

use crate::node::{Randomness, Role};

const INTERVAL: Duration = Duration::from_secs(1);
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// The time between two turns of each end.
pub(super) const TICK: Duration = Duration::from_millis(250);

pub(super) fn heartbeat(is_on: bool) -> Heartbeat {
    Heartbeat::new(if is_on { INTERVAL } else { Duration::ZERO }, TIMEOUT)
}

fn local(index: usize) -> Local {
    Local::new(App::default(), cluster_id("orders"), ReplicaId(index as u8)).incarnation(7)
}

/// Returns a ring of the keys whose secrets repeat these bytes.
fn ring(offered: u8, accepted: Option<u8>) -> Arc<KeyRing> {
    let key = |byte| Key::derive(&App::default(), &Secret::new(vec![byte; 32]).expect("long enough"));
    Arc::new(KeyRing::new(key(offered), accepted.map(key)))
}

/// Returns an endpoint that offers a new key, and still accepts that of the link unless it `is_retired`.
pub(super) fn endpoint(index: usize, is_retired: bool) -> Endpoint {
    let keys = ring(2, (!is_retired).then_some(1));
    let mut settings = EndpointSettings::new(local(index), Some(keys), (0..2).map(ReplicaId).collect());
    settings.min_version = Version::V1;
    Endpoint::new(settings).expect("valid settings")
}

/// Runs the handshake with this `number`, which decides its keys. With `newest`, the ends offer to continue
/// those links, and the dialer may refuse the challenge.
pub(super) fn handshake(
    version: Version,
    flags: Flags,
    number: u8,
    newest: Option<[NewestLink; 2]>,
) -> Option<[Authenticated<()>; 2]> {
    let flags = FlagPolicy::new(flags, Flags::NONE);
    let dialer = Dialer::new(DialerConfig::new(local(0), ring(1, None)).version(version).flags(flags));
    let acceptor = AcceptorConfig::new(local(1), ring(1, None), (0..2).map(ReplicaId).collect());
    let acceptor = Acceptor::new(acceptor.min_version(version).flags(flags));
    let fresh = |role| Randomness::new(role, number).fresh();
    let mut target = DialTarget::new(ReplicaId(1));
    let mut answering = acceptor.begin((), ChannelBinding::None);
    if let Some([dialers, acceptors]) = newest {
        target = target.renewing(dialers);
        answering = answering.renewing(acceptors);
    }
    let begun = dialer.begin((), target, ChannelBinding::None, fresh(Role::Dialer));
    let (dialing, hello) = begun.expect("a target to dial");
    let answered = answering.receive(hello.bytes(), Availability::Open, fresh(Role::Acceptor));
    let (answering, challenge) = answered.expect("a genuine Hello");
    let (dialed, finish) = dialing.receive(challenge.bytes()).ok()?;
    Some([dialed, answering.receive(finish.bytes()).expect("a genuine Finish").admit()])
}
