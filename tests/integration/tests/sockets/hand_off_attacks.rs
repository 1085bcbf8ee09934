//! Tests of the hand-off protocol against a proxy that modifies, replays, swaps and truncates its messages,
//! and against processes that are slow, misconfigured or run by another user.

use std::assert_matches;
use std::fs::File;
use std::io::{IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, Shutdown, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::{Duration, Instant};

use replink_frame::ReplicaId;
use replink_handshake::{ControlMessage, TICKET_LEN, TicketError};
use replink_tests::frames::plain;
use replink_tests::links::{
    ACCEPTOR, AUTH, Got, PLAIN_PEERS, config_with, endpoint, endpoint_with, listen, receive, shake_hands,
    write_to,
};
use replink_tests::random::Random;
use replink_tests::skip::skipped;
use replink_tests::watchdog::{TEST_TIME_MAX, test_deadline, with_watchdog};
use replink_transport::codec::Received;
use replink_transport::hand_off::{
    DescriptorError, HandOffError, Predecessor, RefusalCode, RefusedLink, StateError, Successor, Taken,
};
use replink_transport::{Endpoint, Inbound, Link, Outbound, OwnedFrame, blocking};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags,
};
use socket2::{Domain, Socket, Type};

const HEAD_LEN: usize = 16;
const STATE_AT: usize = HEAD_LEN + TICKET_LEN;

type Parts = (Link, Inbound, Outbound);
type Peer = (blocking::Sender, blocking::Receiver);

fn node() -> Endpoint {
    endpoint_with(
        3,
        AUTH,
        "sealed = \"off\"\nforward_secrecy = \"off\"\nmax_frame_size = \"1MiB\"\nsend_queue_bytes = \"1MiB\"",
    )
}

/// Opens an unsealed link with a partly received frame and two queued frames, the first partly written.
fn link() -> (Parts, Peer) {
    let (node, peer) = (node(), endpoint_with(0, AUTH, PLAIN_PEERS));
    let (dialed, accepted) = shake_hands(&peer, &node);
    let (link, session) = accepted.unwrap().into_parts();
    let (receiving, sending) = session.split();
    let limits = node.outbound_limits();
    let mut inbound = Inbound::new(receiving, limits.frame_size);
    let (header, body) = plain(100_000, 1);
    inbound.push(header.bytes());
    inbound.push(&body[..60_000]);
    assert!(inbound.next().unwrap().is_none(), "the frame should be incomplete");
    inbound.push(&body[60_000..90_000]);
    let mut outbound = Outbound::new(sending, limits);
    for len in [10, 20_000] {
        let (header, body) = plain(len, 2);
        outbound.push(&header, body).unwrap();
    }
    let mut slices = [IoSlice::new(&[])];
    outbound.slices(&mut slices);
    link.stream().write_all(&slices[0][..100]).unwrap(); // write part of the first frame
    outbound.advance(100);
    ((link, inbound, outbound), blocking::open(dialed.unwrap(), peer.outbound_limits()).unwrap())
}

/// Opens a sealed link with one partly received record and one partly written record.
fn sealed_link() -> (Parts, Peer) {
    let limits = "max_frame_size = \"1MiB\"\nsend_queue_bytes = \"1MiB\"";
    let (node, peer) = (endpoint_with(3, AUTH, limits), endpoint_with(0, AUTH, ""));
    let (dialed, accepted) = shake_hands(&peer, &node);
    let (link, session) = accepted.unwrap().into_parts();
    let (receiving, sending) = session.split();
    let limits = node.outbound_limits();
    let (mut inbound, mut outbound) =
        (Inbound::new(receiving, limits.frame_size), Outbound::new(sending, limits));
    let mut peer = blocking::open(dialed.unwrap(), peer.outbound_limits()).unwrap();
    let (header, body) = plain(1000, 1);
    peer.0.send(&header, body).unwrap();
    let mut part = [0; 600];
    link.stream().read_exact(&mut part).unwrap();
    assert_eq!(inbound.push(&part), part.len());
    let (header, body) = plain(1000, 2);
    outbound.push(&header, body).unwrap();
    let mut slices = [IoSlice::new(&[])];
    outbound.slices(&mut slices);
    link.stream().write_all(&slices[0][..100]).unwrap();
    outbound.advance(100);
    ((link, inbound, outbound), peer)
}

/// One message from the predecessor, with the descriptors attached to it.
struct Message {
    bytes: Vec<u8>,
    descriptors: Vec<OwnedFd>,
}

/// A man in the middle between the predecessor and the successor.
struct Proxy {
    predecessor: UnixStream,
    successor: UnixStream,
}

impl Proxy {
    fn message(&self) -> Message {
        let mut head = [0; HEAD_LEN];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(4))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut slices = [IoSliceMut::new(&mut head)];
        let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::WAITALL;
        let received = rustix::net::recvmsg(&self.predecessor, &mut slices, &mut control, flags).unwrap();
        assert_eq!(received.bytes, HEAD_LEN);
        let descriptors = control
            .drain()
            .filter_map(|message| match message {
                RecvAncillaryMessage::ScmRights(descriptors) => Some(descriptors),
                _ => None,
            })
            .flatten()
            .collect();
        let len = u64::from_le_bytes(head[8..].try_into().unwrap());
        let mut bytes = vec![0; HEAD_LEN + usize::try_from(len).unwrap()];
        bytes[..HEAD_LEN].copy_from_slice(&head);
        (&self.predecessor).read_exact(&mut bytes[HEAD_LEN..]).unwrap();
        Message { bytes, descriptors }
    }

    fn send(&self, bytes: &[u8], descriptors: &[BorrowedFd<'_>]) {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(8))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !descriptors.is_empty() {
            assert!(control.push(SendAncillaryMessage::ScmRights(descriptors)));
        }
        let (first, rest) = bytes.split_at(1);
        rustix::net::sendmsg(&self.successor, &[IoSlice::new(first)], &mut control, SendFlags::NOSIGNAL)
            .unwrap();
        // The write fails if the successor has already given up and closed.
        let _ = (&self.successor).write_all(rest);
    }

    fn forward(&self, message: &Message) {
        let descriptors: Vec<_> = message.descriptors.iter().map(AsFd::as_fd).collect();
        self.send(&message.bytes, &descriptors);
    }

    fn answer(&self) -> [u8; 8] {
        let mut answer = [0; 8];
        (&self.successor).read_exact(&mut answer).unwrap();
        answer
    }

    fn forward_answer(&self) {
        (&self.predecessor).write_all(&self.answer()).unwrap();
    }

    /// Forwards the successor's greeting, the predecessor's node message and the answer to it.
    fn begin(&self) {
        let mut greeting = [0; 48];
        (&self.successor).read_exact(&mut greeting).unwrap();
        (&self.predecessor).write_all(&greeting).unwrap();
        self.forward(&self.message());
        self.forward_answer();
    }

    /// Forwards all remaining messages unchanged, up to and including the end message (kind 4).
    fn end(&self) {
        loop {
            let message = self.message();
            self.forward(&message);
            self.forward_answer();
            if message.bytes[0] == 4 {
                return;
            }
        }
    }
}

struct Outcome {
    given: Vec<Result<(), HandOffError>>,
    taken: Vec<Taken>,
    end: Result<(), HandOffError>,
}

/// Hands off `links` through a [`Proxy`]. `interfere` takes over after the opening exchange.
fn hand_off_via_proxy(links: Vec<Parts>, interfere: impl FnOnce(&Proxy)) -> Outcome {
    let (to_predecessor, predecessor) = UnixStream::pair().unwrap();
    let (to_successor, successor) = UnixStream::pair().unwrap();
    let proxy = Proxy { predecessor: to_predecessor, successor: to_successor };
    for stream in [&proxy.predecessor, &proxy.successor] {
        stream.set_read_timeout(Some(TEST_TIME_MAX / 2)).unwrap();
        stream.set_write_timeout(Some(TEST_TIME_MAX / 2)).unwrap();
    }
    thread::scope(|scope| {
        let giving = scope.spawn(move || {
            let node = node();
            let mut giving = Predecessor::begin(&predecessor, &node, test_deadline()).unwrap();
            let give = |(link, inbound, outbound)| giving.link(link, inbound, outbound);
            let given = links.into_iter().map(give).collect();
            let _ = giving.finish();
            given
        });
        let taking = scope.spawn(move || {
            let mut taking = Successor::begin(&successor, test_deadline()).unwrap();
            let mut taken = Vec::new();
            loop {
                match taking.next(&node()) {
                    Ok(Some(next)) => taken.push(next),
                    Ok(None) => return (taken, Ok(())),
                    Err(error) => {
                        assert_matches!(taking.next(&node()), Err(HandOffError::Over));
                        return (taken, Err(error));
                    }
                }
            }
        });
        proxy.begin();
        interfere(&proxy);
        drop(proxy);
        let (taken, end) = taking.join().unwrap();
        Outcome { given: giving.join().unwrap(), taken, end }
    })
}

fn assert_shut_down(mut peer: Peer) {
    receive(&mut peer.1).unwrap_err();
}

/// Asserts that a link from [`link`] is intact: the partly received frame completes, and the queued frames
/// arrive.
fn assert_works(taken: Taken, mut peer: Peer) {
    let Taken::Link { link, mut inbound, mut outbound } = taken else { panic!("{taken:?}") };
    assert_eq!(inbound.push(&[1; 10_000]), 10_000);
    let Received::Frame(frame) = inbound.next().unwrap().unwrap() else { panic!("no frame") };
    assert_eq!(frame.into_body(), vec![1; 100_000]);
    let (ping, counter) = (peer.0.ping().unwrap(), outbound.ping());
    assert_eq!((ping, counter), (Some(1), Some(1)));
    while !outbound.is_empty() {
        write_to(&mut outbound, &link).unwrap();
    }
    for len in [10, 20_000] {
        let (header, body) = plain(len, 2);
        assert_eq!(receive(&mut peer.1).unwrap().frame(), OwnedFrame::new(header, body));
    }
    assert_matches!(receive(&mut peer.1).unwrap(), Got::Control(ControlMessage::Ping { counter: 1 }));
}

fn refused(taken: &Taken) -> &RefusedLink {
    match taken {
        Taken::Refused(refused) => refused,
        taken => panic!("{taken:?} where a refusal was expected"),
    }
}

#[test]
fn hand_off_succeeds_through_a_passive_proxy() {
    with_watchdog(|| {
        let (parts, peer) = link();
        let outcome = hand_off_via_proxy(vec![parts], Proxy::end);
        assert!(outcome.given[0].is_ok() && outcome.end.is_ok());
        assert_works(outcome.taken.into_iter().next().unwrap(), peer);
    });
}

#[test]
fn a_ticket_with_the_socket_of_another_link_is_refused() {
    with_watchdog(|| {
        let ((first, first_peer), (second, second_peer), (third, third_peer)) = (link(), link(), link());
        let outcome = hand_off_via_proxy(vec![first, second, third], |proxy| {
            let message = proxy.message();
            let (other, _other_peer) = link();
            proxy.send(&message.bytes, &[other.0.as_fd()]);
            proxy.forward_answer();
            let message = proxy.message();
            proxy.send(&message.bytes, &[message.descriptors[0].as_fd()]); // the correct socket
            proxy.forward_answer();
            // The socket of the previous link, which has a different ticket.
            let next = proxy.message();
            proxy.send(&next.bytes, &[message.descriptors[0].as_fd()]);
            proxy.forward_answer();
            proxy.end();
        });
        assert_matches!(
            &outcome.given[..],
            [
                Err(HandOffError::Refused(RefusalCode::TICKET)),
                Ok(()),
                Err(HandOffError::Refused(RefusalCode::TICKET))
            ]
        );
        let [first, second, third] = <[_; 3]>::try_from(outcome.taken).unwrap();
        assert_matches!(refused(&first), RefusedLink::Ticket(TicketError::Mac));
        assert_matches!(refused(&third), RefusedLink::Ticket(TicketError::Mac));
        assert_shut_down(first_peer);
        assert_works(second, second_peer);
        assert_shut_down(third_peer);
    });
}

#[test]
fn replayed_message_is_refused() {
    with_watchdog(|| {
        let (parts, peer) = link();
        let mut kept = None;
        let outcome = hand_off_via_proxy(vec![parts], |proxy| {
            let message = proxy.message();
            proxy.forward(&message);
            proxy.forward_answer();
            proxy.forward(&message);
            assert_eq!(proxy.answer(), [1, RefusalCode::TICKET.0, 0, 0, 0, 0, 0, 0]);
            kept = Some(message);
            proxy.end();
        });
        assert!(outcome.given[0].is_ok());
        let [taken, again] = <[_; 2]>::try_from(outcome.taken).unwrap();
        assert_matches!(refused(&again), RefusedLink::Ticket(TicketError::Mac));

        // Replay it in a second transfer, while the socket is still open.
        let kept = kept.unwrap();
        let outcome = hand_off_via_proxy(Vec::new(), |proxy| {
            proxy.forward(&kept);
            assert_eq!(proxy.answer(), [1, RefusalCode::TICKET.0, 0, 0, 0, 0, 0, 0]);
            proxy.end();
        });
        assert_matches!(refused(&outcome.taken[0]), RefusedLink::Ticket(TicketError::Mac));
        drop(kept);
        assert_works(taken, peer);
    });
}

#[test]
fn links_in_another_order_are_refused() {
    with_watchdog(|| {
        let (parts, peer) = link();
        let outcome = hand_off_via_proxy(vec![parts], |proxy| {
            let message = proxy.message();
            proxy.send(&message.bytes, &[]); // consumes the ticket's sequence number
            assert_eq!(proxy.answer()[..2], [1, RefusalCode::DESCRIPTOR.0]);
            proxy.forward(&message);
            proxy.forward_answer();
            proxy.end();
        });
        assert_matches!(outcome.given[0], Err(HandOffError::Refused(RefusalCode::TICKET)));
        assert_shut_down(peer);
    });
}

#[test]
fn descriptors_of_the_wrong_number_or_kind_are_refused() {
    with_watchdog(|| {
        let file = File::open("/proc/self/exe").unwrap();
        let datagrams = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        datagrams.connect(datagrams.local_addr().unwrap()).unwrap();
        let (unix, _unix) = UnixStream::pair().unwrap();
        let listener = listen();
        let unconnected = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        let wrong = [file.as_fd(), datagrams.as_fd(), unix.as_fd(), listener.as_fd(), unconnected.as_fd()];
        let (links, peers): (Vec<_>, Vec<_>) = (0..wrong.len() + 4).map(|_| link()).unzip();
        let outcome = hand_off_via_proxy(links, |proxy| {
            for descriptor in wrong {
                proxy.send(&proxy.message().bytes, &[descriptor]);
                proxy.forward_answer();
            }
            for count in [0, 2, 8] {
                let message = proxy.message();
                proxy.send(&message.bytes, &vec![message.descriptors[0].as_fd(); count]);
                proxy.forward_answer();
            }
            proxy.end();
        });
        let (good, bad) = outcome.taken.split_last().unwrap();
        assert_matches!(good, Taken::Link { .. }, "expected the last link to be taken: {good:?}");
        for (index, taken) in bad.iter().enumerate() {
            let RefusedLink::Descriptor(error) = refused(taken) else { panic!("{taken:?}") };
            let is_right = match error {
                DescriptorError::Kind { .. } => index < 4,
                DescriptorError::Io(_) => index == 4,
                DescriptorError::Count { found } => match index {
                    5 => *found == 0,
                    6 => *found == 2,
                    _ => index == 7 && *found > 2,
                },
                _ => false,
            };
            assert!(is_right, "{index}: {error}");
        }
        let (last, rest) = outcome.given.split_last().unwrap();
        assert!(last.is_ok());
        assert!(
            rest.iter().all(|given| matches!(given, Err(HandOffError::Refused(RefusalCode::DESCRIPTOR))))
        );
        let mut peers = peers;
        peers.pop();
        peers.into_iter().for_each(assert_shut_down);
    });
}

/// Flips one bit at every offset of the ticket and the fixed part of the state, and at 20 random offsets. An
/// unmodified link in the same transfer must still succeed.
#[test]
fn modified_ticket_or_state_is_refused() {
    with_watchdog(|| {
        let mut random = Random::new(5);
        let fixed = HEAD_LEN..STATE_AT + 40 + 256;
        let offsets: Vec<_> = fixed.map(Some).chain([None; 20]).collect();
        for make in [link, sealed_link] {
            // Work in chunks to hold fewer than 128 descriptors.
            for offsets in offsets.chunks(32) {
                let (links, peers): (Vec<_>, Vec<_>) = (0..=offsets.len()).map(|_| make()).unzip();
                let outcome = hand_off_via_proxy(links, |proxy| {
                    for &offset in offsets {
                        let mut message = proxy.message();
                        let len = message.bytes.len();
                        let at = offset.unwrap_or_else(|| random.between(HEAD_LEN, len - 1));
                        message.bytes[at] ^= 1 << random.below(8);
                        proxy.forward(&message);
                        proxy.forward_answer();
                    }
                    proxy.end();
                });
                let (last, changed) = outcome.taken.split_last().unwrap();
                assert_matches!(last, Taken::Link { .. });
                assert_eq!(changed.len(), offsets.len());
                assert!(changed.iter().all(|taken| matches!(taken, Taken::Refused(_))));
                drop(peers);
            }
        }
    });
}

/// An oversized length field must be refused before any memory is allocated for it.
#[test]
fn sizes_beyond_the_limits_are_refused_before_they_are_read() {
    with_watchdog(|| {
        for (make, offsets) in [(link as fn() -> _, &[4, 16, 20, 24, 28][..]), (sealed_link, &[32, 36])] {
            let (parts, _peer) = make();
            let mut original = None;
            hand_off_via_proxy(vec![parts], |proxy| original = Some(proxy.message()));
            let original = original.unwrap();
            let outcome = hand_off_via_proxy(Vec::new(), |proxy| {
                for offset in offsets {
                    let mut bytes = original.bytes.clone();
                    bytes[STATE_AT + offset + 3] = 0xff;
                    proxy.send(&bytes, &[original.descriptors[0].as_fd()]);
                    assert_eq!(proxy.answer()[..2], [1, RefusalCode::STATE.0]);
                }
                proxy.end();
            });
            for taken in &outcome.taken {
                assert_matches!(refused(taken), RefusedLink::State(StateError::Limit { .. }), "{taken:?}");
            }
        }
    });
}

/// The message length must agree with the lengths inside the state.
#[test]
fn a_message_shorter_or_longer_than_its_parts_is_refused() {
    with_watchdog(|| {
        let (parts, _peer) = link();
        let mut original = None;
        hand_off_via_proxy(vec![parts], |proxy| original = Some(proxy.message()));
        let original = original.unwrap();
        let lengths =
            [0, 1, TICKET_LEN, TICKET_LEN + 287, TICKET_LEN + 288, original.bytes.len() - HEAD_LEN - 1];
        let longer = [&original.bytes[..], &[0]].concat();
        let outcome = hand_off_via_proxy(Vec::new(), |proxy| {
            for len in lengths.into_iter().chain([longer.len() - HEAD_LEN]) {
                let mut bytes = longer[..HEAD_LEN + len].to_vec();
                bytes[8..16].copy_from_slice(&(len as u64).to_le_bytes());
                proxy.send(&bytes, &[original.descriptors[0].as_fd()]);
                assert_eq!(proxy.answer()[..2], [1, RefusalCode::STATE.0]);
            }
            proxy.end();
        });
        assert_eq!(outcome.taken.len(), lengths.len() + 1);
    });
}

#[test]
fn truncated_transfer_closes_the_link() {
    with_watchdog(|| {
        for len in [0, 1, HEAD_LEN, HEAD_LEN + 1, STATE_AT, STATE_AT + 100, STATE_AT + 50_000] {
            let ((cut, cut_peer), (never, never_peer)) = (link(), link());
            let outcome = hand_off_via_proxy(vec![cut, never], |proxy| {
                let message = proxy.message();
                if len > 0 {
                    proxy.send(&message.bytes[..len], &[message.descriptors[0].as_fd()]);
                }
            });
            assert_matches!(outcome.end, Err(HandOffError::Closed));
            assert!(outcome.taken.is_empty());
            let [Err(HandOffError::Closed), Err(HandOffError::Over)] = &outcome.given[..] else {
                panic!("{:?}", outcome.given)
            };
            assert_shut_down(cut_peer);
            assert_shut_down(never_peer);
        }
    });
}

#[test]
fn lost_answer_closes_the_link() {
    with_watchdog(|| {
        let (parts, peer) = link();
        let outcome = hand_off_via_proxy(vec![parts], |proxy| {
            proxy.forward(&proxy.message());
            proxy.answer(); // swallow the acknowledgement
        });
        assert_matches!(outcome.given[..], [Err(HandOffError::Closed)]);
        assert_eq!(outcome.taken.len(), 1, "the successor should have taken the link");
        assert_shut_down(peer);
    });
}

#[test]
fn garbage_ends_the_transfer() {
    with_watchdog(|| {
        let mut random = Random::new(9);
        for round in 0..60u8 {
            let outcome = hand_off_via_proxy(Vec::new(), |proxy| {
                let mut bytes = random.bytes(HEAD_LEN);
                if round < 30 {
                    bytes[0] = round % 6;
                    bytes[1..8].fill(0);
                }
                if bytes[0] == 3 {
                    bytes[15] = 0xff; // a link message with an impossible length
                }
                proxy.send(&bytes, &[]);
                proxy.successor.shutdown(Shutdown::Write).unwrap();
            });
            let error = outcome.end.unwrap_err();
            assert_matches!(error, HandOffError::Format { .. } | HandOffError::Closed);
        }
    });
}

#[test]
fn invalid_greetings_are_refused() {
    with_watchdog(|| {
        let mut random = Random::new(10);
        let mut good = [0; 48];
        good[..9].copy_from_slice(b"replhand\x03");
        good[16..].copy_from_slice(&random.bytes(32));
        let with = |change: &dyn Fn(&mut [u8; 48])| {
            let mut greeting = good;
            change(&mut greeting);
            let (ours, theirs) = UnixStream::pair().unwrap();
            (&theirs).write_all(&greeting).unwrap();
            theirs.shutdown(Shutdown::Write).unwrap();
            let node = node();
            Predecessor::begin(&ours, &node, test_deadline()).unwrap_err()
        };
        assert_matches!(with(&|_| ()), HandOffError::Closed);
        assert_matches!(with(&|greeting| greeting[0] = b'R'), HandOffError::Format { .. });
        for earlier in [1, 2] {
            let error = with(&|greeting| greeting[8] = earlier);
            assert_matches!(error, HandOffError::Version { found } if found == earlier);
        }
        assert_matches!(with(&|greeting| greeting[15] = 1), HandOffError::Format { .. });
        assert_matches!(with(&|greeting| greeting[16..].fill(0)), HandOffError::Format { .. });
    });
}

/// Begins a hand-off with a short deadline, and passes it to `test` with the socket of a successor that has
/// greeted. Starts again if the deadline passes before the hand-off has begun.
fn with_brief_hand_off<T>(test: impl FnOnce(&mut Predecessor<'_>, UnixStream) -> T) -> T {
    let node = node();
    let mut greeting = [1; 48];
    greeting[..16].copy_from_slice(b"replhand\x03\0\0\0\0\0\0\0");
    for _ in 0..100 {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        theirs.write_all(&greeting).unwrap();
        theirs.write_all(&[0; 8]).unwrap();
        match Predecessor::begin(&ours, &node, Instant::now() + Duration::from_millis(200)) {
            Ok(mut giving) => return test(&mut giving, theirs),
            Err(error) => assert_matches!(error, HandOffError::TimedOut),
        }
    }
    panic!("the hand-off never began");
}

#[test]
fn both_roles_time_out_at_the_deadline() {
    with_watchdog(|| {
        let brief = || Instant::now() + Duration::from_millis(20);
        let (ours, theirs) = UnixStream::pair().unwrap();
        let node = node();
        assert_matches!(Predecessor::begin(&ours, &node, brief()), Err(HandOffError::TimedOut));
        assert_matches!(Successor::begin(&theirs, brief()), Err(HandOffError::TimedOut));
        assert_matches!(Predecessor::begin(&ours, &node, Instant::now()), Err(HandOffError::TimedOut));

        // If the successor greets and then stalls, the link is closed.
        let ((link, mut inbound, outbound), peer) = link();
        while inbound.push(&[0; 4096]) > 0 {} // more than the Unix socket holds
        with_brief_hand_off(|giving, _theirs| {
            assert_matches!(giving.link(link, inbound, outbound), Err(HandOffError::TimedOut));
            assert!(giving.is_over());
            assert_matches!(giving.listener(&listen()), Err(HandOffError::Over));
            assert_shut_down(peer);
        });
    });
}

/// The deadline is absolute: a successor that keeps reading a little at a time does not extend it.
#[test]
fn a_slow_successor_gets_no_more_time() {
    const SLOW: usize = 900_000;
    with_watchdog(|| {
        let ((link, inbound, mut outbound), _peer) = link();
        let (header, body) = plain(SLOW, 1);
        outbound.push(&header, body).unwrap();
        let reader = with_brief_hand_off(|giving, mut theirs| {
            // The thread ends once our end is closed.
            let reader = thread::spawn(move || {
                let (mut all, mut buffer) = (0, [0; 4096]);
                while let Ok(read @ 1..) = theirs.read(&mut buffer) {
                    all += read;
                    thread::sleep(Duration::from_millis(2));
                }
                all
            });
            assert_matches!(giving.link(link, inbound, outbound), Err(HandOffError::TimedOut));
            reader
        });
        assert!(reader.join().unwrap() < SLOW, "the deadline was extended");
    });
}

/// The successor checks each ticket against its own key, incarnation and policy.
#[test]
fn a_successor_with_another_configuration_takes_nothing() {
    with_watchdog(|| {
        let with = |auth: &str, replica: u8, incarnation: u64| {
            config_with(auth, PLAIN_PEERS).endpoint(ReplicaId(replica), 7, incarnation).unwrap()
        };
        let incarnation = node().local().incarnation;
        let other_key = "shared_secret = \"another-secret-which-is-as-long-as-it-must-be\"";
        let successors = [
            with(other_key, 3, incarnation),
            with("enabled = false", 3, incarnation),
            with(AUTH, 3, incarnation + 1),
            endpoint_with(3, AUTH, "forward_secrecy = \"required\""),
        ];
        for endpoint in successors {
            let (ours, theirs) = UnixStream::pair().unwrap();
            let ((link, inbound, outbound), peer) = link();
            thread::scope(|scope| {
                scope.spawn(|| {
                    let node = node();
                    let mut giving = Predecessor::begin(&ours, &node, test_deadline()).unwrap();
                    let given = giving.link(link, inbound, outbound);
                    assert_matches!(given, Err(HandOffError::Refused(RefusalCode::TICKET)));
                    giving.finish().unwrap();
                });
                let mut taking = Successor::begin(&theirs, test_deadline()).unwrap();
                let taken = taking.next(&endpoint).unwrap().unwrap();
                assert_matches!(refused(&taken), RefusedLink::Ticket(_));
                assert!(taking.next(&endpoint).unwrap().is_none());
            });
            assert_shut_down(peer);
        }
    });
}

/// Both roles refuse a process of another user before sending anything.
///
/// On Linux a thread can have its own user id, and both ends of a socket pair report the user that created
/// it.
#[test]
fn a_process_of_another_user_is_refused() {
    use rustix::process::{Uid, geteuid};
    use rustix::thread::set_thread_res_uid;
    let expected = geteuid().as_raw();
    let other = Uid::from_raw(expected ^ 1);
    let as_other = move || set_thread_res_uid(other, other, other).map(|()| UnixStream::pair().unwrap());
    let Ok((ours, theirs)) = thread::spawn(as_other).join().unwrap() else {
        return skipped("this process may not act as another user");
    };
    let endpoint = endpoint(ACCEPTOR, AUTH);
    for error in [
        Predecessor::begin(&ours, &endpoint, test_deadline()).map(drop).unwrap_err(),
        Successor::begin(&theirs, test_deadline()).map(drop).unwrap_err(),
    ] {
        let refused = matches!(error, HandOffError::User { expected: ours, found } if ours == expected && found == other.as_raw());
        assert!(refused, "{error:?}");
    }
}
