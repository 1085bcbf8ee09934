//! Fuzzes the sans-I/O handshake drivers `Dialing`, `Accepting` and `Leaving`.
//!
//! A dialer tries up to three addresses. The input chooses what listens at each one and scripts the events:
//! partial reads and writes, timeouts, EOFs, errors, corrupted bytes and unexpected calls, in any order.
//!
//! No driver may panic, read past the end of a frame, exceed its limits or outlive its deadline. A peer
//! without the key never gets a link, and two compatible, undisturbed peers always do.

use std::assert_matches;
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use arbitrary::Unstructured;
use replink_frame::{Flags, ReplicaId, Status, Version};
use replink_handshake::{
    App, Availability, ChannelBinding, DialError, DialTarget, FlagPolicy, Key, KeyRing, Local, Secret,
    cluster_id,
};
use replink_transport::exchange::{
    AcceptFailure, Accepted, Accepting, DialFailure, Dialing, Exchange, LINGER_TIME_MAX, Leaving, Want,
};
use replink_transport::internals::testing::LINGER_BYTES_MAX;
use replink_transport::{Endpoint, EndpointSettings};

use crate::node::{Randomness, Role};
use crate::patch::byte;
use crate::wire::PROBE_LANE;

/// The handshake timeout.
const TIME: Duration = Duration::from_secs(6);

const FRAME: usize = 256;

/// The sizes of the KEM records to the acceptor and to the dialer (K-6).
const KEM_RECORDS: [usize; 2] = [1108, 1204];

/// More steps than any exchange in this target needs.
const STEPS_MAX: usize = 200_000;

/// The most bytes that one read discards while the acceptor lingers after a reject.
const DISCARDED_AT_ONCE: usize = 64 * 1024;

const DIALER: u8 = 0;
const ACCEPTOR: u8 = 2;

/// Counts the cases that one input reached.
#[derive(Clone, Copy, Default, Debug)]
pub struct Reached {
    pub up: usize,
    pub hybrid: usize,
    pub broken_kem_records: usize,
    pub introductions: usize,
    pub unauthenticated: usize,
    pub moved_on: usize,
    pub key_retries: usize,
    /// Handshakes that the dialer rejected (D-12).
    pub refused: usize,
    pub rejected: usize,
    pub refused_late: usize,
    pub lingered_to_the_bound: usize,
    pub left: usize,
    pub timed_out: usize,
}

static KEYS: LazyLock<[Arc<KeyRing>; 3]> = LazyLock::new(|| {
    let key = |byte: u8| Key::derive(&App::default(), &Secret::new(vec![byte; 32]).expect("long"));
    // The acceptor's ring, the ring of a dialer in mid-rotation, and a ring whose keys the acceptor does not
    // have.
    [KeyRing::new(key(1), []), KeyRing::new(key(2), [key(1)]), KeyRing::new(key(2), [key(3)])].map(Arc::new)
});

/// The configurations of both ends, as one input byte each.
struct Ends {
    dialer: u8,
    acceptor: u8,
}

impl Ends {
    /// Returns the dialer's index into `KEYS`, or 3 if it has authentication disabled (H-12).
    fn ring(&self) -> usize {
        usize::from(self.dialer & 3)
    }

    fn v1(&self) -> bool {
        self.dialer & 0x10 != 0
    }

    /// Whether the dialer begins an introduction, which needs version 2 and a key (I-1).
    fn introduces(&self) -> bool {
        self.dialer & 0x20 != 0 && !self.v1() && self.ring() != 3
    }

    fn answers_introductions(&self) -> bool {
        self.acceptor & 0x80 != 0
    }

    fn takes_v1(&self) -> bool {
        self.acceptor & 8 != 0
    }

    fn acceptor_authenticates(&self) -> bool {
        self.acceptor & 1 == 0
    }

    fn availability(&self) -> Availability {
        match self.acceptor >> 4 & 3 {
            2 => Availability::Busy { retry_after_ms: 250 },
            3 => Availability::Draining { retry_after_ms: 250 },
            _ => Availability::Open,
        }
    }

    /// Whether the acceptor's caller refuses the peer after it has authenticated.
    fn refuses_late(&self) -> bool {
        self.acceptor & 0x40 != 0
    }

    /// Whether a handshake with a key selects ML-KEM.
    fn is_hybrid(&self) -> bool {
        !self.v1() && self.policies().iter().all(|policy| policy.supported.contains(Flags::POST_QUANTUM))
    }

    fn policies(&self) -> [FlagPolicy; 2] {
        let kem = if self.dialer & 0x40 == 0 { Flags::NONE } else { Flags::POST_QUANTUM };
        [self.dialer >> 2, self.acceptor >> 1].map(|choice| match choice & 3 {
            0 => FlagPolicy::default(),
            1 => FlagPolicy::new(Flags::SEALED, Flags::NONE),
            2 => FlagPolicy::new(Flags::SEALED, Flags::SEALED),
            _ => FlagPolicy::new(Flags::SEALED | Flags::EPHEMERAL | kem, Flags::NONE),
        })
    }

    fn endpoints(&self) -> Option<[Endpoint; 2]> {
        let local = |replica, incarnation| {
            let local = Local::new(App::default(), cluster_id("orders"), ReplicaId(replica));
            local.release(1).incarnation(incarnation)
        };
        let roster = (0..5).map(ReplicaId).collect();
        let [mut dialing, mut accepting] = self.policies();
        for (policy, is_set) in
            [(&mut dialing, self.introduces()), (&mut accepting, self.answers_introductions())]
        {
            if is_set {
                policy.supported = policy.supported | Flags::INTRODUCTION;
            }
        }
        let mut dialer = EndpointSettings::new(local(DIALER, 7), KEYS.get(self.ring()).cloned(), roster);
        (dialer.version, dialer.flags) = (if self.v1() { Version::V1 } else { Version::V2 }, dialing);
        let ring = self.acceptor_authenticates().then(|| Arc::clone(&KEYS[0]));
        let mut acceptor = EndpointSettings::new(local(ACCEPTOR, 8), ring, roster);
        acceptor.min_version = if self.takes_v1() { Version::V1 } else { Version::V2 };
        acceptor.flags = accepting;
        Some([Endpoint::new(dialer).ok()?, Endpoint::new(acceptor).ok()?])
    }

    /// Whether the two configurations are compatible, so that an undisturbed handshake succeeds (H-6, H-11,
    /// H-12, D-6, D-12, I-1).
    fn are_compatible(&self) -> bool {
        let [dialing, accepting] = self.policies().map(|policy| match self.introduces() {
            true => FlagPolicy::new(policy.supported, Flags::SEALED),
            false => policy,
        });
        let offered = if self.v1() { Flags::NONE } else { dialing.offered() };
        let key_is_known = self.ring() < 2;
        self.ring() == 3
            || self.acceptor_authenticates()
                && key_is_known
                && (!self.introduces() || self.answers_introductions())
                && (!self.v1() || self.takes_v1())
                && accepting.offered().contains(dialing.required)
                && offered.contains(accepting.required)
                && matches!(self.availability(), Availability::Open)
    }
}

/// The behaviour of the host at one of the dialer's addresses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Host {
    Honest,
    /// An attacker without the key, which sends arbitrary bytes.
    Attacker,
    Refuses,
    BlackHole,
}

/// Stands in for a socket. The reference count shows whether the dialer still holds the connection.
type ConnectionId = Rc<u32>;

/// The acceptor's end of a connection.
#[expect(clippy::large_enum_variant, reason = "only one value exists at a time")]
enum FarEnd {
    Attacker,
    Handshake(Accepting<ConnectionId>),
    Leaving(Leaving<ConnectionId>, usize),
    Closed,
}

/// The dialer's most recent connection.
struct Connection {
    /// Shared with the dialer for as long as it holds the connection.
    number: ConnectionId,
    host: Host,
    /// The bytes in flight to the acceptor (index 0) and to the dialer (index 1).
    pipes: [VecDeque<u8>; 2],
    /// Whether each pipe has reached EOF.
    ended: [bool; 2],
    /// The number of handshake bytes read from each pipe.
    read: [usize; 2],
    /// The size of the KEM record in each pipe, or 0 without ML-KEM.
    kem_records: [usize; 2],
    far: FarEnd,
}

struct World {
    ends: Ends,
    acceptor: Endpoint,
    hosts: Vec<Host>,
    now: Instant,
    deadline: Instant,
    dialing: Dialing<ConnectionId>,
    connection: Option<Connection>,
    connections: u32,
    authenticated: usize,
    reached: Reached,
}

pub fn run(data: &[u8]) -> Reached {
    let input = &mut Unstructured::new(data);
    let ends = Ends { dialer: byte(input), acceptor: byte(input) };
    let choice = byte(input);
    let hosts: Vec<_> = (1..=choice % 4)
        .map(|index| match choice >> (2 * index) & 3 {
            0 => Host::Honest,
            1 => Host::Attacker,
            2 => Host::Refuses,
            _ => Host::BlackHole,
        })
        .collect();
    let Some([dialer, acceptor]) = ends.endpoints() else { return Reached::default() };
    let now = Instant::now();
    let deadline = now + TIME;
    let addresses = (0..).take(hosts.len()).map(address).collect();
    let target = DialTarget::new(ReplicaId(ACCEPTOR)).lane(if ends.introduces() { PROBE_LANE } else { 0 });
    let dialing = Dialing::new(&dialer, target, addresses, deadline, now);
    let (connection, connections, authenticated, reached) = (None, 0, 0, Reached::default());
    let mut world = World {
        ends,
        acceptor,
        hosts,
        now,
        deadline,
        dialing,
        connection,
        connections,
        authenticated,
        reached,
    };
    let mut disturbed = false;
    while !input.is_empty() {
        disturbed |= world.act(input);
    }
    world.settle();
    world.check_outcome(disturbed)
}

fn address(index: u8) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, index], 7400))
}

impl World {
    /// Runs one scripted action. Returns whether it may make an otherwise valid handshake fail.
    fn act(&mut self, input: &mut Unstructured<'_>) -> bool {
        let (action, size) = (byte(input), usize::from(byte(input)) + 1);
        let is_dialer = action & 0x80 != 0;
        match action % 8 {
            0 | 1 => {
                if action % 8 == 0 {
                    self.step_dialer(size)
                } else {
                    self.step_acceptor(size)
                };
                false
            }
            2 => {
                self.now += Duration::from_millis(10 * size as u64);
                let now = self.now;
                self.each(|exchange| exchange.timed_out(now));
                true
            }
            3 => {
                let now = self.now;
                self.one(is_dialer, |exchange| exchange.failed(io::ErrorKind::ConnectionReset.into(), now));
                true
            }
            4 => {
                let Some(connection) = &mut self.connection else { return false };
                connection.ended[usize::from(is_dialer)] = true;
                connection.host != Host::Attacker
            }
            5 => {
                // Append to the bytes in flight, so that garbage can follow a frame as well as replace one.
                let bytes: Vec<u8> = (0..size).map_while(|_| input.arbitrary().ok()).collect();
                let Some(connection) = &mut self.connection else { return false };
                connection.pipes[usize::from(is_dialer)].extend(bytes);
                connection.host != Host::Attacker
            }
            6 => {
                let Some(connection) = &mut self.connection else { return false };
                let pipe = &mut connection.pipes[usize::from(is_dialer)];
                if let Some(changed) = pipe.get_mut(size - 1) {
                    *changed ^= 1 << (action >> 3 & 7);
                }
                true
            }
            _ => {
                self.make_unexpected_calls(is_dialer);
                false
            }
        }
    }

    /// Reports completions that the exchange is not waiting for, as a late I/O driver would.
    fn make_unexpected_calls(&mut self, is_dialer: bool) {
        let now = self.now;
        if !matches!(self.dialing.want(), Want::Connect { .. }) {
            let stray = Randomness::new(Role::Dialer, u8::MAX).fresh();
            let number = Rc::new(u32::MAX);
            self.dialing.connected(Rc::clone(&number), ChannelBinding::None, stray, now);
            assert_eq!(Rc::strong_count(&number), 1, "the dialer must drop an unexpected connection");
        }
        self.one(is_dialer, |exchange| {
            match exchange.want() {
                Want::Write { .. } => exchange.received(&[0; 300], now),
                Want::Read { .. } => exchange.written(300, now),
                Want::EndSending { .. } | Want::Connect { .. } | Want::Answer | Want::Done => {
                    exchange.received(&[0; 300], now);
                    exchange.written(300, now);
                }
                Want::Discard { .. } => exchange.written(300, now),
            }
            if !matches!(exchange.want(), Want::EndSending { .. }) {
                exchange.sending_ended();
            }
        });
    }

    /// Applies `act` to both ends.
    fn each(&mut self, mut act: impl FnMut(&mut dyn Exchange<Link = ConnectionId>)) {
        for is_dialer in [false, true] {
            self.one(is_dialer, &mut act);
        }
    }

    fn one(&mut self, is_dialer: bool, act: impl FnOnce(&mut dyn Exchange<Link = ConnectionId>)) {
        if is_dialer {
            return act(&mut self.dialing);
        }
        match self.connection.as_mut().map(|connection| &mut connection.far) {
            Some(FarEnd::Handshake(accepting)) => act(accepting),
            Some(FarEnd::Leaving(leaving, _)) => act(leaving),
            Some(FarEnd::Attacker | FarEnd::Closed) | None => {}
        }
    }

    /// Advances the dialer by one operation of at most `piece` bytes. Returns whether it made progress.
    fn step_dialer(&mut self, piece: usize) -> bool {
        assert!(self.dialing.until() <= self.deadline);
        let now = self.now;
        let connection = self.connection.as_mut();
        match self.dialing.want() {
            Want::Connect { address } => return self.connect(address),
            Want::Write { link, bytes } => {
                let connection = connection.expect("an open connection");
                assert_eq!(*link, connection.number);
                assert!((1..=FRAME.max(connection.kem_records[0])).contains(&bytes.len()));
                let count = piece.min(bytes.len());
                connection.pipes[0].extend(&bytes[..count]);
                self.dialing.written(count, now);
            }
            Want::Read { link, at_most } => {
                let connection = connection.expect("an open connection");
                assert_eq!(*link, connection.number);
                let Some(bytes) = connection.take(1, at_most, piece) else { return false };
                self.dialing.received(&bytes, now);
            }
            Want::Done => return false,
            want => panic!("a dialer must not request {want:?}"),
        }
        // The acceptor still reads the bytes in flight before it sees EOF.
        self.propagate_close();
        true
    }

    /// Signals EOF to the acceptor if the dialer has dropped the connection.
    fn propagate_close(&mut self) {
        if let Some(connection) = &mut self.connection {
            connection.ended[0] |= Rc::strong_count(&connection.number) == 1;
        }
    }

    fn connect(&mut self, address: SocketAddr) -> bool {
        let index = match address {
            SocketAddr::V4(address) => usize::from(address.ip().octets()[3]),
            SocketAddr::V6(_) => panic!("this target uses only IPv4 addresses"),
        };
        let host = self.hosts[index];
        match host {
            Host::BlackHole => return false,
            Host::Refuses => self.dialing.failed(io::ErrorKind::ConnectionRefused.into(), self.now),
            Host::Honest | Host::Attacker => {
                self.finish_far();
                self.connections += 1;
                let number = Rc::new(self.connections);
                let fresh = Randomness::new(Role::Dialer, *number as u8).fresh_with_kem();
                self.dialing.connected(Rc::clone(&number), ChannelBinding::None, fresh, self.now);
                let far = match host {
                    Host::Honest => {
                        let (binding, deadline) = (ChannelBinding::None, self.now + TIME);
                        FarEnd::Handshake(Accepting::new(Rc::new(*number), &self.acceptor, binding, deadline))
                    }
                    _ => FarEnd::Attacker,
                };
                let (pipes, ended, read) = Default::default();
                let kem_records =
                    if host == Host::Honest && self.ends.is_hybrid() { KEM_RECORDS } else { [0; 2] };
                self.connection = Some(Connection { number, host, pipes, ended, read, kem_records, far });
            }
        }
        true
    }

    /// Advances the acceptor by one operation of at most `piece` bytes. Returns whether it made progress.
    fn step_acceptor(&mut self, piece: usize) -> bool {
        let now = self.now;
        let Some(connection) = &mut self.connection else { return false };
        match &mut connection.far {
            FarEnd::Attacker | FarEnd::Closed => return false,
            FarEnd::Handshake(accepting) => match accepting.want() {
                Want::Answer => {
                    let fresh = Randomness::new(Role::Acceptor, *connection.number as u8).fresh_with_kem();
                    accepting.answer(self.ends.availability(), fresh, now);
                }
                Want::Write { link, bytes } => {
                    assert_eq!(*link, connection.number);
                    assert!((1..=FRAME.max(connection.kem_records[1])).contains(&bytes.len()));
                    let count = piece.min(bytes.len());
                    connection.pipes[1].extend(&bytes[..count]);
                    accepting.written(count, now);
                }
                Want::Read { link, at_most } => {
                    assert_eq!(*link, connection.number);
                    let Some(bytes) = connection.take(0, at_most, piece) else { return false };
                    if let FarEnd::Handshake(accepting) = &mut connection.far {
                        accepting.received(&bytes, now);
                    }
                }
                Want::Done => self.finish_far(),
                want => panic!("an acceptor must not request {want:?}"),
            },
            FarEnd::Leaving(leaving, discarded) => match leaving.want() {
                Want::Write { bytes, .. } => {
                    let count = piece.min(bytes.len());
                    connection.pipes[1].extend(&bytes[..count]);
                    leaving.written(count, now);
                }
                Want::EndSending { .. } => {
                    connection.ended[1] = true;
                    leaving.sending_ended();
                }
                Want::Discard { at_most, .. } => {
                    assert!(*discarded + at_most <= LINGER_BYTES_MAX, "lingering exceeded its byte limit");
                    let pipe = &mut connection.pipes[0];
                    // Simulate a peer that sends an endless stream of zeros.
                    let endless = piece == FRAME && connection.host == Host::Honest;
                    let count = if endless { at_most.min(DISCARDED_AT_ONCE) } else { piece.min(pipe.len()) };
                    if count == 0 && !connection.ended[0] {
                        return false;
                    }
                    pipe.drain(..count.min(pipe.len()));
                    *discarded += count;
                    leaving.received(&[0; DISCARDED_AT_ONCE][..count], now);
                    self.reached.lingered_to_the_bound += usize::from(*discarded == LINGER_BYTES_MAX);
                }
                Want::Done => self.finish_far(),
                want => panic!("a lingering connection must not request {want:?}"),
            },
        }
        true
    }

    /// Finishes or abandons the acceptor's current exchange, and checks its outcome.
    fn finish_far(&mut self) {
        let Some(connection) = &mut self.connection else { return };
        let (now, deadline) = (self.now, self.deadline);
        connection.far = match std::mem::replace(&mut connection.far, FarEnd::Closed) {
            FarEnd::Handshake(accepting) => match accepting.finish() {
                Accepted::Proved(verified) if self.ends.refuses_late() => {
                    self.reached.refused_late += 1;
                    FarEnd::Leaving(
                        Leaving::new(verified.refuse(Status::DUPLICATE_REPLICA, 0), deadline, now),
                        0,
                    )
                }
                Accepted::Proved(verified) => {
                    assert_eq!(verified.peer().replica, ReplicaId(DIALER));
                    assert_eq!(
                        verified.peer().flags.contains(Flags::INTRODUCTION),
                        self.ends.introduces(),
                        "I-1"
                    );
                    self.authenticated += 1;
                    FarEnd::Closed
                }
                Accepted::Unproved(_) => {
                    assert!(!self.ends.acceptor_authenticates());
                    FarEnd::Closed
                }
                Accepted::Rejected(leaving) => {
                    assert!(leaving.until() <= now + LINGER_TIME_MAX);
                    self.reached.rejected += 1;
                    FarEnd::Leaving(leaving, 0)
                }
                Accepted::Failed(failure) => {
                    assert!(!failure.to_string().is_empty());
                    match failure {
                        AcceptFailure::RejectedByPeer(_) => self.reached.refused += 1,
                        AcceptFailure::Left(_) => self.reached.left += 1,
                        AcceptFailure::Rejected(_) => {
                            panic!("the acceptor failed without sending its reject")
                        }
                        _ => {}
                    }
                    connection.ended[1] = true;
                    FarEnd::Closed
                }
            },
            FarEnd::Leaving(..) => {
                connection.ended[1] = true;
                FarEnd::Closed
            }
            far => far,
        };
    }

    /// Runs both ends to completion, and advances the clock whenever neither can make progress.
    fn settle(&mut self) {
        for _ in 0..STEPS_MAX {
            let moved = self.step_dialer(FRAME) | self.step_acceptor(FRAME);
            if moved {
                continue;
            }
            if let Want::Done = self.dialing.want() {
                // Every exchange must be done once its deadline has passed.
                let end = self.now + 2 * TIME;
                self.each(|exchange| {
                    exchange.timed_out(end);
                    assert_matches!(exchange.want(), Want::Done, "the exchange outlived its deadline");
                });
                self.finish_far();
                self.finish_far();
                return;
            }
            self.now = self.now.max(self.dialing.until());
            self.dialing.timed_out(self.now);
            self.reached.timed_out += 1;
            self.propagate_close();
        }
        panic!("the exchange does not terminate");
    }

    fn check_outcome(mut self, disturbed: bool) -> Reached {
        let keys = if self.ends.v1() || matches!(self.ends.ring(), 0 | 3) { 1 } else { 2 };
        assert!(self.connections <= keys * self.hosts.len() as u32, "too many connections");
        let host = self.connection.as_ref().map(|connection| connection.host);
        let number = self.connection.as_ref().map(|connection| &connection.number);
        let honest = self.hosts.contains(&Host::Honest);
        // With authentication disabled (H-12), the dialer takes any host that accepts the connection for its
        // peer.
        let expected = self.ends.are_compatible()
            && (honest || self.ends.ring() == 3 && self.hosts.contains(&Host::Attacker));
        match self.dialing.finish() {
            Ok(authenticated) => {
                assert_eq!(Some(authenticated.link()), number);
                assert!(self.ends.ring() == 3 || host == Some(Host::Honest), "linked with the attacker");
                assert!(disturbed || expected);
                let is_introduction =
                    authenticated.peer().flags.contains(Flags::INTRODUCTION | Flags::SEALED);
                assert_eq!(is_introduction, self.ends.introduces(), "I-1");
                let is_hybrid = authenticated.peer().flags.contains(Flags::POST_QUANTUM);
                assert_eq!(is_hybrid, self.ends.is_hybrid() && self.ends.ring() != 3, "K-6");
                self.reached.hybrid += usize::from(is_hybrid);
                self.reached.introductions += usize::from(is_introduction);
                self.reached.up += usize::from(self.ends.ring() != 3);
                self.reached.unauthenticated += usize::from(self.ends.ring() == 3);
                if !disturbed && self.ends.ring() != 3 {
                    assert_eq!(
                        self.authenticated,
                        usize::from(!self.ends.refuses_late()),
                        "both ends must be up"
                    );
                }
                self.reached.moved_on += usize::from(self.hosts.first() != Some(&Host::Honest));
                self.reached.key_retries += usize::from(self.ends.ring() == 1);
            }
            Err(failure) => {
                assert!(disturbed || !expected, "{failure}");
                assert!(!failure.to_string().is_empty());
                self.reached.broken_kem_records +=
                    usize::from(matches!(failure, DialFailure::Handshake(DialError::KemRecord)));
                let no_address = matches!(failure, DialFailure::NoAddress);
                assert_eq!(self.hosts.is_empty(), no_address, "{failure}, {:?}", self.hosts);
                if let DialFailure::Handshake(DialError::Rejected(reject)) = &failure {
                    assert!(!reject.authenticated || host == Some(Host::Honest), "forged reject");
                }
            }
        }
        self.reached
    }
}

impl Connection {
    /// Reads from pipe `to`. Returns an empty vector at EOF, and `None` if the read would block.
    fn take(&mut self, to: usize, at_most: usize, piece: usize) -> Option<Vec<u8>> {
        let missing = match self.read[to].checked_sub(FRAME * (2 - to)) {
            None => FRAME - self.read[to] % FRAME,
            Some(of_record) => self.kem_records[to] - of_record,
        };
        assert!(missing > 0, "read more than the handshake's messages");
        assert_eq!(at_most, missing.min(FRAME), "a read must not pass the end of a message");
        let count = at_most.min(piece).min(self.pipes[to].len());
        if count == 0 && !self.ended[to] {
            return None;
        }
        self.read[to] += count;
        Some(self.pipes[to].drain(..count).collect())
    }
}
