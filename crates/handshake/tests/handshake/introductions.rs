//! Checks who may complete the handshake of an introduction, and that it is never taken for a link (I-1,
//! I-2).

use std::assert_matches;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use replink_frame::{Flags, ReplicaId, Status, Version};
use replink_handshake::{
    Acceptor, AcceptorConfig, App, Availability, AwaitChallenge, ChannelBinding, DialError, DialTarget,
    Dialer, DialerConfig, FlagPolicy, Key, KeyRing, Peer, Secret, disabled,
};
use replink_tests::fixtures::{
    OTHER_SECRET, SECRET, acceptor_config, dialer_config, fresh, local, rejected, ring, supports,
};
use replink_tests::raw_peer::{Frame, RawPeer, at, put};
use replink_transport::exchange::{DialFailure, Dialing, Exchange, Want};
use replink_transport::internals::membership::{CallError, Caller, Request};
use replink_transport::membership::CommittedRoster;
use replink_transport::mesh::PROBE_LANE;
use replink_transport::{Endpoint, EndpointSettings};

/// The flags that every introduction has.
const INTRODUCED: Flags = Flags(Flags::INTRODUCTION.0 | Flags::SEALED.0);

/// A flag that no release defines.
const UNKNOWN: Flags = Flags(0x4000);

/// The id that a dialer without an id sends.
const NO_ID: u8 = 255;

/// The ids of dialers at acceptor 1, whose roster is 0 to 2: lower, equal, higher and not in the roster.
const DIALERS: [u8; 5] = [0, 1, 2, 9, NO_ID];

const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a dialer of introductions. It is another process than the acceptor with the same id.
fn introducer(replica: u8) -> DialerConfig {
    DialerConfig::new(local(replica).incarnation(7), ring(&[SECRET])).flags(supports(INTRODUCED))
}

fn opted_in(replica: u8) -> AcceptorConfig {
    acceptor_config(replica).flags(supports(INTRODUCED))
}

fn target(peer: u8) -> DialTarget {
    DialTarget::new(ReplicaId(peer)).lane(PROBE_LANE)
}

fn begin(dialer: &DialerConfig, target: DialTarget) -> (AwaitChallenge<()>, Frame) {
    let (waiting, hello) =
        Dialer::new(dialer.clone()).begin((), target, ChannelBinding::None, fresh(1)).unwrap();
    (waiting, *hello.bytes())
}

fn raw_hello(replica: u8, flags: Flags, lane: u16) -> Frame {
    let mut hello = RawPeer::new(replica, SECRET).hello();
    put(&mut hello, at::FLAGS, &flags.0.to_le_bytes());
    put(&mut hello, at::LANE, &lane.to_le_bytes());
    hello
}

/// Returns the Challenge or the reject with which `acceptor` answers `hello`.
fn answer(acceptor: &AcceptorConfig, hello: &Frame) -> Frame {
    let waiting = Acceptor::new(acceptor.clone()).begin((), ChannelBinding::None);
    match waiting.receive(hello, Availability::Open, fresh(2)) {
        Ok((_, challenge)) => *challenge.bytes(),
        Err(rejected) => rejected.into_parts().1,
    }
}

fn status_of(answer: &Frame) -> Status {
    Status(answer[at::STATUS])
}

/// Runs a handshake in which `relay` may change each frame. It gets the frame's position, from 0. Returns the
/// peer that the dialer sees, and the one that the acceptor sees.
fn relayed(
    (dialer, target): (&DialerConfig, DialTarget),
    acceptor: &AcceptorConfig,
    binding: ChannelBinding,
    relay: impl Fn(usize, Frame) -> Frame,
) -> (Result<Peer, DialError>, Option<Peer>) {
    let (dialing, hello) = Dialer::new(dialer.clone()).begin((), target, binding, fresh(1)).unwrap();
    let accepting = Acceptor::new(acceptor.clone()).begin((), binding);
    let (accepting, answer) = match accepting.receive(&relay(0, *hello.bytes()), Availability::Open, fresh(2))
    {
        Ok((accepting, challenge)) => (Some(accepting), *challenge.bytes()),
        Err(rejected) => (None, rejected.into_parts().1),
    };
    match dialing.receive(&relay(1, answer)) {
        Ok((link, finish)) => {
            let verified = accepting.unwrap().receive(&relay(2, *finish.bytes()));
            (Ok(*link.peer()), verified.ok().map(|verified| *verified.peer()))
        }
        Err(failed) => (Err(failed.error), None),
    }
}

/// Runs an undisturbed introduction. Returns the peers that the dialer and the acceptor see.
fn introduce(dialer: &DialerConfig, peer: u8, acceptor: &AcceptorConfig) -> Result<[Peer; 2], DialError> {
    let (outgoing, incoming) =
        relayed((dialer, target(peer)), acceptor, ChannelBinding::None, |_, frame| frame);
    Ok([outgoing?, incoming.unwrap()])
}

/// Checks that `acceptor` treats flag 16 on `lane` as an unknown flag, from every dialer. Returns the
/// statuses.
fn assert_flag_is_unknown(acceptor: &AcceptorConfig, lane: u16) -> [Status; 5] {
    let released = acceptor.clone().flags(supports(acceptor.flags.supported.without(Flags::INTRODUCTION)));
    DIALERS.map(|replica| {
        let hello = raw_hello(replica, INTRODUCED, lane);
        let unknown = answer(&released, &raw_hello(replica, Flags::SEALED | UNKNOWN, lane));
        // The MAC covers the Hello, so it is the one field that must differ.
        let expected = RawPeer::new(1, SECRET).sign_challenge(&hello, unknown);
        assert_eq!(answer(acceptor, &hello), expected, "from {replica} on lane {lane}");
        status_of(&expected)
    })
}

/// What H-1 answers to `DIALERS`.
const UNDER_H_1: [Status; 5] = {
    let refused = Status::DIRECTIONAL_RULE;
    [Status::OK, refused, refused, refused, refused]
};

#[test]
fn an_acceptor_that_has_not_opted_in_sees_an_unknown_flag() {
    for flags in [Flags::NONE, Flags::SEALED] {
        let mut acceptor = acceptor_config(1).flags(supports(flags));
        assert_eq!(assert_flag_is_unknown(&acceptor, PROBE_LANE), UNDER_H_1);
        acceptor.roster = [ReplicaId(1)].into_iter().collect();
        assert_eq!(assert_flag_is_unknown(&acceptor, PROBE_LANE)[0], Status::NOT_ALLOWED);
    }
}

#[test]
fn the_flag_is_unknown_off_the_probe_lane() {
    for lane in [0, 1, PROBE_LANE - 1] {
        assert_eq!(assert_flag_is_unknown(&opted_in(1), lane), UNDER_H_1);

        let begun =
            Dialer::new(introducer(2)).begin((), target(1).lane(lane), ChannelBinding::None, fresh(1));
        assert_matches!(begun.unwrap_err().error, DialError::Direction { .. });
        let (waiting, hello) = begin(&introducer(0), target(1).lane(lane));
        let error = waiting.receive(&answer(&opted_in(2), &hello)).unwrap_err().error;
        assert_eq!(error, DialError::WrongPeer { expected: ReplicaId(1), found: ReplicaId(2) });
    }
}

#[test]
fn version_1_has_no_introductions() {
    let [opted_in, released] =
        [opted_in(1), acceptor_config(1)].map(|config| config.min_version(Version::V1));
    for replica in DIALERS {
        let plain = RawPeer { version: 1, ..RawPeer::new(replica, SECRET) }.hello();
        let mut flagged = raw_hello(replica, INTRODUCED, PROBE_LANE);
        flagged[at::VERSION] = 0;
        for hello in [plain, flagged] {
            assert_eq!(answer(&opted_in, &hello), answer(&released, &hello), "from {replica}");
        }
        assert!(!status_of(&answer(&opted_in, &flagged)).is_ok());
    }
    let dialer = Dialer::new(introducer(0).version(Version::V1));
    let begun = dialer.begin((), target(1), ChannelBinding::None, fresh(1));
    assert_eq!(begun.unwrap_err().error, DialError::NotInVersion1);
}

#[test]
fn with_a_shared_key_any_id_may_dial_and_any_may_answer() {
    for replica in DIALERS {
        for expected in [0, 1, NO_ID] {
            let [acceptor, dialer] = introduce(&introducer(replica), expected, &opted_in(1)).unwrap();
            assert_eq!((acceptor.replica, dialer.replica), (ReplicaId(1), ReplicaId(replica)));
            assert_eq!((acceptor.flags, dialer.flags), (INTRODUCED, INTRODUCED));
        }
    }
}

#[test]
fn both_ends_of_an_introduction_need_the_key() {
    let (keyless, member) = (RawPeer::new(9, OTHER_SECRET), RawPeer::new(9, SECRET));

    // The key id is public, so a client without the key gets as far as the Finish.
    let hello = raw_hello(9, INTRODUCED, PROBE_LANE);
    for (peer, expected) in [(member, Ok(())), (keyless, Err(Status::MAC_MISMATCH))] {
        let waiting = Acceptor::new(opted_in(1)).begin((), ChannelBinding::None);
        let (waiting, challenge) = waiting.receive(&hello, Availability::Open, fresh(2)).unwrap();
        let mut finish = member.finish(&hello, challenge.bytes());
        put(&mut finish, at::FLAGS, &INTRODUCED.0.to_le_bytes());
        put(&mut finish, at::LANE, &PROBE_LANE.to_le_bytes());
        let verified = waiting.receive(&peer.sign_finish(&hello, challenge.bytes(), finish));
        assert_eq!(verified.map(drop).map_err(|failed| rejected(failed).rejection().status), expected);
    }

    let (waiting, hello) = begin(&introducer(2), target(1));
    let forged = keyless.sign_challenge(&hello, answer(&opted_in(1), &hello));
    assert_eq!(waiting.receive(&forged).unwrap_err().error, DialError::Mac);
}

#[test]
fn an_introduction_is_sealed_whatever_the_setting_for_links() {
    for binding in [ChannelBinding::None, ChannelBinding::TlsExporter([3; 32])] {
        for dialing in [Flags::INTRODUCTION, INTRODUCED] {
            for accepting in [Flags::INTRODUCTION, INTRODUCED] {
                let dialer = introducer(2).flags(supports(dialing));
                let acceptor = acceptor_config(1).flags(supports(accepting));
                let (outgoing, incoming) =
                    relayed((&dialer, target(1)), &acceptor, binding, |_, frame| frame);
                assert_eq!((outgoing.unwrap().flags, incoming.unwrap().flags), (INTRODUCED, INTRODUCED));
            }
        }
    }
    // Links and probes of the same acceptor keep its setting.
    let unsealed = acceptor_config(1).flags(supports(Flags::INTRODUCTION));
    for lane in [0, PROBE_LANE] {
        let challenge = answer(&unsealed, &raw_hello(0, Flags::SEALED, lane));
        assert_eq!((status_of(&challenge), challenge[at::FLAGS]), (Status::OK, 0));
    }
}

#[test]
fn each_end_refuses_an_introduction_that_lacks_a_flag() {
    let unsealed = raw_hello(2, Flags::INTRODUCTION, PROBE_LANE);
    assert_eq!(status_of(&answer(&opted_in(1), &unsealed)), Status::POLICY_MISMATCH);

    for selected in [Flags::NONE, Flags::SEALED, Flags::INTRODUCTION] {
        let (waiting, hello) = begin(&introducer(0), target(1));
        let mut challenge = answer(&opted_in(1), &hello);
        put(&mut challenge, at::FLAGS, &selected.0.to_le_bytes());
        let challenge = RawPeer::new(1, SECRET).sign_challenge(&hello, challenge);
        let failed = waiting.receive(&challenge).unwrap_err();
        assert_eq!(failed.error, DialError::Policy { required: INTRODUCED, selected });
        assert_eq!(status_of(&failed.reply.unwrap()), Status::POLICY_MISMATCH, "D-12");
    }
}

#[test]
fn an_acceptor_that_requires_the_flag_accepts_no_link() {
    let acceptor = acceptor_config(1).flags(FlagPolicy::new(Flags::SEALED, Flags::INTRODUCTION));
    assert_eq!(status_of(&answer(&acceptor, &raw_hello(0, INTRODUCED, 0))), Status::POLICY_MISMATCH);
    assert_eq!(status_of(&answer(&acceptor, &raw_hello(0, INTRODUCED, PROBE_LANE))), Status::OK);
}

#[test]
fn a_reflected_hello_is_refused() {
    let same_process = dialer_config(1).flags(supports(INTRODUCED));
    let error = introduce(&same_process, 2, &opted_in(1)).unwrap_err();
    assert_matches!(error, DialError::Rejected(reject) if reject.status == Status::DUPLICATE_REPLICA);

    // With another incarnation the Hello gets a Challenge, whose MAC the dialer refuses.
    let disguise = |position, mut frame: Frame| {
        frame[at::INCARNATION] ^= u8::from(position != 1);
        frame
    };
    let outcome = relayed((&same_process, target(2)), &opted_in(1), ChannelBinding::None, disguise);
    assert_eq!(outcome, (Err(DialError::Mac), None));
}

#[test]
fn a_flag_changed_in_transit_never_mixes_a_link_and_an_introduction() {
    let prober = introducer(0).flags(supports(Flags::SEALED));
    let released = acceptor_config(1).flags(supports(Flags::SEALED));
    let is_introduction = |peer: Peer| peer.flags.contains(Flags::INTRODUCTION);
    for (dialer, introduces) in [(introducer(0), true), (prober, false)] {
        for (acceptor, answers) in [(opted_in(1), true), (released.clone(), false)] {
            // Bit `n` says whether the relay inverts flag 16 in the frame at position `n`.
            for changed in 0..8u8 {
                let relay = |position: usize, mut frame: Frame| {
                    frame[at::FLAGS] ^= 16 * (changed >> position & 1);
                    frame
                };
                let (outgoing, incoming) =
                    relayed((&dialer, target(1)), &acceptor, ChannelBinding::None, relay);
                let intact_before = |position: u8| {
                    let is_compatible = answers || !introduces;
                    (is_compatible && changed % (1 << position) == 0).then_some(introduces)
                };
                assert_eq!(
                    (outgoing.ok().map(is_introduction), incoming.map(is_introduction)),
                    (intact_before(2), intact_before(3)),
                    "introduces: {introduces}, answers: {answers}, changed: {changed:03b}"
                );
            }
        }
    }
}

fn pair_bytes(a: u8, b: u8) -> Vec<u8> {
    let root = Secret::new(SECRET.to_vec()).unwrap();
    Secret::pair_bytes(&App::default(), &root, ReplicaId(a), ReplicaId(b)).to_vec()
}

/// Returns the ring of `replica` among the replicas 0 to 3.
fn pair_ring(replica: u8) -> Arc<KeyRing> {
    let mut keys = (0..4).filter(|&peer| peer != replica).map(|peer| {
        let secret = Secret::of_pair(pair_bytes(replica, peer), ReplicaId(replica), ReplicaId(peer));
        Key::derive(&App::default(), &secret.unwrap())
    });
    Arc::new(KeyRing::new(keys.next().unwrap(), keys))
}

#[test]
fn a_pair_secret_binds_both_ids_of_an_introduction() {
    let dialer = |replica, ring| {
        let mut config = introducer(replica);
        config.ring = ring;
        config
    };
    let acceptor = |replica, ring| AcceptorConfig { ring, ..opted_in(replica) };
    // Replica 3 is not in the roster. In a ring as a shared key, its secret can be tried under any id.
    let of_3 = || ring(&[&pair_bytes(1, 3)]);
    for claimed in [0, 1, 2, 3, NO_ID] {
        match introduce(&dialer(claimed, of_3()), 1, &acceptor(1, pair_ring(1))) {
            Ok([_, peer]) => assert_eq!((claimed, peer.replica), (3, ReplicaId(3))),
            Err(DialError::Rejected(reject)) if claimed != 3 => {
                assert_eq!(reject.status, Status::UNKNOWN_KEY);
            }
            Err(error) => panic!("as dialer {claimed}: {error}"),
        }
        let answered = introduce(&dialer(1, pair_ring(1)), 3, &acceptor(claimed, of_3()));
        let wrong = DialError::WrongPeer { expected: ReplicaId(3), found: ReplicaId(claimed) };
        let expected = if claimed == 3 { Ok(ReplicaId(3)) } else { Err(wrong) };
        assert_eq!(answered.map(|[peer, _]| peer.replica), expected);
    }
}

fn settings() -> EndpointSettings {
    EndpointSettings::new(local(0), Some(ring(&[SECRET])), (0..3).map(ReplicaId).collect())
}

/// The address of replica 1. Nothing connects to it, because the exchanges do no I/O.
fn addresses() -> Vec<SocketAddr> {
    vec![(Ipv4Addr::LOCALHOST, 7400).into()]
}

/// Lets a connected `exchange` send its Hello, answers it, and takes the frame that it may send next.
fn answer_hello(exchange: &mut dyn Exchange<Link = ()>, now: Instant, answer: impl Fn(&Frame) -> Frame) {
    let Want::Write { bytes, .. } = exchange.want() else { panic!("expected a Hello") };
    let answer = answer(bytes.try_into().unwrap());
    exchange.written(256, now);
    exchange.received(&answer, now);
    exchange.written(256, now);
}

/// Announces a roster to replica 1, and checks that `answer` ends the attempt. Returns why.
fn failed_call(settings: EndpointSettings, answer: impl Fn(&Frame) -> Frame) -> CallError {
    let (endpoint, now) = (Endpoint::new(settings).unwrap(), Instant::now());
    let request = Request::Roster(CommittedRoster::default());
    let mut caller = Caller::new(&endpoint, ReplicaId(1), addresses(), &request, TIMEOUT, now + TIMEOUT, now);
    caller.connected((), fresh(1), now);
    answer_hello(&mut caller, now, |hello| {
        assert_eq!(hello[at::VERSION], 2);
        answer(hello)
    });
    assert_matches!(caller.want(), Want::Done, "the caller tries again");
    caller.finish().unwrap_err()
}

#[test]
fn a_migrating_node_never_retries_an_introduction_without_its_key() {
    let without_key = |hello: &Frame| {
        let waiting = disabled::accept((), &local(1), settings().roster);
        waiting.receive(hello, Availability::Open).unwrap_err().into_parts().1
    };
    for version in [Version::V1, Version::V2] {
        let mut settings = settings();
        (settings.migrating, settings.version) = (true, version);
        failed_call(settings.clone(), without_key);
        failed_call(settings.clone(), |_| RawPeer::new(1, SECRET).reject(Status::AUTH_REQUIRED.0));

        // The same peer makes the dial of a link reconnect without the key.
        let (endpoint, now) = (Endpoint::new(settings).unwrap(), Instant::now());
        let mut dialing =
            Dialing::new(&endpoint, DialTarget::new(ReplicaId(1)), addresses(), now + TIMEOUT, now);
        dialing.connected((), ChannelBinding::None, fresh(1), now);
        answer_hello(&mut dialing, now, without_key);
        assert_eq!(matches!(dialing.want(), Want::Connect { .. }), version == Version::V2);
    }
}

#[test]
fn a_caller_tells_a_missing_feature_from_an_acceptor_that_has_not_opted_in() {
    let mut settings = settings();
    settings.flags.required = Flags::EPHEMERAL;
    let error = failed_call(settings.clone(), |hello| answer(&acceptor_config(1), hello));
    assert_matches!(error, CallError::Unanswered);

    let error = failed_call(settings, |hello| answer(&opted_in(1), hello));
    assert_matches!(error, CallError::Dial(DialFailure::Handshake(DialError::Policy { .. })));
    assert!(error.to_string().contains("cluster.link.forward_secrecy"), "{error}");
}
