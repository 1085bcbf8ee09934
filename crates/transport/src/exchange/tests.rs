//! Exchanges on virtual time and without sockets: a connection is a number, and a test moves the bytes.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use replink_frame::{Challenge, Flags, ReplicaId, Status, Version};
use replink_handshake::{
    App, Authenticated, Availability, ChannelBinding, DialTarget, EphemeralSecret, FlagPolicy, Fresh, Key,
    KeyRing, Local, Nonce, Secret, cluster_id,
};

use super::{Accepted, Accepting, DialFailure, Dialing, Exchange, Want};
use crate::{Endpoint, EndpointSettings};

/// A connection by its number, which is open until it is dropped.
#[derive(PartialEq, Eq, Debug)]
struct Link(u32);

thread_local! {
    /// The numbers of those that this thread has open.
    static OPEN: RefCell<Vec<u32>> = const { RefCell::new(Vec::new()) };
}

fn link(number: u32) -> Link {
    OPEN.with_borrow_mut(|open| open.push(number));
    Link(number)
}

fn is_open(number: u32) -> bool {
    OPEN.with_borrow(|open| open.contains(&number))
}

impl Drop for Link {
    fn drop(&mut self) {
        OPEN.with_borrow_mut(|open| {
            let index = open.iter().position(|&number| number == self.0).expect("it was made by `link`");
            open.swap_remove(index);
        });
    }
}

const DIALER: u8 = 0;
const ACCEPTOR: u8 = 2;

/// How long a handshake of these tests may take.
const TIME: Duration = Duration::from_secs(6);

/// Keys are told apart by one byte of their secret.
const KEY: u8 = 7;

fn settings(replica: u8, keys: &[u8]) -> EndpointSettings {
    let app = App::default();
    let mut keys = keys.iter().map(|&byte| Key::derive(&app, &Secret::new(vec![byte; 32]).unwrap()));
    let ring = keys.next().map(|offered| Arc::new(KeyRing::new(offered, keys)));
    let replica = ReplicaId(replica);
    let local = Local::new(app, cluster_id("orders"), replica).release(1).incarnation(9);
    // What links have besides is what some tests are about.
    let flags = FlagPolicy::default();
    EndpointSettings { flags, ..EndpointSettings::new(local, ring, (0..5).map(ReplicaId).collect()) }
}

fn endpoint(replica: u8) -> Endpoint {
    Endpoint::new(settings(replica, &[KEY])).unwrap()
}

/// [H-12](crate::protocol#h-12).
fn disabled(replica: u8) -> Endpoint {
    Endpoint::new(settings(replica, &[])).unwrap()
}

/// One that has sealed links as `flags` says.
fn with_flags(replica: u8, flags: FlagPolicy) -> Endpoint {
    Endpoint::new(EndpointSettings { flags, ..settings(replica, &[KEY]) }).unwrap()
}

const REQUIRED: FlagPolicy = FlagPolicy::new(Flags::SEALED, Flags::SEALED);
const OPTIONAL: FlagPolicy = FlagPolicy::new(Flags::SEALED, Flags::NONE);
const OFF: FlagPolicy = FlagPolicy::new(Flags::NONE, Flags::NONE);

fn fresh(byte: u8) -> Fresh {
    Fresh::new(Nonce::new([byte; 32]).unwrap(), EphemeralSecret::new([byte; 32]))
}

fn address(last: u8) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, last], 7400))
}

fn addresses(count: u8) -> Vec<SocketAddr> {
    (1..=count).map(address).collect()
}

fn target() -> DialTarget {
    DialTarget::new(ReplicaId(ACCEPTOR))
}

fn dial(endpoint: &Endpoint, count: u8, now: Instant) -> Dialing<Link> {
    Dialing::new(endpoint, target(), addresses(count), now + TIME, now)
}

/// Where a connection is wanted to.
fn connects_to(dialing: &mut Dialing<Link>) -> Option<SocketAddr> {
    match dialing.want() {
        Want::Connect { address } => Some(address),
        _ => None,
    }
}

/// Takes all that is to be written.
fn written(exchange: &mut impl Exchange<Link = Link>, now: Instant) -> Vec<u8> {
    let mut all = Vec::new();
    while let Want::Write { bytes, .. } = exchange.want() {
        assert!(!bytes.is_empty() && bytes.len() <= 256);
        all.extend(bytes);
        let count = bytes.len();
        exchange.written(count, now);
    }
    all
}

/// Gives what is to be read, in pieces of at most `piece` bytes. What nobody asked for.
fn feed<'a>(
    exchange: &mut impl Exchange<Link = Link>,
    bytes: &'a [u8],
    piece: usize,
    now: Instant,
) -> &'a [u8] {
    let mut rest = bytes;
    while let (Want::Read { at_most, .. }, false) = (exchange.want(), rest.is_empty()) {
        assert!((1..=256).contains(&at_most));
        let (head, behind) = rest.split_at(at_most.min(piece).min(rest.len()));
        exchange.received(head, now);
        rest = behind;
    }
    rest
}

/// Connects, and the Hello that goes out then.
fn hello(dialing: &mut Dialing<Link>, now: Instant) -> Vec<u8> {
    assert!(connects_to(dialing).is_some(), "{dialing:?}");
    dialing.connected(link(1), ChannelBinding::None, fresh(1), now);
    written(dialing, now)
}

/// What `acceptor` answers to a Hello.
fn answer(acceptor: &Endpoint, availability: Availability, hello: &[u8], now: Instant) -> Vec<u8> {
    let mut accepting = Accepting::new(link(2), acceptor, ChannelBinding::None, now + TIME);
    assert!(feed(&mut accepting, hello, 256, now).is_empty());
    if let Want::Answer = accepting.want() {
        accepting.answer(availability, fresh(2), now);
    }
    match accepting.want() {
        Want::Done => match accepting.finish() {
            Accepted::Rejected(mut leaving) => written(&mut leaving, now),
            accepted => panic!("{accepted:?}"),
        },
        _ => written(&mut accepting, now),
    }
}

/// The dialer's end of a link that is up.
#[cfg(all(feature = "hand-off", target_os = "linux"))]
pub(crate) fn session() -> replink_handshake::Session {
    let now = Instant::now();
    let mut dialing = dial(&endpoint(DIALER), 1, now);
    comes_up(&mut dialing, &endpoint(ACCEPTOR), now);
    dialing.finish().unwrap().into_parts().1
}

/// A reject without a MAC: anybody can make it.
fn hint(status: Status) -> Vec<u8> {
    let mut reject = Challenge::new(cluster_id("orders"), ReplicaId(ACCEPTOR), Version::V2);
    reject.fields_mut().status = status;
    reject.bytes().to_vec()
}

/// The Finish goes out: the dialer is done.
fn comes_up(dialing: &mut Dialing<Link>, acceptor: &Endpoint, now: Instant) {
    let hello = hello(dialing, now);
    let challenge = answer(acceptor, Availability::Open, &hello, now);
    feed(dialing, &challenge, 256, now);
    assert_eq!(written(dialing, now).len(), 256);
    assert!(matches!(dialing.want(), Want::Done));
}

fn failure(dialing: Dialing<Link>) -> DialFailure {
    let result: Result<Authenticated<Link>, _> = dialing.finish();
    result.unwrap_err()
}

fn just_before(time: Instant) -> Instant {
    time.checked_sub(Duration::from_nanos(1)).unwrap()
}

fn reset() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}

mod pair {
    //! Two honest ends.

    use super::*;
    use replink_handshake::{Authentication, Side};

    /// Both ends, until neither goes on.
    pub(super) fn shake_hands(
        dialer: &Endpoint,
        acceptor: &Endpoint,
        bindings: [ChannelBinding; 2],
        piece: usize,
    ) -> (Dialing<Link>, Accepting<Link>) {
        let now = Instant::now();
        let mut dialing = dial(dialer, 1, now);
        dialing.connected(link(1), bindings[0], fresh(1), now);
        let mut accepting = Accepting::new(link(2), acceptor, bindings[1], now + TIME);
        for _ in 0..3 {
            let bytes = written(&mut dialing, now);
            assert!(feed(&mut accepting, &bytes, piece, now).is_empty());
            if let Want::Answer = accepting.want() {
                accepting.answer(Availability::Open, fresh(2), now);
            }
            let bytes = written(&mut accepting, now);
            assert!(feed(&mut dialing, &bytes, piece, now).is_empty());
        }
        (dialing, accepting)
    }

    pub(super) const UNBOUND: [ChannelBinding; 2] = [ChannelBinding::None; 2];

    #[test]
    fn an_honest_pair_comes_up_whatever_the_pieces() {
        for piece in [1, 2, 3, 100, 128, 255, 256] {
            let (dialing, accepting) = shake_hands(&endpoint(DIALER), &endpoint(ACCEPTOR), UNBOUND, piece);
            let Accepted::Proved(verified) = accepting.finish() else { panic!("no proof") };
            let (dialed, accepted) = (dialing.finish().unwrap(), verified.admit());
            assert_eq!((dialed.link().0, accepted.link().0), (1, 2), "each has its own connection back");
            assert_eq!((dialed.peer().replica.0, dialed.peer().side), (ACCEPTOR, Side::Dialer));
            assert_eq!((accepted.peer().replica.0, accepted.peer().side), (DIALER, Side::Acceptor));
            let key = |end: Authenticated<Link>| *end.into_parts().1.export("test").unwrap().bytes();
            assert_eq!(key(dialed), key(accepted));
        }
    }

    #[test]
    fn without_authentication_the_hello_is_all() {
        let (dialing, accepting) = shake_hands(&disabled(DIALER), &disabled(ACCEPTOR), UNBOUND, 256);
        let Accepted::Unproved(accepted) = accepting.finish() else { panic!("no link") };
        for peer in [*accepted.peer(), *dialing.finish().unwrap().peer()] {
            assert_eq!(peer.authentication, Authentication::Disabled); // H-12
        }
    }

    #[test]
    fn what_it_is_bound_to_has_to_be_the_same() {
        let [one, other] = [[1; 32], [2; 32]].map(ChannelBinding::TlsExporter);
        let comes_up = |bindings| {
            let (dialing, _) = shake_hands(&endpoint(DIALER), &endpoint(ACCEPTOR), bindings, 256);
            dialing.finish().is_ok()
        };
        assert!(comes_up([one, one]));
        assert!(!comes_up([one, other]) && !comes_up([one, ChannelBinding::None]));
    }

    #[test]
    fn nothing_behind_a_frame_is_read() {
        let now = Instant::now();
        let mut dialing = dial(&endpoint(DIALER), 1, now);
        let hello = [hello(&mut dialing, now), b"behind the Hello".to_vec()].concat();
        let mut accepting = Accepting::new(link(2), &endpoint(ACCEPTOR), ChannelBinding::None, now + TIME);
        assert_eq!(feed(&mut accepting, &hello, 1000, now), b"behind the Hello");
        accepting.answer(Availability::Open, fresh(2), now);
        let challenge = [written(&mut accepting, now), b"behind the challenge".to_vec()].concat();
        assert_eq!(feed(&mut dialing, &challenge, 1000, now), b"behind the challenge");
        let finish = [written(&mut dialing, now), b"the first frame".to_vec()].concat();
        assert_eq!(feed(&mut accepting, &finish, 1000, now), b"the first frame");
        assert!(matches!(accepting.finish(), Accepted::Proved(_)));
    }

    #[test]
    fn what_does_not_fit_changes_nothing() {
        let now = Instant::now();
        let mut dialing = dial(&endpoint(DIALER), 1, now);
        dialing.written(0, now);
        dialing.received(&[], now);
        dialing.sending_ended();
        dialing.timed_out(now);
        assert_eq!(connects_to(&mut dialing), Some(address(1)));
        dialing.connected(link(1), ChannelBinding::None, fresh(1), now);
        dialing.received(&[0; 300], now); // our Hello is not out
        dialing.connected(link(5), ChannelBinding::None, fresh(5), now);
        assert_eq!((is_open(5), is_open(1)), (false, true));
        assert_eq!(written(&mut dialing, now).len(), 256);
        dialing.written(9, now);

        let mut accepting = Accepting::new(link(2), &endpoint(ACCEPTOR), ChannelBinding::None, now + TIME);
        accepting.answer(Availability::Open, fresh(2), now);
        accepting.written(9, now);
        accepting.timed_out(now);
        assert!(matches!(accepting.want(), Want::Read { link: Link(2), at_most: 256 }));
    }

    #[test]
    fn a_link_that_is_up_is_not_lost_to_what_comes_late() {
        let now = Instant::now();
        let (mut dialing, mut accepting) = shake_hands(&endpoint(DIALER), &endpoint(ACCEPTOR), UNBOUND, 256);
        for late in [now, now + 2 * TIME] {
            dialing.failed(reset(), late);
            dialing.received(&[], late);
            dialing.written(0, late);
            dialing.timed_out(late);
            accepting.failed(reset(), late);
            accepting.received(&[], late);
            accepting.written(0, late);
            accepting.timed_out(late);
        }
        assert!(is_open(1) && is_open(2));
        assert!(matches!(accepting.finish(), Accepted::Proved(_)));
        assert!(dialing.finish().is_ok());
    }

    #[test]
    #[should_panic(expected = "more was read than was wanted")]
    fn a_driver_that_reads_too_much_is_broken() {
        let now = Instant::now();
        let mut accepting = Accepting::new(link(2), &endpoint(ACCEPTOR), ChannelBinding::None, now + TIME);
        accepting.received(&[0; 257], now);
    }
}

mod dialer {
    //! The dialer, once somebody answers.

    use super::*;
    use crate::exchange::{Step, StreamError};
    use replink_handshake::{Availability, DialError};

    fn rejected(failure: &DialFailure) -> Option<(Status, bool)> {
        match failure {
            DialFailure::Handshake(DialError::Rejected(reject)) => {
                Some((reject.status, reject.authenticated))
            }
            _ => None,
        }
    }

    #[test]
    fn a_proved_peer_that_does_not_suit_is_told_and_nobody_else_is_asked() {
        // D-12
        let now = Instant::now();
        let (dialer, acceptor) = (with_flags(DIALER, REQUIRED), with_flags(ACCEPTOR, OFF));
        let refuse = || {
            let mut dialing = dial(&dialer, 2, now);
            let hello = hello(&mut dialing, now);
            let mut accepting = Accepting::new(link(2), &acceptor, ChannelBinding::None, now + TIME);
            feed(&mut accepting, &hello, 256, now);
            accepting.answer(Availability::Open, fresh(2), now);
            let challenge = written(&mut accepting, now);
            feed(&mut dialing, &challenge, 256, now);
            assert_eq!(dialing.until(), now + TIME, "a proved peer has all of the time");
            (dialing, accepting)
        };
        let (mut dialing, mut accepting) = refuse();
        let reject = written(&mut dialing, now);
        assert!(!is_open(1));
        assert!(matches!(dialing.want(), Want::Done));
        assert!(matches!(failure(dialing), DialFailure::Handshake(DialError::Policy { .. })));
        feed(&mut accepting, &reject, 256, now);
        assert!(!is_open(2));
        assert!(
            matches!(accepting.finish(), Accepted::Failed(crate::exchange::AcceptFailure::RejectedByPeer(reject))
        if reject.status == Status::POLICY_MISMATCH && reject.authenticated)
        );

        // Whether the peer takes it is its own affair.
        for broken in 0..3 {
            let (mut dialing, _) = refuse();
            match broken {
                0 => dialing.failed(reset(), now),
                1 => dialing.timed_out(now + TIME),
                _ => dialing.written(0, now),
            }
            assert!(matches!(dialing.want(), Want::Done));
            assert!(!is_open(1));
            assert!(matches!(failure(dialing), DialFailure::Handshake(DialError::Policy { .. })));
        }
    }

    #[test]
    fn a_proved_reject_ends_it_whatever_its_status() {
        let now = Instant::now();
        let acceptors: [(Status, EndpointSettings, Availability); 5] = [
            (Status::BUSY, settings(ACCEPTOR, &[KEY]), Availability::Busy { retry_after_ms: 250 }),
            (Status::DRAINING, settings(ACCEPTOR, &[KEY]), Availability::Draining { retry_after_ms: 250 }),
            (
                Status::NOT_ALLOWED,
                EndpointSettings {
                    roster: [ReplicaId(ACCEPTOR)].into_iter().collect(),
                    ..settings(ACCEPTOR, &[KEY])
                },
                Availability::Open,
            ),
            (
                Status::RELEASE_MISMATCH,
                EndpointSettings { releases: 5..=9, ..settings(ACCEPTOR, &[KEY]) },
                Availability::Open,
            ),
            (
                Status::POLICY_MISMATCH,
                EndpointSettings { flags: REQUIRED, ..settings(ACCEPTOR, &[KEY]) },
                Availability::Open,
            ),
        ];
        for (status, settings, availability) in acceptors {
            let acceptor = Endpoint::new(settings).unwrap();
            let mut dialing = dial(&endpoint(DIALER), 2, now);
            let hello = hello(&mut dialing, now);
            let reject = answer(&acceptor, availability, &hello, now);
            feed(&mut dialing, &reject, 256, now);
            assert!(matches!(dialing.want(), Want::Done), "{status}");
            assert_eq!((is_open(1), dialing.address()), (false, Some(address(1))));
            assert_eq!(rejected(&failure(dialing)), Some((status, true)));
        }
    }

    #[test]
    fn a_finish_that_does_not_go_out_is_not_tried_elsewhere() {
        let now = Instant::now();
        let finishing = || {
            let mut dialing = dial(&endpoint(DIALER), 2, now);
            let hello = hello(&mut dialing, now);
            let challenge = answer(&endpoint(ACCEPTOR), Availability::Open, &hello, now);
            feed(&mut dialing, &challenge, 256, now);
            dialing.timed_out(now + TIME / 2); // the share of an address without a proof
            assert!(matches!(dialing.want(), Want::Write { link: Link(1), .. }));
            dialing.written(100, now);
            dialing
        };
        let mut dialing = finishing();
        dialing.failed(reset(), now);
        assert!(matches!(dialing.want(), Want::Done));
        assert!(matches!(failure(dialing), DialFailure::Stream(StreamError::Io { step: Step::Finish, .. })));
        let mut dialing = finishing();
        dialing.timed_out(now + TIME);
        assert!(!is_open(1));
        assert!(matches!(
            failure(dialing),
            DialFailure::Stream(StreamError::NotTaken { step: Step::Finish })
        ));
    }

    #[test]
    fn unknown_keys_are_tried_in_order_over_new_connections_to_the_same_address() {
        // K-2
        let now = Instant::now();
        let dialer = Endpoint::new(settings(DIALER, &[1, 2, KEY])).unwrap();
        let mut dialing = dial(&dialer, 2, now);
        for connection in [11, 12] {
            assert_eq!(connects_to(&mut dialing), Some(address(1)));
            dialing.connected(link(connection), ChannelBinding::None, fresh(1), now);
            let hello = written(&mut dialing, now);
            let reject = answer(&endpoint(ACCEPTOR), Availability::Open, &hello, now);
            feed(&mut dialing, &reject, 256, now);
            assert!(!is_open(connection));
            assert_eq!(dialing.until(), now + TIME / 2, "the keys share the time of their address");
        }
        assert_eq!(connects_to(&mut dialing), Some(address(1)));
        comes_up(&mut dialing, &endpoint(ACCEPTOR), now);
        assert_eq!(dialing.address(), Some(address(1)));
        assert!(dialing.finish().is_ok());
    }

    #[test]
    fn where_no_key_is_known_the_next_address_begins_with_the_first() {
        let now = Instant::now();
        let dialer = Endpoint::new(settings(DIALER, &[KEY, 1])).unwrap();
        let stranger = Endpoint::new(settings(ACCEPTOR, &[99])).unwrap();
        let mut dialing = dial(&dialer, 2, now);
        for _ in 0..2 {
            assert_eq!(connects_to(&mut dialing), Some(address(1)));
            let hello = hello(&mut dialing, now);
            let reject = answer(&stranger, Availability::Open, &hello, now);
            feed(&mut dialing, &reject, 256, now);
        }
        assert_eq!(connects_to(&mut dialing), Some(address(2)));
        comes_up(&mut dialing, &endpoint(ACCEPTOR), now);

        // With none that fits anywhere, that is the answer.
        let mut dialing = dial(&dialer, 1, now);
        for _ in 0..2 {
            let hello = hello(&mut dialing, now);
            let reject = answer(&stranger, Availability::Open, &hello, now);
            feed(&mut dialing, &reject, 256, now);
        }
        assert!(matches!(dialing.want(), Want::Done));
        assert_eq!(rejected(&failure(dialing)), Some((Status::UNKNOWN_KEY, false)));
    }

    #[test]
    fn an_answer_is_told_where_the_connection_for_the_next_key_breaks() {
        let now = Instant::now();
        let dialer = Endpoint::new(settings(DIALER, &[1, KEY])).unwrap();
        let mut dialing = dial(&dialer, 1, now);
        let hello = hello(&mut dialing, now);
        feed(&mut dialing, &answer(&endpoint(ACCEPTOR), Availability::Open, &hello, now), 256, now);
        assert_eq!(connects_to(&mut dialing), Some(address(1)));
        dialing.failed(reset(), now);
        assert_eq!(rejected(&failure(dialing)), Some((Status::UNKNOWN_KEY, false)));
    }

    #[test]
    fn our_own_mistakes_are_made_once() {
        let now = Instant::now();
        for dialer in [endpoint(ACCEPTOR), disabled(ACCEPTOR)] {
            let mut dialing = dial(&dialer, 3, now);
            dialing.connected(link(1), ChannelBinding::None, fresh(1), now);
            assert!(matches!(dialing.want(), Want::Done));
            assert!(!is_open(1));
            assert!(matches!(failure(dialing), DialFailure::Handshake(DialError::Direction { .. }))); // H-1
        }
        let first = target().key_index(1);
        let mut dialing = Dialing::new(&endpoint(DIALER), first, addresses(2), now + TIME, now);
        dialing.connected(link(1), ChannelBinding::None, fresh(1), now);
        assert!(matches!(failure(dialing), DialFailure::Handshake(DialError::NoSuchKey { keys: 1 })));
    }

    #[test]
    fn a_connection_that_is_there_is_the_only_one() {
        let now = Instant::now();
        let dialer = Endpoint::new(settings(DIALER, &[1, KEY])).unwrap();
        let on = |dialer: &Endpoint| {
            Dialing::on(link(1), dialer, target(), ChannelBinding::None, now + TIME, fresh(1))
        };
        let mut dialing = on(&dialer);
        assert_eq!((dialing.until(), dialing.address()), (now + TIME, None));
        let hello = written(&mut dialing, now);
        let reject = answer(&endpoint(ACCEPTOR), Availability::Open, &hello, now);
        feed(&mut dialing, &reject, 256, now);
        assert!(matches!(dialing.want(), Want::Done), "there is no way to try the next key");
        assert_eq!(rejected(&failure(dialing)), Some((Status::UNKNOWN_KEY, false)));

        let mut dialing = on(&endpoint(DIALER));
        let hello = written(&mut dialing, now);
        let challenge = answer(&endpoint(ACCEPTOR), Availability::Open, &hello, now);
        feed(&mut dialing, &challenge, 256, now);
        written(&mut dialing, now);
        assert_eq!(dialing.finish().unwrap().link().0, 1);
    }

    #[test]
    fn an_attempt_that_is_given_up_says_what_is_missing() {
        let now = Instant::now();
        assert!(
            matches!(failure(dial(&endpoint(DIALER), 2, now)), DialFailure::Connect { address: first, source }
        if first == address(1) && source.kind() == io::ErrorKind::TimedOut)
        );
        let mut dialing = dial(&endpoint(DIALER), 2, now);
        hello(&mut dialing, now);
        dialing.received(&[0; 17], now);
        let missing = failure(dialing);
        assert!(matches!(
            missing,
            DialFailure::Stream(StreamError::TimedOut { step: Step::Challenge, received: 17 })
        ));
    }
}

mod fallback {
    //! One address after the other.

    use super::*;
    use crate::exchange::{Step, StreamError};
    use replink_handshake::{Availability, DialError};

    /// What goes wrong at an address before there is a proof, and when.
    type Fault = fn(&mut Dialing<Link>, Instant);

    /// An address that answers something.
    fn answers(dialing: &mut Dialing<Link>, now: Instant, bytes: impl FnOnce(&[u8]) -> Vec<u8>) {
        let hello = hello(dialing, now);
        feed(dialing, &bytes(&hello), 100, now);
    }

    const FAULTS: [(&str, Fault); 19] = [
        ("refused", |dialing, now| dialing.failed(io::ErrorKind::ConnectionRefused.into(), now)),
        ("leads to ourselves", |dialing, now| dialing.failed(io::ErrorKind::ConnectionRefused.into(), now)),
        ("connects to nobody", |dialing, _| dialing.timed_out(dialing.until())),
        ("reset at the Hello", |dialing, now| {
            dialing.connected(link(1), ChannelBinding::None, fresh(1), now);
            dialing.written(99, now);
            dialing.failed(reset(), now);
        }),
        ("does not take the Hello", |dialing, now| {
            dialing.connected(link(1), ChannelBinding::None, fresh(1), now);
            dialing.written(99, now);
            dialing.timed_out(dialing.until());
        }),
        ("takes nothing of it", |dialing, now| {
            dialing.connected(link(1), ChannelBinding::None, fresh(1), now);
            dialing.written(0, now);
        }),
        ("closes", |dialing, now| {
            hello(dialing, now);
            dialing.received(&[], now);
        }),
        ("closes in the middle", |dialing, now| {
            hello(dialing, now);
            dialing.received(&[0; 255], now);
            dialing.received(&[], now);
        }),
        ("resets", |dialing, now| {
            hello(dialing, now);
            dialing.failed(reset(), now);
        }),
        ("is silent", |dialing, now| {
            hello(dialing, now);
            dialing.timed_out(dialing.until());
        }),
        ("drips", |dialing, now| {
            hello(dialing, now);
            dialing.received(&[0], now);
            dialing.received(&[0], dialing.until());
        }),
        ("HTTP", |dialing, now| answers(dialing, now, |_| b"HTTP/1.1 400 Bad Request\r\n\r\n".repeat(10))),
        ("reflects", |dialing, now| answers(dialing, now, <[u8]>::to_vec)),
        ("spoils the MAC", |dialing, now| {
            answers(dialing, now, |hello| {
                let mut challenge = answer(&endpoint(ACCEPTOR), Availability::Open, hello, Instant::now());
                challenge[160] ^= 1;
                challenge
            });
        }),
        ("is another replica", |dialing, now| {
            answers(dialing, now, |hello| answer(&endpoint(4), Availability::Open, hello, Instant::now()));
        }),
        ("is another replica that turns us away", |dialing, now| {
            answers(dialing, now, |hello| {
                answer(&endpoint(4), Availability::Busy { retry_after_ms: 9 }, hello, Instant::now())
            });
        }),
        ("is the same replica of another cluster with the same key", |dialing, now| {
            let mut settings = settings(ACCEPTOR, &[KEY]);
            settings.local.cluster = cluster_id("elsewhere");
            let other = Endpoint::new(settings).unwrap();
            answers(dialing, now, |hello| answer(&other, Availability::Open, hello, Instant::now()));
        }),
        ("holds another key", |dialing, now| {
            let other = Endpoint::new(settings(ACCEPTOR, &[99])).unwrap();
            answers(dialing, now, |hello| answer(&other, Availability::Open, hello, Instant::now()));
        }),
        ("does not authenticate", |dialing, now| {
            answers(dialing, now, |hello| {
                answer(&disabled(ACCEPTOR), Availability::Open, hello, Instant::now())
            });
        }),
    ];

    #[test]
    fn after_any_failure_before_a_proof_the_next_address_has_its_turn() {
        for (what, fault) in FAULTS {
            let now = Instant::now();
            let mut dialing = dial(&endpoint(DIALER), 2, now);
            assert_eq!(connects_to(&mut dialing), Some(address(1)), "{what}");
            fault(&mut dialing, now);
            assert_eq!(connects_to(&mut dialing), Some(address(2)), "{what}");
            assert_eq!(dialing.until(), now + TIME, "{what}: all the rest is the last one's");
            comes_up(&mut dialing, &endpoint(ACCEPTOR), now);
            assert_eq!(dialing.address(), Some(address(2)));
            assert!(dialing.finish().is_ok(), "{what}");

            // The same at the last address ends it.
            let mut dialing = dial(&endpoint(DIALER), 1, now);
            fault(&mut dialing, now);
            assert!(matches!(dialing.want(), Want::Done), "{what}");
            assert_eq!((dialing.address(), is_open(1)), (Some(address(1)), false), "{what}");
            failure(dialing);
        }
    }

    #[test]
    fn a_hint_of_any_status_is_no_proof() {
        let now = Instant::now();
        for status in (1..=20).chain([77, 255]).map(Status) {
            let mut dialing = dial(&endpoint(DIALER), 2, now);
            answers(&mut dialing, now, |_| hint(status));
            assert_eq!(connects_to(&mut dialing), Some(address(2)), "{status}");
            comes_up(&mut dialing, &endpoint(ACCEPTOR), now);

            let mut dialing = dial(&endpoint(DIALER), 1, now);
            answers(&mut dialing, now, |_| hint(status));
            assert!(
                matches!(failure(dialing), DialFailure::Handshake(DialError::Rejected(reject))
                if reject.status == status && !reject.authenticated),
                "{status}"
            );
        }
    }

    #[test]
    fn without_authentication_what_does_not_take_the_hello_gives_way_too() {
        // H-12
        let now = Instant::now();
        let faults: [Fault; 3] = [
            |dialing, now| dialing.failed(reset(), now),
            |dialing, _| dialing.timed_out(dialing.until()),
            |dialing, now| dialing.written(0, now),
        ];
        for fault in faults {
            let mut dialing = dial(&disabled(DIALER), 2, now);
            dialing.connected(link(1), ChannelBinding::None, fresh(1), now);
            fault(&mut dialing, now);
            assert!(!is_open(1));
            assert_eq!(connects_to(&mut dialing), Some(address(2)));
            assert_eq!(hello(&mut dialing, now).len(), 256);
            assert!(dialing.finish().is_ok());
        }
    }

    #[test]
    fn each_address_has_its_equal_share_of_the_time_that_is_left() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let mut dialing = dial(&endpoint(DIALER), 3, start);
        // Connecting and shaking hands take from the same share.
        assert_eq!(dialing.until(), start + 2 * second);
        hello(&mut dialing, start + second);
        assert_eq!(dialing.until(), start + 2 * second);
        dialing.timed_out(just_before(start + 2 * second));
        assert!(connects_to(&mut dialing).is_none(), "not before");
        dialing.timed_out(start + 2 * second);
        assert_eq!((connects_to(&mut dialing), dialing.until()), (Some(address(2)), start + 4 * second));
        // What one does not use is the others'.
        dialing.failed(io::ErrorKind::ConnectionRefused.into(), start + 2 * second);
        assert_eq!((connects_to(&mut dialing), dialing.until()), (Some(address(3)), start + 6 * second));
        dialing.timed_out(start + 6 * second);
        assert!(matches!(dialing.want(), Want::Done));
    }

    #[test]
    fn behind_the_deadline_nobody_is_asked() {
        let now = Instant::now();
        let mut dialing = Dialing::<Link>::new(&endpoint(DIALER), target(), addresses(2), now, now);
        assert!(matches!(dialing.want(), Want::Done));
        assert!(matches!(failure(dialing), DialFailure::Connect { address: first, source }
        if first == address(1) && source.kind() == io::ErrorKind::TimedOut));

        // Neither where the first one failed that late.
        let mut dialing = dial(&endpoint(DIALER), 2, now);
        hello(&mut dialing, now);
        dialing.received(&[], now + TIME);
        assert!(matches!(dialing.want(), Want::Done));

        let dialing = Dialing::<Link>::new(&endpoint(DIALER), target(), Vec::new(), now + TIME, now);
        assert!(matches!(failure(dialing), DialFailure::NoAddress));
    }

    #[test]
    fn the_failure_that_tells_the_most_is_kept() {
        let now = Instant::now();
        let refuse: Fault = |dialing, now| dialing.failed(io::ErrorKind::ConnectionRefused.into(), now);
        let close: Fault = |dialing, now| {
            hello(dialing, now);
            dialing.received(&[], now);
        };
        let http: Fault = |dialing, now| answers(dialing, now, |_| vec![b'H'; 256]);
        let hinting: Fault = |dialing, now| answers(dialing, now, |_| hint(Status::BUSY));
        let of = |faults: [Fault; 2]| {
            let mut dialing = dial(&endpoint(DIALER), 2, now);
            for fault in faults {
                fault(&mut dialing, now);
            }
            let at = dialing.address().unwrap();
            (failure(dialing), at)
        };
        for faults in [[close, refuse], [refuse, close]] {
            let (failure, _) = of(faults);
            assert!(matches!(
                failure,
                DialFailure::Stream(StreamError::Closed { step: Step::Challenge, received: 0 })
            ));
        }
        for faults in [[http, close], [close, http]] {
            assert!(matches!(of(faults).0, DialFailure::Handshake(DialError::Frame(_))));
        }
        let (failure, at) = of([hinting, http]);
        assert!(matches!(failure, DialFailure::Handshake(DialError::Rejected(_))));
        assert_eq!(at, address(1), "the address that it is about");
        let (failure, at) = of([refuse, refuse]);
        assert!(matches!(failure, DialFailure::Connect { address: last, .. } if last == address(2)));
        assert_eq!(at, address(2), "the last among equals");
    }
}

mod acceptor {
    //! The acceptor.

    use super::migration::migrating;
    use super::*;
    use crate::exchange::{AcceptFailure, Declined, Step, StreamError};
    use replink_handshake::{Availability, Rejection};

    fn accept(acceptor: &Endpoint, now: Instant) -> Accepting<Link> {
        Accepting::new(link(2), acceptor, ChannelBinding::None, now + TIME)
    }

    /// An acceptor whose challenge is out, and its dialer.
    fn challenged(dialer: &Endpoint, acceptor: &Endpoint, now: Instant) -> (Dialing<Link>, Accepting<Link>) {
        let mut dialing = dial(dialer, 1, now);
        let hello = hello(&mut dialing, now);
        let mut accepting = accept(acceptor, now);
        feed(&mut accepting, &hello, 256, now);
        accepting.answer(Availability::Open, fresh(2), now);
        let challenge = written(&mut accepting, now);
        feed(&mut dialing, &challenge, 256, now);
        (dialing, accepting)
    }

    fn failed(mut accepting: Accepting<Link>) -> AcceptFailure {
        assert!(matches!(accepting.want(), Want::Done));
        assert!(!is_open(2));
        match accepting.finish() {
            Accepted::Failed(failure) => failure,
            accepted => panic!("{accepted:?}"),
        }
    }

    fn rejection(accepting: Accepting<Link>) -> Rejection {
        match accepting.finish() {
            Accepted::Rejected(leaving) => leaving.finish(),
            accepted => panic!("{accepted:?}"),
        }
    }

    #[test]
    fn whether_there_is_room_is_asked_when_the_hello_is_there() {
        let now = Instant::now();
        let (busy, draining) =
            (Availability::Busy { retry_after_ms: 250 }, Availability::Draining { retry_after_ms: 250 });
        // H-12: who has no key is turned away just the same.
        let ends = [
            (endpoint(DIALER), endpoint(ACCEPTOR), true),
            (disabled(DIALER), disabled(ACCEPTOR), false),
            (disabled(DIALER), migrating(ACCEPTOR), false),
        ];
        for ((dialer, acceptor, proved), (availability, status)) in
            ends.iter().flat_map(|ends| [(ends, (busy, Status::BUSY)), (ends, (draining, Status::DRAINING))])
        {
            let hello = hello(&mut dial(dialer, 1, now), now);
            let mut accepting = accept(acceptor, now);
            feed(&mut accepting, &hello[..255], 256, now);
            assert!(matches!(accepting.want(), Want::Read { link: Link(2), at_most: 1 }));
            feed(&mut accepting, &hello[255..], 256, now);
            assert!(matches!(accepting.want(), Want::Answer));
            accepting.answer(availability, fresh(2), now);
            assert!(matches!(accepting.want(), Want::Done));
            let rejection = rejection(accepting);
            assert_eq!((rejection.status, rejection.authenticated), (status, *proved));
        }
    }

    #[test]
    fn each_fault_of_a_hello_is_answered() {
        let now = Instant::now();
        let hello = hello(&mut dial(&endpoint(DIALER), 1, now), now);
        let changed = |offset: usize, byte: u8| {
            let mut hello = hello.clone();
            hello[offset] = byte;
            hello
        };
        for (frame, status) in [
            (changed(60, 99), Status::UNKNOWN_COMMAND),
            (changed(49, 99), Status::MALFORMED_FRAME),
            (changed(193, 9), Status::UNSUPPORTED_VERSION),
            (changed(32, hello[32] ^ 1), Status::CLUSTER_MISMATCH),
            (changed(61, ACCEPTOR), Status::DIRECTIONAL_RULE),
            (changed(200, hello[200] ^ 1), Status::UNKNOWN_KEY),
            (vec![b'G'; 256], Status::UNKNOWN_COMMAND),
        ] {
            let mut accepting = accept(&endpoint(ACCEPTOR), now);
            feed(&mut accepting, &frame, 256, now);
            accepting.answer(Availability::Open, fresh(2), now);
            assert_eq!(rejection(accepting).status, status);
        }
        // H-12: both learn of a mismatch.
        let mut accepting = accept(&disabled(ACCEPTOR), now);
        feed(&mut accepting, &hello, 256, now);
        accepting.answer(Availability::Open, fresh(2), now);
        assert_eq!(rejection(accepting).status, Status::POLICY_MISMATCH);
        let unproved = super::hello(&mut dial(&disabled(DIALER), 1, now), now);
        let mut accepting = accept(&endpoint(ACCEPTOR), now);
        feed(&mut accepting, &unproved, 256, now);
        accepting.answer(Availability::Open, fresh(2), now);
        assert_eq!(rejection(accepting).status, Status::AUTH_REQUIRED);
    }

    #[test]
    fn a_proved_peer_is_admitted_or_refused() {
        let now = Instant::now();
        let (mut dialing, mut accepting) = challenged(&endpoint(DIALER), &endpoint(ACCEPTOR), now);
        let finish = written(&mut dialing, now);
        feed(&mut accepting, &finish, 256, now);
        assert!(matches!(accepting.want(), Want::Done));
        let Accepted::Proved(verified) = accepting.finish() else { panic!("no proof") };
        assert_eq!(verified.peer().replica, ReplicaId(DIALER));
        let refused = verified.refuse(Status::DUPLICATE_REPLICA, 0);
        let mut leaving = super::super::Leaving::new(refused, now + TIME, now);
        assert_eq!(leaving.rejection().status, Status::DUPLICATE_REPLICA);
        let reject = written(&mut leaving, now);
        // H-9: the dialer, which is up, reads it first.
        let (_, session) = dialing.finish().unwrap().into_parts();
        let reject = session.split().0.control().late_reject(&reject.try_into().unwrap()).unwrap();
        assert_eq!((reject.status, reject.authenticated), (Status::DUPLICATE_REPLICA, true));
    }

    /// Also of a peer that never stops to take a byte.
    #[test]
    fn the_deadline_holds_while_the_challenge_goes_out() {
        let now = Instant::now();
        let hello = hello(&mut dial(&endpoint(DIALER), 1, now), now);
        for (at, over) in [(just_before(now + TIME), false), (now + TIME, true)] {
            let mut accepting = accept(&endpoint(ACCEPTOR), now);
            assert!(is_open(2));
            feed(&mut accepting, &hello, 256, now);
            assert!(is_open(2));
            accepting.answer(Availability::Open, fresh(2), now);
            assert!(is_open(2));
            accepting.written(1, at);
            assert_eq!(matches!(accepting.want(), Want::Done), over);
            assert_eq!(is_open(2), !over);
        }
    }

    #[test]
    fn a_finish_that_proves_nothing_is_rejected() {
        let now = Instant::now();
        let (mut dialing, mut accepting) = challenged(&endpoint(DIALER), &endpoint(ACCEPTOR), now);
        let mut finish = written(&mut dialing, now);
        finish[160] ^= 1;
        feed(&mut accepting, &finish, 256, now);
        let rejection = rejection(accepting);
        assert_eq!((rejection.status, rejection.authenticated), (Status::MAC_MISMATCH, true));
    }

    #[test]
    fn a_peer_that_leaves_without_a_word_is_told_of_where_something_was_declined() {
        let now = Instant::now();
        let ends = || challenged(&with_flags(DIALER, OPTIONAL), &with_flags(ACCEPTOR, OFF), now).1;
        let mut accepting = ends();
        accepting.received(&[], now);
        let AcceptFailure::Left(left) = failed(accepting) else { panic!("it left") };
        assert_eq!(left, Declined { claimed: ReplicaId(DIALER), flags: Flags::SEALED });
        assert!(left.to_string().contains("most likely policy_mismatch"), "{left}");
        // Otherwise it is a broken stream: in the middle of a frame, by a reset, or with nothing declined.
        let mut accepting = ends();
        accepting.received(&[0], now);
        accepting.received(&[], now);
        assert!(matches!(failed(accepting), AcceptFailure::Stream(StreamError::Closed { received: 1, .. })));
        let mut accepting = ends();
        accepting.failed(reset(), now);
        assert!(matches!(
            failed(accepting),
            AcceptFailure::Stream(StreamError::Io { step: Step::Finish, .. })
        ));
        let (_, mut accepting) = challenged(&endpoint(DIALER), &endpoint(ACCEPTOR), now);
        accepting.received(&[], now);
        assert!(matches!(failed(accepting), AcceptFailure::Stream(StreamError::Closed { received: 0, .. })));
    }

    #[test]
    fn a_broken_stream_is_told_of_with_its_step_and_bytes() {
        let now = Instant::now();
        for received in [0, 1, 255] {
            let begun = || {
                let mut accepting = accept(&endpoint(ACCEPTOR), now);
                if received > 0 {
                    accepting.received(&vec![0; received], now);
                }
                accepting
            };
            let mut accepting = begun();
            accepting.received(&[], now);
            assert!(
                matches!(failed(accepting), AcceptFailure::Stream(StreamError::Closed { step: Step::Hello, received: found })
            if found == received)
            );
            let mut accepting = begun();
            accepting.timed_out(now + TIME);
            assert!(
                matches!(failed(accepting), AcceptFailure::Stream(StreamError::TimedOut { step: Step::Hello, received: found })
            if found == received)
            );
            assert!(matches!(
                begun().finish(),
                Accepted::Failed(AcceptFailure::Stream(StreamError::TimedOut { .. }))
            ));
        }
        let hello = hello(&mut dial(&endpoint(DIALER), 1, now), now);
        let begun = || {
            let mut accepting = accept(&endpoint(ACCEPTOR), now);
            feed(&mut accepting, &hello, 256, now);
            accepting
        };
        let mut accepting = begun();
        accepting.timed_out(now + TIME); // nobody answered in time
        assert!(matches!(
            failed(accepting),
            AcceptFailure::Stream(StreamError::TimedOut { step: Step::Hello, received: 256 })
        ));
        for broken in 0..3 {
            let mut accepting = begun();
            accepting.answer(Availability::Open, fresh(2), now);
            accepting.written(100, now);
            match broken {
                0 => accepting.timed_out(now + TIME),
                1 => accepting.failed(reset(), now),
                _ => accepting.written(0, now),
            }
            let step = match failed(accepting) {
                AcceptFailure::Stream(StreamError::NotTaken { step }) if broken == 0 => step,
                AcceptFailure::Stream(StreamError::Io { step, .. }) if broken > 0 => step,
                failure => panic!("{failure}"),
            };
            assert_eq!(step, Step::Challenge);
        }
    }

    #[test]
    fn a_peer_that_drips_is_cut_by_the_one_deadline() {
        let now = Instant::now();
        let mut accepting = accept(&endpoint(ACCEPTOR), now);
        accepting.received(&[0], just_before(now + TIME));
        assert!(matches!(accepting.want(), Want::Read { .. }));
        accepting.received(&[0], now + TIME);
        assert!(matches!(
            failed(accepting),
            AcceptFailure::Stream(StreamError::TimedOut { received: 2, .. })
        ));
        // The time that the Hello took is not given back to the Finish.
        let mut accepting = accept(&endpoint(ACCEPTOR), now);
        let (hello, later) = (hello(&mut dial(&endpoint(DIALER), 1, now), now), now + TIME / 2);
        feed(&mut accepting, &hello, 256, later);
        accepting.answer(Availability::Open, fresh(2), later);
        written(&mut accepting, later);
        assert_eq!(accepting.until(), now + TIME);
    }

    /// A hand-over waits for the handshakes of which the peer may think that they are over, and for no others: anybody can begin one.
    #[cfg(feature = "node")]
    #[test]
    fn each_end_knows_when_the_other_may_take_the_link_for_made() {
        let now = Instant::now();
        assert!(!accept(&endpoint(ACCEPTOR), now).may_be_taken_for_made());
        // H-12: a dialer without a key waits for no answer.
        assert!(accept(&disabled(ACCEPTOR), now).may_be_taken_for_made());
        assert!(accept(&migrating(ACCEPTOR), now).may_be_taken_for_made());

        let mut dialing = dial(&endpoint(DIALER), 1, now);
        hello(&mut dialing, now);
        assert!(!dialing.may_be_taken_for_made());
        let (dialing, accepting) = challenged(&endpoint(DIALER), &endpoint(ACCEPTOR), now);
        assert!(dialing.may_be_taken_for_made() && accepting.may_be_taken_for_made());
    }
}

mod linger {
    //! What a peer that is turned away gets, and what it can cost.

    use super::*;
    use crate::exchange::{LINGER_BYTES_MAX, LINGER_TIME_MAX, Leaving};
    use replink_handshake::Availability;

    fn leaving(deadline: Duration, now: Instant) -> Leaving<Link> {
        let hello = hello(&mut dial(&endpoint(DIALER), 1, now), now);
        let mut accepting =
            Accepting::new(link(2), &endpoint(ACCEPTOR), ChannelBinding::None, now + deadline);
        feed(&mut accepting, &hello, 256, now);
        accepting.answer(Availability::Busy { retry_after_ms: 250 }, fresh(2), now);
        match accepting.finish() {
            Accepted::Rejected(leaving) => leaving,
            accepted => panic!("{accepted:?}"),
        }
    }

    /// The reject is out, and our direction is ended.
    fn lingering(now: Instant) -> Leaving<Link> {
        let mut leaving = leaving(TIME, now);
        assert_eq!(written(&mut leaving, now).len(), 256);
        assert!(matches!(leaving.want(), Want::EndSending { link: Link(2) }), "and nothing behind it");
        leaving.sending_ended();
        leaving
    }

    #[test]
    fn the_reject_goes_out_and_what_still_comes_is_dropped() {
        let now = Instant::now();
        let mut leaving = lingering(now);
        assert!(matches!(leaving.want(), Want::Discard { link: Link(2), at_most: LINGER_BYTES_MAX }));
        leaving.received(&[0; 1000], now);
        assert!(matches!(leaving.want(), Want::Discard { .. }));
        leaving.received(&[], now); // the peer has closed
        assert!(matches!(leaving.want(), Want::Done));
        assert!(!is_open(2));
        assert_eq!(leaving.finish().status, Status::BUSY);
    }

    #[test]
    fn what_is_dropped_is_bounded() {
        let now = Instant::now();
        const { assert!(LINGER_BYTES_MAX <= 256 * 1024) };
        for piece in [1000, 4096, LINGER_BYTES_MAX, LINGER_BYTES_MAX + 1] {
            let mut leaving = lingering(now);
            let mut dropped = 0;
            while let Want::Discard { at_most, .. } = leaving.want() {
                assert!(dropped + at_most <= LINGER_BYTES_MAX, "no more than the bound is wanted");
                leaving.received(&vec![0; piece], now);
                dropped += piece;
                assert!(dropped < LINGER_BYTES_MAX + 2 * piece, "without end");
            }
            assert!(matches!(leaving.want(), Want::Done));
            assert!(dropped >= LINGER_BYTES_MAX);
        }
    }

    #[test]
    fn the_time_is_bounded_at_each_step() {
        let now = Instant::now();
        assert!(LINGER_TIME_MAX <= Duration::from_millis(500));
        let end = now + LINGER_TIME_MAX;
        for step in 0..3 {
            let mut leaving = if step == 2 { lingering(now) } else { leaving(TIME, now) };
            if step == 1 {
                written(&mut leaving, now);
            }
            assert_eq!((leaving.until(), is_open(2)), (end, true));
            leaving.timed_out(just_before(end));
            assert!(!matches!(leaving.want(), Want::Done));
            leaving.timed_out(end);
            assert!(matches!(leaving.want(), Want::Done));
            assert!(!is_open(2));
        }
        // Also of a peer that never stops to drip, or to take a byte.
        let mut leaving = lingering(now);
        leaving.received(&[0], end);
        assert!(matches!(leaving.want(), Want::Done));
        let mut leaving = super::linger::leaving(TIME, now);
        leaving.written(1, end);
        assert!(matches!(leaving.want(), Want::Done));
    }

    #[test]
    fn the_deadline_of_the_handshake_is_its_deadline_too() {
        let now = Instant::now();
        let deadline = Duration::from_millis(100);
        assert_eq!(leaving(deadline, now).until(), now + deadline);
    }

    #[test]
    fn whether_the_peer_takes_it_is_its_own_affair() {
        let now = Instant::now();
        for broken in 0..3 {
            let mut leaving = if broken == 2 { lingering(now) } else { leaving(TIME, now) };
            match broken {
                0 => leaving.written(0, now),
                _ => leaving.failed(reset(), now),
            }
            assert!(matches!(leaving.want(), Want::Done));
            assert!(!is_open(2));
            leaving.received(&[1], now);
            leaving.written(1, now);
            leaving.sending_ended();
            assert!(matches!(leaving.want(), Want::Done));
            assert_eq!(leaving.finish().status, Status::BUSY);
        }
    }
}

mod migration {
    //! Nodes that have a key, and peers that have none yet (H-12).

    use super::*;
    use replink_handshake::{Authentication, DialError};

    pub(super) fn migrating(replica: u8) -> Endpoint {
        Endpoint::new(EndpointSettings { migrating: true, ..settings(replica, &[KEY]) }).unwrap()
    }

    /// One attempt, over as many connections as it takes: how many, and how the link is authenticated at both ends.
    fn attempt(dialer: &Endpoint, acceptor: &Endpoint, lane: u16) -> (u32, Option<Authentication>) {
        let now = Instant::now();
        let target = target().lane(lane);
        let mut dialing = Dialing::new(dialer, target, addresses(1), now + TIME, now);
        let mut connections = 0;
        loop {
            if connects_to(&mut dialing).is_none() {
                assert!(dialing.finish().is_err());
                return (connections, None);
            }
            connections += 1;
            let hello = hello(&mut dialing, now);
            let mut accepting = Accepting::new(link(2), acceptor, ChannelBinding::None, now + TIME);
            feed(&mut accepting, &hello, 256, now);
            if let Want::Answer = accepting.want() {
                accepting.answer(Availability::Open, fresh(2), now);
            }
            let challenge = written(&mut accepting, now);
            feed(&mut dialing, &challenge, 256, now);
            feed(&mut accepting, &written(&mut dialing, now), 256, now);
            let accepted = match accepting.finish() {
                Accepted::Proved(verified) => verified.admit(),
                Accepted::Unproved(authenticated) => authenticated,
                Accepted::Rejected(mut leaving) => {
                    let reject = written(&mut leaving, now);
                    feed(&mut dialing, &reject, 256, now);
                    if let Want::Done = dialing.want() {
                        assert!(
                            hello[128..160] == [0; 32] || dialing.finish().is_err(),
                            "a late reject (H-9)"
                        );
                        return (connections, None);
                    }
                    continue;
                }
                Accepted::Failed(_) => continue,
            };
            let authentication = accepted.peer().authentication;
            assert_eq!(dialing.finish().unwrap().peer().authentication, authentication);
            return (connections, Some(authentication));
        }
    }

    #[test]
    fn whoever_has_a_key_uses_it_and_whoever_has_none_gets_in() {
        let key = Key::derive(&App::default(), &Secret::new(vec![KEY; 32]).unwrap()).id();
        let (keyed, unkeyed) = (Some(Authentication::PreSharedKey(key)), Some(Authentication::Disabled));
        for (name, dialer, acceptor, expected) in [
            ("migrating to migrating", migrating(DIALER), migrating(ACCEPTOR), (1, keyed)),
            ("migrating to one without", migrating(DIALER), disabled(ACCEPTOR), (2, unkeyed)),
            ("one without to migrating", disabled(DIALER), migrating(ACCEPTOR), (1, unkeyed)),
            ("migrating to authenticated", migrating(DIALER), endpoint(ACCEPTOR), (1, keyed)),
            ("authenticated to migrating", endpoint(DIALER), migrating(ACCEPTOR), (1, keyed)),
            ("authenticated to one without", endpoint(DIALER), disabled(ACCEPTOR), (1, None)),
            ("one without to authenticated", disabled(DIALER), endpoint(ACCEPTOR), (1, None)),
        ] {
            assert_eq!(attempt(&dialer, &acceptor, 0), expected, "{name}");
        }
        // Lanes take a key.
        assert_eq!(attempt(&migrating(DIALER), &disabled(ACCEPTOR), 1), (1, None));
    }

    #[test]
    fn each_attempt_and_each_address_begins_with_the_key() {
        let now = Instant::now();
        let mut dialing = dial(&migrating(DIALER), 2, now);
        let with_key = |hello: &[u8]| hello[128..160] != [0; 32];
        for number in [1, 2] {
            assert_eq!(connects_to(&mut dialing), Some(address(number)));
            assert!(with_key(&hello(&mut dialing, now)));
            feed(&mut dialing, &hint(Status::AUTH_REQUIRED), 256, now);
            assert_eq!(connects_to(&mut dialing), Some(address(number)), "once more");
            dialing.connected(link(2), ChannelBinding::None, fresh(2), now);
            let Want::Write { bytes, .. } = dialing.want() else { panic!("{dialing:?}") };
            assert!(!with_key(bytes));
            dialing.failed(reset(), now);
        }
        assert!(matches!(dialing.want(), Want::Done));
    }

    /// Its address may be another replica's by now.
    #[test]
    fn no_other_replica_is_dialed_without_a_key() {
        let now = Instant::now();
        let mut dialing = dial(&migrating(DIALER), 2, now);
        let hello = hello(&mut dialing, now);
        feed(&mut dialing, &answer(&disabled(4), Availability::Open, &hello, now), 256, now);
        assert_eq!(connects_to(&mut dialing), Some(address(2)));
    }

    /// Who refuses and proves it has a key; and not every hint says that there is none.
    #[test]
    fn only_where_there_is_no_key_it_goes_without() {
        let now = Instant::now();
        for status in [Status::UNKNOWN_KEY, Status::MAC_MISMATCH, Status::BUSY, Status::NOT_ALLOWED] {
            let mut dialing = dial(&migrating(DIALER), 1, now);
            hello(&mut dialing, now);
            feed(&mut dialing, &hint(status), 256, now);
            assert!(matches!(dialing.want(), Want::Done), "{status}");
        }
        let strict = with_flags(ACCEPTOR, REQUIRED);
        let settings = EndpointSettings { migrating: true, flags: OFF, ..settings(DIALER, &[KEY]) };
        let mut dialing = dial(&Endpoint::new(settings).unwrap(), 1, now);
        let hello = hello(&mut dialing, now);
        feed(&mut dialing, &answer(&strict, Availability::Open, &hello, now), 256, now);
        assert!(matches!(dialing.want(), Want::Done));
        let failure = failure(dialing);
        assert!(
            matches!(&failure, DialFailure::Handshake(DialError::Rejected(reject)) if reject.authenticated),
            "{failure:?}"
        );
    }
}

mod version_one {
    //! Rings of keys in version 1, where a Hello names none (K-2, D-6).

    use super::*;
    use crate::exchange::{AcceptFailure, VersionOneKeys};
    use replink_handshake::Authentication;

    fn version_one(replica: u8, keys: &[u8]) -> Endpoint {
        let settings = settings(replica, keys);
        Endpoint::new(EndpointSettings { version: Version::V1, min_version: Version::V1, ..settings })
            .unwrap()
    }

    /// One attempt: the secret of the key that the link has at both ends, if one comes up.
    fn attempt(dialer: &Endpoint, acceptor: &Endpoint, keys: &Arc<VersionOneKeys>) -> Option<u8> {
        let now = Instant::now();
        let mut dialing = dial(dialer, 1, now);
        let hello = hello(&mut dialing, now);
        let mut accepting =
            Accepting::new(link(2), acceptor, ChannelBinding::None, now + TIME).trying_keys(keys);
        feed(&mut accepting, &hello, 256, now);
        accepting.answer(Availability::Open, fresh(2), now);
        let challenge = written(&mut accepting, now);
        feed(&mut dialing, &challenge, 256, now);
        let finish = written(&mut dialing, now);
        if finish.is_empty() {
            assert!(!is_open(1), "it leaves");
            accepting.received(&[], now);
            assert!(matches!(accepting.finish(), Accepted::Failed(AcceptFailure::Stream(_))));
            return None;
        }
        feed(&mut accepting, &finish, 256, now);
        let Accepted::Proved(verified) = accepting.finish() else { panic!("no proof") };
        let key = verified.peer().authentication;
        assert_eq!(dialing.finish().unwrap().peer().authentication, key);
        (0..9).find(|&byte| {
            let derived = Key::derive(&App::default(), &Secret::new(vec![byte; 32]).unwrap());
            key == Authentication::PreSharedKey(derived.id())
        })
    }

    /// Whichever end is ahead: within as many attempts as the acceptor has keys, and from then on at once.
    #[test]
    fn rings_with_a_key_in_common_come_together() {
        let rings: [&[u8]; 7] = [&[1], &[2], &[1, 2], &[2, 1], &[3, 1, 2], &[3, 4, 2], &[4, 3]];
        for dials in rings {
            for accepts in rings {
                let (dialer, acceptor) = (version_one(DIALER, dials), version_one(ACCEPTOR, accepts));
                let keys = Arc::default();
                let attempts: Vec<_> =
                    (0..=accepts.len()).map(|_| attempt(&dialer, &acceptor, &keys)).collect();
                let first = accepts.iter().position(|key| dials.contains(key));
                match first {
                    None => assert!(attempts.iter().all(Option::is_none), "{dials:?} {accepts:?}"),
                    Some(first) => {
                        assert!(attempts[..first].iter().all(Option::is_none), "{dials:?} {accepts:?}");
                        let others = attempts[first..].iter();
                        assert!(
                            others.clone().all(|key| *key == Some(accepts[first])),
                            "{dials:?} {accepts:?}"
                        );
                    }
                }
            }
        }
    }

    /// The acceptor knows more than the one key that it answered with.
    #[test]
    fn any_key_of_the_ring_proves_a_finish_and_no_other() {
        for (dials, fits) in [(&[1][..], true), (&[2], true), (&[3], false)] {
            let now = Instant::now();
            let (dialer, acceptor) = (version_one(DIALER, dials), version_one(ACCEPTOR, &[1, 2]));
            let hello = hello(&mut dial(&dialer, 1, now), now);
            let mut accepting = Accepting::new(link(2), &acceptor, ChannelBinding::None, now + TIME);
            feed(&mut accepting, &hello, 256, now);
            accepting.answer(Availability::Open, fresh(2), now);
            written(&mut accepting, now);
            // One that answers whatever it was asked: the same Hello and nonces, its own key.
            let mut other =
                Accepting::new(link(2), &version_one(ACCEPTOR, dials), ChannelBinding::None, now + TIME);
            feed(&mut other, &hello, 256, now);
            other.answer(Availability::Open, fresh(2), now);
            let challenge = written(&mut other, now);
            let mut dialing = dial(&dialer, 1, now);
            dialing.connected(link(1), ChannelBinding::None, fresh(1), now);
            assert_eq!(written(&mut dialing, now), hello);
            feed(&mut dialing, &challenge, 256, now);
            feed(&mut accepting, &written(&mut dialing, now), 256, now);
            assert_eq!(matches!(accepting.finish(), Accepted::Proved(_)), fits, "{dials:?}");
        }
    }

    /// A stranger, who is no reason to answer with another key, and one who only stays silent.
    #[test]
    fn only_a_mac_that_does_not_fit_has_the_next_key_tried() {
        let now = Instant::now();
        let (dialer, acceptor) = (version_one(DIALER, &[2]), version_one(ACCEPTOR, &[1, 2]));
        let keys = Arc::default();
        let answering = |keys: Option<&Arc<VersionOneKeys>>| {
            let hello = hello(&mut dial(&dialer, 1, now), now);
            let mut accepting = Accepting::new(link(2), &acceptor, ChannelBinding::None, now + TIME);
            if let Some(keys) = keys {
                accepting = accepting.trying_keys(keys);
            }
            feed(&mut accepting, &hello, 256, now);
            accepting.answer(Availability::Open, fresh(2), now);
            written(&mut accepting, now);
            accepting
        };
        answering(None).received(&[], now);
        answering(Some(&keys)).timed_out(now + TIME);
        assert_eq!(attempt(&dialer, &acceptor, &keys), None, "the first key is tried still");
        assert_eq!(attempt(&dialer, &acceptor, &keys), Some(2));
        // Side by side: both were answered with the same key, and that one is passed over once.
        let keys = Arc::default();
        let [mut one, mut other] = [answering(Some(&keys)), answering(Some(&keys))];
        one.failed(reset(), now);
        other.received(&[], now);
        assert_eq!(attempt(&dialer, &acceptor, &keys), Some(2));
    }

    /// A Finish that has another fault says nothing of the key.
    #[test]
    fn a_finish_has_the_next_key_tried_only_by_its_mac() {
        let now = Instant::now();
        let (dialer, acceptor) = (version_one(DIALER, &[1]), version_one(ACCEPTOR, &[1, 2]));
        for (changed, next) in [(160, 1), (255, 0)] {
            let keys = Arc::default();
            let mut dialing = dial(&dialer, 1, now);
            let hello = hello(&mut dialing, now);
            let mut accepting =
                Accepting::new(link(2), &acceptor, ChannelBinding::None, now + TIME).trying_keys(&keys);
            feed(&mut accepting, &hello, 256, now);
            accepting.answer(Availability::Open, fresh(2), now);
            feed(&mut dialing, &written(&mut accepting, now), 256, now);
            let mut finish = written(&mut dialing, now);
            finish[changed] ^= 1;
            feed(&mut accepting, &finish, 256, now);
            assert!(matches!(accepting.finish(), Accepted::Rejected(_)));
            assert_eq!(keys.index(ReplicaId(DIALER)), next, "byte {changed}");
        }
    }
}

mod frames {
    //! What goes over a link that has just come up, through the memory that its codecs lend.

    use std::io::IoSlice;

    use replink_frame::{Command, GenericHeader};

    use super::pair::{UNBOUND, shake_hands};
    use super::*;
    use crate::{Inbound, Outbound, OutboundLimits, Received};

    /// Each is a record at least. Miri takes a second for a few, and the others go past a step to the next secret (S-4).
    const FRAMES: usize = if cfg!(miri) { 30 } else { 1100 };

    #[test]
    fn sealed_frames_go_through_memory_that_is_lent() {
        let [dialer, acceptor] = [DIALER, ACCEPTOR].map(|replica| with_flags(replica, REQUIRED));
        let (dialing, accepting) = shake_hands(&dialer, &acceptor, UNBOUND, 256);
        let Accepted::Proved(verified) = accepting.finish() else { panic!("no proof") };
        let (_, sending) = dialing.finish().unwrap().into_parts().1.split();
        let (receiving, _) = verified.admit().into_parts().1.split();
        let limits = OutboundLimits { frame_size: 1 << 20, ..OutboundLimits::default() };
        let (mut outbound, mut inbound) = (Outbound::new(sending, limits), Inbound::new(receiving, 1 << 20));
        for number in 0..FRAMES {
            let body = vec![7; [0, 5, 300, 3000][number % 4]];
            let header = GenericHeader::new(cluster_id("orders"), Command::PREPARE, body.len());
            outbound.push(&header, body.clone()).unwrap();
            let batch = outbound.lend().unwrap();
            let mut slices = [IoSlice::new(&[]); 16];
            let count = batch.slices(&mut slices, usize::MAX);
            let mut bytes = &slices[..count].iter().flat_map(|slice| slice.to_vec()).collect::<Vec<_>>()[..];
            while !bytes.is_empty() {
                let mut memory = inbound.lend();
                let mut taken = 0;
                // Now and then there are only a few.
                for place in memory.slices() {
                    let len =
                        place.len().min(bytes.len()).min(if number % 3 == 0 { 100 } else { usize::MAX });
                    place[..len].copy_from_slice(&bytes[..len]);
                    (bytes, taken) = (&bytes[len..], taken + len);
                }
                inbound.take_back(memory, taken);
                if let Some(Received::Frame(frame)) = inbound.next().unwrap() {
                    assert!(bytes.is_empty(), "it is whole with its last byte");
                    assert_eq!((frame.header(), frame.body()), (&header, &body[..]));
                }
            }
            let sent = slices[..count].iter().map(|slice| slice.len()).sum();
            outbound.take_back(batch, sent);
        }
        assert!(outbound.is_empty() && inbound.is_at_frame_boundary());
    }
}
