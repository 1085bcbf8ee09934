//! Tests how a handshake names the link that it continues. `Forge` computes the names and the
//! tags.

use replink_frame::{Challenge, Finish, Flags, Hello, ReplicaId, Status, Version};
use replink_handshake::{
    Acceptor, Authenticated, Availability, AwaitChallenge, AwaitFinish, ChannelBinding, DialError,
    DialTarget, Dialer, LinkName, NewestLink,
};
use replink_tests::fixtures::{
    OTHER_SECRET, SECRET, Sides, acceptor_config, dialer_config, fresh, local, rejected, rejected_by_peer,
    ring,
};
use replink_tests::forge::{Dir, Forge, subkey};
use replink_transport::mesh::PROBE_LANE;

const ZERO: [u8; 32] = [0; 32];

fn name_of(end: Authenticated<()>) -> Option<LinkName> {
    let (receiving, mut sending) = end.into_parts().1.split();
    sending.control_mut().link_name(receiving.control())
}

/// Makes link `number` under an earlier key. Returns its name according to the library, and according to the
/// protocol.
fn old_link(number: u32) -> (LinkName, [u8; 32]) {
    let mut sides = Sides::new(Version::V2);
    sides.dialer.local.release = number;
    sides.dialer.ring = ring(&[OTHER_SECRET]);
    sides.acceptor.ring = ring(&[OTHER_SECRET]);
    let run = sides.run();
    let session = Forge::new(OTHER_SECRET).session(&run.hello, &run.challenge, &run.finish);
    let name = name_of(run.dialed);
    assert_eq!(name, name_of(run.verified.admit()));
    (name.unwrap(), subkey(&subkey(&session, "control dialer->acceptor"), "link name"))
}

/// A handshake whose Challenge is on its way.
struct Challenged {
    dialing: AwaitChallenge<()>,
    accepting: AwaitFinish<()>,
    hello: Hello,
    challenge: Challenge,
}

impl Challenged {
    fn new(dialer: NewestLink, acceptor: NewestLink) -> Self {
        Self::on_lane(0, Some(dialer), Some(acceptor))
    }

    /// An end with `None` does not renew its links.
    fn on_lane(lane: u16, dialer: Option<NewestLink>, acceptor: Option<NewestLink>) -> Self {
        let target = DialTarget::new(ReplicaId(2)).lane(lane);
        let target = dialer.map_or(target, |newest| target.renewing(newest));
        let (dialing, hello) =
            Dialer::new(dialer_config(0)).begin((), target, ChannelBinding::None, fresh(3)).unwrap();
        let mut waiting = Acceptor::new(acceptor_config(2)).begin((), ChannelBinding::None);
        if let Some(newest) = acceptor {
            waiting = waiting.renewing(newest);
        }
        let (accepting, challenge) = waiting.receive(hello.bytes(), Availability::Open, fresh(4)).unwrap();
        Self { dialing, accepting, hello, challenge }
    }

    fn tag(&self, dir: Dir, name: &[u8; 32]) -> [u8; 32] {
        Forge::new(SECRET).predecessor_tag(dir, &self.challenge, name)
    }

    /// Returns the Finish, and the predecessor on which both ends must agree.
    fn finish(self) -> (Finish, Option<LinkName>) {
        let (dialed, finish) = self.dialing.receive(self.challenge.bytes()).unwrap();
        let verified = self.accepting.receive(finish.bytes()).unwrap();
        assert_eq!(verified.predecessor(), dialed.predecessor());
        assert_eq!(verified.admit().predecessor(), dialed.predecessor());
        (finish, dialed.predecessor())
    }

    /// Returns the status with which the acceptor refuses a Finish that has `tag` and a valid MAC.
    fn refusal_of(self, tag: [u8; 32]) -> Status {
        let (_, mut finish) = self.dialing.receive(self.challenge.bytes()).unwrap();
        finish.set_predecessor_tag(tag);
        let finish = Forge::new(SECRET).sign_finish(self.hello.bytes(), &self.challenge, finish);
        rejected(self.accepting.receive(finish.bytes()).unwrap_err()).rejection().status
    }
}

#[test]
fn both_ends_send_the_tags_of_the_protocol() {
    let (name, bytes) = old_link(1);
    let handshake = Challenged::new(NewestLink::Named(name), NewestLink::Named(name));
    assert_eq!(handshake.hello.header().reserved_frame, [0; 66]);
    assert_eq!(handshake.challenge.bytes()[62..94], handshake.tag(Dir::Acceptor, &bytes));
    let expected = handshake.tag(Dir::Dialer, &bytes);
    let (finish, predecessor) = handshake.finish();
    assert_eq!(finish.bytes()[62..94], expected);
    assert_eq!(predecessor, Some(name));
}

#[test]
fn ends_without_a_common_name_link_without_a_predecessor() {
    let (name, bytes) = old_link(1);
    for dialer in [NewestLink::None, NewestLink::Named(old_link(2).0)] {
        for (acceptor, bytes) in [(NewestLink::None, ZERO), (NewestLink::Named(name), bytes)] {
            let handshake = Challenged::new(dialer, acceptor);
            assert_eq!(handshake.challenge.predecessor_tag(), handshake.tag(Dir::Acceptor, &bytes));
            let (finish, predecessor) = handshake.finish();
            assert_eq!((finish.predecessor_tag(), predecessor), (ZERO, None));
        }
    }
}

#[test]
fn acceptor_refuses_an_echoed_or_wrong_tag() {
    let (name, bytes) = old_link(1);
    for acceptor in [NewestLink::Named(name), NewestLink::None] {
        let begin = || Challenged::new(NewestLink::Named(name), acceptor);
        let challenge = begin().challenge;
        let mut earlier = challenge;
        earlier.fields_mut().nonce[0] ^= 1;
        for (what, tag) in [
            ("its own tag", challenge.predecessor_tag()),
            ("another link", begin().tag(Dir::Dialer, &old_link(2).1)),
            ("no link", begin().tag(Dir::Dialer, &ZERO)),
            ("the old key", Forge::new(OTHER_SECRET).predecessor_tag(Dir::Dialer, &challenge, &bytes)),
            ("another handshake", Forge::new(SECRET).predecessor_tag(Dir::Dialer, &earlier, &bytes)),
        ] {
            assert_eq!(begin().refusal_of(tag), Status::MALFORMED_FRAME, "{what}");
        }
    }
}

#[test]
fn tag_that_is_removed_in_transit_fails_the_mac() {
    let newest = NewestLink::Named(old_link(1).0);
    let Challenged { dialing, mut challenge, .. } = Challenged::new(newest, newest);
    challenge.set_predecessor_tag(ZERO);
    assert_eq!(dialing.receive(challenge.bytes()).unwrap_err().error, DialError::Mac);

    let Challenged { dialing, accepting, challenge, .. } = Challenged::new(newest, newest);
    let (_, mut finish) = dialing.receive(challenge.bytes()).unwrap();
    finish.set_predecessor_tag(ZERO);
    let refused = rejected(accepting.receive(finish.bytes()).unwrap_err());
    assert_eq!(refused.rejection().status, Status::MAC_MISMATCH);
}

#[test]
fn dialer_waits_for_a_process_that_may_not_have_read_the_last_finish() {
    let (name, _) = old_link(2);
    let incarnation = local(2).incarnation;
    let unconfirmed = NewestLink::Unconfirmed { name, incarnation };
    for acceptor in [NewestLink::None, NewestLink::Named(old_link(1).0)] {
        let Challenged { dialing, accepting, challenge, .. } = Challenged::new(unconfirmed, acceptor);
        let failed = dialing.receive(challenge.bytes()).unwrap_err();
        assert_eq!(failed.error, DialError::UnconfirmedLink);
        let reject = rejected_by_peer(accepting.receive(&failed.reply.unwrap()));
        assert_eq!((reject.status, reject.authenticated), (Status::DUPLICATE_REPLICA, true));

        let to_an_earlier_process = NewestLink::Unconfirmed { name, incarnation: incarnation + 1 };
        assert_eq!(Challenged::new(to_an_earlier_process, acceptor).finish().1, None);
    }
    assert_eq!(Challenged::new(unconfirmed, NewestLink::Named(name)).finish().1, Some(name));
}

#[test]
fn probes_and_ends_that_do_not_renew_have_no_flag_and_no_tag() {
    let (name, bytes) = old_link(1);
    let renews = Some(NewestLink::Named(name));
    for (lane, dialer, acceptor, offered) in [
        (PROBE_LANE, renews, renews, Flags::NONE),
        (0, None, renews, Flags::NONE),
        (0, renews, None, Flags::RENEWAL),
    ] {
        let begin = || Challenged::on_lane(lane, dialer, acceptor);
        let handshake = begin();
        assert_eq!(handshake.hello.fields().flags(), offered);
        assert_eq!(handshake.challenge.fields().flags(), Flags::NONE);
        assert_eq!(handshake.challenge.predecessor_tag(), ZERO);
        assert_eq!(handshake.accepting.declined(), Flags::NONE);
        assert_eq!(begin().refusal_of(handshake.tag(Dir::Dialer, &bytes)), Status::MALFORMED_FRAME);
        assert_eq!(handshake.finish().1, None);
    }
}

#[test]
fn version_1_link_has_no_name() {
    assert_eq!(name_of(Sides::new(Version::V1).run().dialed), None);
}
