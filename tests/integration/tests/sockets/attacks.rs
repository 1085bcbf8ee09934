//! Tests of misbehaving peers over loopback sockets, first against an acceptor and then against a dialer.
//!
//! Each attack must fail with the right error, and must not affect the next honest peer.

use std::assert_matches;
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::thread;
use std::time::{Duration, Instant};

use replink_frame::{Command, FrameError, HandshakeFrameError, ReplicaId, Status};
use replink_handshake::{Authenticated, Availability, ControlError, ControlMessage, DialTarget, Rejection};
use replink_tests::fixtures::SECRET;
use replink_tests::links::{
    ACCEPTOR, AUTH, Event, PLAIN_PEERS, Server, endpoint_with, listen, receive, sockets,
};
use replink_tests::raw_peer::{Frame, RawLink, RawPeer, at, command, put};
use replink_tests::timeouts::{racing, timed_out, with_growing_times};
use replink_tests::watchdog::{TEST_TIME_MAX, test_deadline, with_watchdog};
use replink_transport::blocking::{self, LinkEnd};
use replink_transport::codec::InboundError;
use replink_transport::exchange::{AcceptFailure, DialFailure, LINGER_TIME_MAX, Step, StreamError};
use replink_transport::{Endpoint, Link};

/// The handshake timeout of a server in tests that do not wait for it to expire.
const HANDSHAKE_TIME: Duration = TEST_TIME_MAX;

/// The pause between dripped bytes. It is shorter than any timeout here, and a whole frame takes 25 s.
const DRIP_PAUSE: Duration = Duration::from_millis(100);

/// Builds an endpoint that admits the attacker, which does not seal.
fn endpoint(replica: u8) -> Endpoint {
    endpoint_with(replica, AUTH, PLAIN_PEERS)
}

/// The attacker: replica 1, which holds the cluster secret.
fn insider() -> RawPeer<'static> {
    RawPeer::new(1, SECRET)
}

/// Calls [`timed_out`] if the server's timeout expired before it had read `sent` bytes of the frame of
/// `expected`.
fn expect_no_timeout_before(expected: Step, sent: usize, failure: &AcceptFailure) {
    let AcceptFailure::Stream(StreamError::TimedOut { step, received }) = *failure else { return };
    let is_early = if step == expected { received < sent } else { expected == Step::Finish };
    if is_early {
        timed_out(failure);
    }
}

/// A server under attack, and an honest peer that it must still serve after each attack.
struct Target {
    server: Server,
    honest: Endpoint,
    handshake_time: Duration,
}

impl Target {
    fn new() -> Self {
        let server = Server::start(endpoint(ACCEPTOR), HANDSHAKE_TIME);
        Self { server, honest: endpoint(0), handshake_time: HANDSHAKE_TIME }
    }

    /// Starts a server with a short handshake timeout, for tests that wait for it to expire.
    fn with_short_timeout(scale: u32) -> Self {
        let handshake_time = Duration::from_secs(1) * scale;
        let server = Server::start(endpoint(ACCEPTOR), handshake_time);
        Self { server, honest: endpoint(0), handshake_time }
    }

    fn assert_still_serves(&self) {
        self.server.serves(&self.honest);
    }

    /// Runs an attack that must fail during the handshake, and returns the server's error.
    fn refuses(&self, attack: impl FnOnce(&mut RawLink)) -> AcceptFailure {
        let mut link = RawLink(self.server.connect());
        attack(&mut link);
        let failure = self.server.refusal();
        assert!(link.is_over(), "the server left the connection open");
        racing(Instant::now() + self.handshake_time, "the honest handshake", || self.assert_still_serves());
        failure
    }

    /// Runs an attack that the server must reject with `status`.
    fn rejects(&self, status: Status, attack: impl FnOnce(&mut RawLink)) -> Rejection {
        let failure = self.refuses(|link| {
            // A server that is paused for this long closes the connection without the reject.
            let reject = racing(Instant::now() + LINGER_TIME_MAX, "the reject", || {
                attack(link);
                link.read()
            });
            assert_eq!(reject[at::COMMAND], command::CHALLENGE);
            assert_eq!(Status(reject[at::STATUS]), status);
            assert!(link.is_over(), "expected no data after the reject");
            link.stop_sending(); // the acceptor waits briefly for our end of stream
        });
        let text = failure.to_string();
        let AcceptFailure::Rejected(rejection) = failure else { panic!("{failure:?}") };
        assert_eq!(rejection.status, status);
        assert!(text.starts_with("rejected a peer"), "{text}");
        assert!(text.contains(&status.to_string()), "{text}");
        rejection
    }

    /// Completes a handshake with hand-built frames. Returns the connection and the session key.
    fn link(&self) -> (RawLink, [u8; 32]) {
        let peer = insider();
        let mut link = RawLink(self.server.connect());
        let hello = peer.hello();
        link.send(&hello);
        let challenge = link.read();
        assert_eq!(challenge[at::STATUS], 0);
        let finish = peer.finish(&hello, &challenge);
        link.send(&finish);
        assert_matches!(self.server.event(), Event::Up(up) if up.replica == ReplicaId(1));
        (link, peer.session(&hello, &challenge, &finish))
    }

    /// Runs an attack on an established link, and returns why the server ended the link.
    fn ends(&self, attack: impl FnOnce(&mut RawLink, &[u8; 32])) -> LinkEnd {
        let (mut link, session) = self.link();
        attack(&mut link, &session);
        let end = self.server.end();
        drop(link);
        self.assert_still_serves();
        end
    }
}

fn changed(mut frame: Frame, offset: usize, bytes: &[u8]) -> Frame {
    put(&mut frame, offset, bytes);
    frame
}

#[test]
fn well_behaved_raw_dialer_is_accepted() {
    // Control case: the attacks below mean nothing unless the same peer is accepted when it behaves.
    with_watchdog(|| {
        let target = Target::new();
        let (mut link, session) = target.link();
        link.send(&insider().control(&session, "dialer->acceptor", command::PING, 1, 0));
        assert_matches!(target.server.event(), Event::Control(ControlMessage::Ping { counter: 1 }));
        // The pong must match section 4 of the protocol byte for byte. The server is replica 3, release 7.
        let pong = link.read();
        let acceptor = RawPeer::new(ACCEPTOR, SECRET);
        let expected = acceptor.control_of(&session, "acceptor->dialer", command::PONG, 1, 1, 7);
        assert_eq!(pong, expected);
        drop(link);
        assert_matches!(target.server.end(), LinkEnd::Closed);
        target.assert_still_serves();
    });
}

#[test]
fn incomplete_hello_reports_close_or_timeout() {
    with_growing_times(|scale| {
        let target = Target::with_short_timeout(scale);
        let hello = insider().hello();
        for sent in [0, 1, 255] {
            // The peer closes the connection.
            let failure = Target::new().refuses(|link| {
                link.send(&hello[..sent]);
                link.stop_sending();
            });
            assert_matches!(failure, AcceptFailure::Stream(StreamError::Closed { step: Step::Hello, received })
                if received == sent);
            assert_eq!(
                failure.to_string(),
                format!(
                    "peer closed the connection after {sent} of 256 bytes of its hello; its log says why"
                )
            );
            // The peer stays connected but sends nothing more.
            let failure = target.refuses(|link| {
                link.send(&hello[..sent]);
                assert!(link.is_over());
            });
            expect_no_timeout_before(Step::Hello, sent, &failure);
            assert_matches!(failure, AcceptFailure::Stream(StreamError::TimedOut { step: Step::Hello, received })
                if received == sent);
            assert!(
                failure
                    .to_string()
                    .starts_with(&format!("timed out after {sent} of 256 bytes of the peer's hello"))
            );
        }
    });
}

#[test]
fn incomplete_finish_reports_close_or_timeout() {
    with_growing_times(|scale| {
        let target = Target::with_short_timeout(scale);
        let peer = insider();
        for sent in [0, 1, 255] {
            let begin = |link: &mut RawLink| {
                let hello = peer.hello();
                link.send(&hello);
                // If the server has closed the connection, its failure says why.
                let Ok(challenge) = link.try_read() else { return };
                link.send(&peer.finish(&hello, &challenge)[..sent]);
            };
            let failure = Target::new().refuses(|link| {
                begin(link);
                link.stop_sending();
            });
            assert_matches!(failure, AcceptFailure::Stream(StreamError::Closed { step: Step::Finish, received })
                if received == sent);
            let failure = target.refuses(|link| {
                begin(link);
                assert!(link.is_over());
            });
            expect_no_timeout_before(Step::Finish, sent, &failure);
            assert_matches!(failure, AcceptFailure::Stream(StreamError::TimedOut { step: Step::Finish, received })
                if received == sent);
            assert!(failure.to_string().contains("of the peer's finish"), "{failure}");
        }
    });
}

/// If a rejected peer does not close its end, the acceptor gives up well before the handshake deadline.
#[test]
fn acceptor_stops_waiting_for_a_rejected_peer_to_close() {
    with_watchdog(|| {
        let (ours, theirs) = sockets();
        let mut peer = RawLink(theirs);
        peer.send(&[b'x'; 256]);
        let (endpoint, began) = (endpoint(ACCEPTOR), Instant::now());
        let failure =
            blocking::accept(Link::new(ours).unwrap(), &endpoint, Availability::Open, test_deadline());
        assert_matches!(failure, Err(AcceptFailure::Rejected(_)));
        assert!(began + TEST_TIME_MAX / 4 > Instant::now(), "accept waited for the deadline");
    });
}

#[test]
fn one_deadline_covers_the_whole_handshake_of_a_slow_peer() {
    with_growing_times(|scale| {
        let target = Target::with_short_timeout(scale);
        let peer = insider();
        let failure = target.refuses(|link| assert!(link.drip(&peer.hello(), DRIP_PAUSE * scale) < 256));
        expect_no_timeout_before(Step::Hello, 1, &failure);
        assert_matches!(
            failure,
            AcceptFailure::Stream(StreamError::TimedOut { step: Step::Hello, received: 1..=254 })
        );

        // The deadline also covers the Finish.
        let failure = target.refuses(|link| {
            let hello = peer.hello();
            link.drip(&hello[..1], DRIP_PAUSE * scale);
            link.send(&hello[1..]);
            assert!(link.drip(&[0; 256], DRIP_PAUSE * scale) < 256);
        });
        expect_no_timeout_before(Step::Finish, 0, &failure);
        assert_matches!(failure, AcceptFailure::Stream(StreamError::TimedOut { step: Step::Finish, .. }));
    });
}

#[test]
fn handshake_frame_with_a_body_is_rejected() {
    // F-2
    with_growing_times(|_| {
        let target = Target::new();
        let malformed = Status::MALFORMED_FRAME;
        for found in [0, 255, 257, 1000, 64 << 20, u32::MAX] {
            let hello = changed(insider().hello(), at::SIZE, &found.to_le_bytes());
            let rejection = target.rejects(malformed, |link| {
                link.send(&hello);
                link.send(&[7; 1000]);
            });
            assert_eq!(rejection.frame_error, Some(HandshakeFrameError::Size { found }));
            assert!(rejection.to_string().contains(&format!("a handshake frame of {found} bytes")));
        }
        // The same check applies to the Finish.
        let rejection = target.rejects(malformed, |link| {
            let (peer, hello) = (insider(), insider().hello());
            link.send(&hello);
            let challenge = link.read();
            let finish = peer.finish(&hello, &challenge);
            link.send(&changed(finish, at::SIZE, &1256u32.to_le_bytes()));
            link.send(&[7; 1000]);
        });
        assert_eq!(rejection.frame_error, Some(HandshakeFrameError::Size { found: 1256 }));
    });
}

#[test]
fn acceptor_reports_a_reset_at_each_step() {
    with_watchdog(|| {
        let target = Target::new();
        let peer = insider();
        let is_reset = |failure: &AcceptFailure, expected: Step| match failure {
            AcceptFailure::Stream(StreamError::Io { step, source }) => {
                let kinds = [io::ErrorKind::ConnectionReset, io::ErrorKind::BrokenPipe];
                kinds.contains(&source.kind()) && *step == expected
            }
            _ => false,
        };
        for sent in [0, 1, 255] {
            let mut link = RawLink(target.server.connect());
            link.send(&peer.hello()[..sent]);
            link.reset();
            match target.server.event() {
                Event::Refused(failure) => assert!(is_reset(&failure, Step::Hello), "{failure:?}"),
                Event::Dead(error) => assert_eq!(error.kind(), io::ErrorKind::NotConnected),
                event => panic!("{event:?}"),
            }
            target.assert_still_serves();
        }
        for sent in [0, 1, 255] {
            let mut link = RawLink(target.server.connect());
            let hello = peer.hello();
            link.send(&hello);
            let challenge = link.read();
            link.send(&peer.finish(&hello, &challenge)[..sent]);
            link.reset();
            let failure = target.server.refusal();
            assert!(is_reset(&failure, Step::Finish), "{failure:?}");
            assert!(failure.to_string().starts_with("connection failed at the finish: "));
            target.assert_still_serves();
        }
        // Reset without reading the challenge. The server may notice before, during or after sending it.
        let mut link = RawLink(target.server.connect());
        link.send(&peer.hello());
        link.reset();
        match target.server.event() {
            Event::Refused(failure) => assert!(
                [Step::Hello, Step::Challenge, Step::Finish].iter().any(|step| is_reset(&failure, *step)),
                "{failure:?}"
            ),
            Event::Dead(_) => {}
            event => panic!("{event:?}"),
        }
        target.assert_still_serves();
        // Reset an established link.
        let (link, _) = target.link();
        link.reset();
        let end = target.server.end();
        assert_matches!(&end, LinkEnd::Io(error) if error.kind() == io::ErrorKind::ConnectionReset);
        target.assert_still_serves();
    });
}

#[test]
fn protocol_violation_by_an_authenticated_dialer_ends_the_link() {
    with_watchdog(|| {
        let target = Target::new();
        let frame = || insider().frame(command::PREPARE);
        let violates = |bytes: Frame| match target.ends(|link, _| link.send(&bytes)) {
            LinkEnd::Violation(error) => {
                assert!(error.to_string().starts_with("peer broke the protocol: "), "{error}");
                error
            }
            end => panic!("{end:?}"),
        };
        let limit = 64 << 20;
        for found in [0, 255, limit + 1, u32::MAX] {
            let error = violates(changed(frame(), at::SIZE, &found.to_le_bytes()));
            assert_eq!(error, InboundError::Frame(FrameError::Size { found, limit }));
        }
        let error = violates(changed(frame(), at::CLUSTER, &[0; 16]));
        assert_matches!(error, InboundError::Frame(FrameError::Cluster { .. }));
        for found in [0, 248, 255] {
            let error = violates(changed(frame(), at::COMMAND, &[found]));
            assert_eq!(error, InboundError::Frame(FrameError::Command { found: Command(found) }));
        }
        for offset in [62, 80, 127] {
            let error = violates(changed(frame(), offset, &[1]));
            assert_eq!(error, InboundError::Frame(FrameError::UnusedByte { offset }));
        }
        for found in [command::HELLO, command::CHALLENGE, command::FINISH] {
            let error = violates(changed(frame(), at::COMMAND, &[found]));
            assert_eq!(error, InboundError::HandshakeFrame { command: Command(found) });
        }

        let control = |label, counters: [u64; 2], sender| {
            let end = target.ends(|link, session| {
                for counter in counters {
                    link.send(&RawPeer::new(sender, SECRET).control(
                        session,
                        label,
                        command::PONG,
                        counter,
                        0,
                    ));
                }
                if sender == 1 && label == "dialer->acceptor" {
                    assert_matches!(target.server.event(), Event::Control(ControlMessage::Pong { .. }));
                }
            });
            match end {
                LinkEnd::Violation(InboundError::Control(error)) => error,
                end => panic!("{end:?}"),
            }
        };
        let replayed = control("dialer->acceptor", [5, 5], 1);
        assert_eq!(replayed, ControlError::Counter { last: 5, found: 5 });
        assert_eq!(control("dialer->acceptor", [5, 4], 1), ControlError::Counter { last: 5, found: 4 });
        assert_eq!(control("acceptor->dialer", [1, 2], 1), ControlError::Mac);
        let sender = ControlError::Sender { expected: ReplicaId(1), found: ReplicaId(0) };
        assert_eq!(control("dialer->acceptor", [1, 2], 0), sender);
        // Counters start at 1, so zero is never valid.
        let end = target.ends(|link, session| {
            link.send(&insider().control(session, "dialer->acceptor", command::PING, 0, 0));
        });
        let counter = ControlError::Counter { last: 0, found: 0 };
        assert_matches!(end, LinkEnd::Violation(InboundError::Control(error)) if error == counter);

        let end = target.ends(|link, _| {
            link.send(&changed(frame(), at::SIZE, &100_000u32.to_le_bytes()));
            link.stop_sending();
        });
        assert_matches!(end, LinkEnd::Truncated);
    });
}

// ---- Attacks on a dialer.

/// Runs `dialer` against a fake replica 3, whose behaviour is scripted by `acceptor`.
fn dial(
    dialer: &Endpoint,
    handshake_time: Duration,
    acceptor: impl FnOnce(&mut RawLink) + Send,
) -> Result<Authenticated<Link>, DialFailure> {
    let listener = listen();
    let address = listener.local_addr().unwrap();
    thread::scope(|scope| {
        scope.spawn(move || {
            let (stream, _) = listener.accept().unwrap();
            stream.set_read_timeout(Some(TEST_TIME_MAX / 2)).unwrap();
            let mut link = RawLink(stream);
            acceptor(&mut link);
        });
        let target = DialTarget::new(ReplicaId(ACCEPTOR));
        blocking::connect(dialer, target, &[address], Instant::now() + handshake_time)
    })
}

fn good() -> RawPeer<'static> {
    RawPeer { nonce: [0xa5; 32], ..RawPeer::new(ACCEPTOR, SECRET) }
}

/// Asserts that a dial times out after it has received `expected` bytes of the Challenge. Repeats the dial
/// with a longer timeout if `acceptor` did not get to run in time.
fn assert_dial_times_out(
    dialer: &Endpoint,
    expected: RangeInclusive<usize>,
    acceptor: impl Fn(&mut RawLink) + Sync,
) {
    let is_expected = |millis| match dial(dialer, Duration::from_millis(millis), &acceptor).unwrap_err() {
        DialFailure::Stream(StreamError::TimedOut { step: Step::Challenge, received }) => {
            expected.contains(&received)
        }
        failure => panic!("{failure:?}"),
    };
    assert!([300, 2000, 10_000].into_iter().any(is_expected), "never received {expected:?} bytes");
}

#[test]
fn well_behaved_raw_acceptor_is_accepted() {
    with_watchdog(|| {
        let link = dial(&endpoint(0), TEST_TIME_MAX / 2, |link| {
            let hello = link.read();
            assert_eq!(hello, changed(hello, at::COMMAND, &[command::HELLO, 0]));
            let challenge = good().challenge(&hello);
            link.send(&challenge);
            let finish = link.read();
            let expected = RawPeer::new(0, SECRET).sign_finish(&hello, &challenge, finish);
            assert_eq!(finish, expected, "the dialer's MAC differs from the reference MAC");
            let session = good().session(&hello, &challenge, &finish);
            link.send(&good().control(&session, "acceptor->dialer", command::PING, 1, 0));
        });
        let (_sender, mut receiver) = blocking::open(link.unwrap(), endpoint(0).outbound_limits()).unwrap();
        assert_eq!(receive(&mut receiver).unwrap().control(), ControlMessage::Ping { counter: 1 });
        assert_matches!(receive(&mut receiver), Err(LinkEnd::Closed));
    });
}

#[test]
fn dialer_reports_an_acceptor_that_closes_stalls_or_resets() {
    with_watchdog(|| {
        let dialer = endpoint(0);
        let challenge = |link: &mut RawLink| {
            let hello = link.read();
            good().challenge(&hello)
        };
        for sent in [0, 1, 255] {
            let failure = dial(&dialer, TEST_TIME_MAX / 2, |link| {
                let challenge = challenge(link);
                link.send(&challenge[..sent]);
            });
            let failure = failure.unwrap_err();
            assert_matches!(failure, DialFailure::Stream(StreamError::Closed { step: Step::Challenge, received })
                if received == sent);
            assert!(failure.to_string().contains("of its challenge; its log says why"), "{failure}");

            assert_dial_times_out(&dialer, sent..=sent, |link| {
                let challenge = challenge(link);
                link.send(&challenge[..sent]);
                assert!(link.is_over());
            });

            let failure = dial(&dialer, TEST_TIME_MAX / 2, |link| {
                let challenge = challenge(link);
                link.send(&challenge[..sent]);
                socket2::SockRef::from(&link.0).set_linger(Some(Duration::ZERO)).unwrap();
                // Dropping the only handle with zero linger sends a reset.
                link.0 = replink_tests::links::sockets().0;
            });
            let failure = failure.unwrap_err();
            assert_matches!(&failure, DialFailure::Stream(StreamError::Io { step: Step::Challenge, source })
                if source.kind() == io::ErrorKind::ConnectionReset);
            assert!(failure.to_string().starts_with("connection failed at the challenge: "));
        }
        assert_dial_times_out(&dialer, 1..=255, |link| {
            let challenge = challenge(link);
            assert!(link.drip(&challenge, DRIP_PAUSE) < 256);
        });
    });
}

/// Builds the bytes to send after the handshake from the Hello, the challenge and the session key.
type AfterHandshake<'a> = &'a (dyn Fn(&Frame, &Frame, &[u8; 32]) -> Vec<u8> + Sync);

#[test]
fn protocol_violation_by_an_authenticated_acceptor_ends_the_link() {
    with_watchdog(|| {
        let dialer = endpoint(0);
        let end = |after: AfterHandshake<'_>| {
            let link = dial(&dialer, TEST_TIME_MAX / 2, |link| {
                let hello = link.read();
                let challenge = good().challenge(&hello);
                link.send(&challenge);
                let session = good().session(&hello, &challenge, &link.read());
                link.send(&after(&hello, &challenge, &session));
            });
            let (_sender, mut receiver) = blocking::open(link.unwrap(), dialer.outbound_limits()).unwrap();
            loop {
                if let Err(end) = receive(&mut receiver) {
                    break end;
                }
            }
        };
        let frame = |size: u32| changed(good().frame(command::PREPARE), at::SIZE, &size.to_le_bytes());

        let late = |status| {
            move |hello: &Frame, challenge: &Frame| {
                let mut reject = good().reject(status);
                put(&mut reject, at::NONCE, &challenge[at::NONCE..at::MAC]);
                put(&mut reject, at::KEY_ID, &hello[at::KEY_ID..at::EPHEMERAL]);
                good().sign_challenge(hello, reject).to_vec()
            }
        };
        // H-9
        let rejected = end(&|hello, challenge, _| late(11)(hello, challenge));
        let LinkEnd::Violation(InboundError::LateReject(reject)) = rejected else { panic!("{rejected:?}") };
        assert_eq!((reject.status, reject.authenticated), (Status::DUPLICATE_REPLICA, true));
        let too_late = end(&|hello, challenge, _| [frame(256).to_vec(), late(11)(hello, challenge)].concat());
        let command = Command::REPLICA_CHALLENGE;
        assert_matches!(too_late, LinkEnd::Violation(InboundError::HandshakeFrame { command: found }) if found == command);
        let again = end(&|_, challenge, _| challenge.to_vec());
        assert_matches!(again, LinkEnd::Violation(InboundError::HandshakeFrame { .. }));

        let cluster = end(&|_, _, _| changed(frame(256), at::CLUSTER, &[9; 16]).to_vec());
        assert_matches!(cluster, LinkEnd::Violation(InboundError::Frame(FrameError::Cluster { .. })));
        let size = end(&|_, _, _| frame(u32::MAX).to_vec());
        assert_matches!(size, LinkEnd::Violation(InboundError::Frame(FrameError::Size { .. })));
        let truncated = end(&|_, _, _| frame(100_000).to_vec());
        assert_matches!(truncated, LinkEnd::Truncated);
        // The dialer's own ping, reflected.
        let reflected = end(&|_, _, session| {
            RawPeer::new(0, SECRET).control(session, "dialer->acceptor", command::PING, 1, 0).to_vec()
        });
        assert_matches!(reflected, LinkEnd::Violation(InboundError::Control(ControlError::Sender { .. })));
    });
}

#[test]
fn endpoint_still_dials_after_failed_handshakes() {
    // An endpoint keeps no state from a failed handshake.
    with_watchdog(|| {
        let target = Target::new();
        for answer in [0u8, 1, 14, 15, 16, 255] {
            let failure = dial(&target.honest, TEST_TIME_MAX / 2, |link| {
                link.0.read_exact(&mut [0; 256]).unwrap();
                link.send(&[answer; 300]);
            });
            assert_matches!(failure, Err(DialFailure::Handshake(_)));
            target.assert_still_serves();
        }
    });
}
