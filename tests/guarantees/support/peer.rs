//! [`Peer`]: the other end of the link under test. It does what the scenario tells it to, and records what
//! arrives.
//!
//! It has one thread for each direction, so it keeps going while the server's thread is busy. It uses the
//! bare codecs, and so shares none of the decisions that are under test.

use std::io::Write;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use replink_tests::watchdog::test_deadline;
use replink_transport::codec::Received;
use replink_transport::frame::GoodbyeReason;
use replink_transport::handshake::{Authenticated, Availability, ControlMessage, DialTarget};
use replink_transport::{Endpoint, Link, Outbound, OwnedFrame, ReplicaId, blocking};

use super::threads::spawn;

/// How soon a waiting thread notices that the peer's habits have changed.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The time between the pings of a peer that pings.
const PING_INTERVAL: Duration = Duration::from_millis(25);

/// What a peer does by itself.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the habits are independent")]
pub(crate) struct Habits {
    /// Whether it goes on to the handshake once it is connected.
    pub(crate) shakes_hands: bool,
    /// The lane that it dials.
    pub(crate) lane: u16,
    pub(crate) reads: bool,
    /// Its pause after each frame that it has read.
    pub(crate) work: Duration,
    pub(crate) pings: bool,
    pub(crate) answers_pings: bool,
    /// Whether it answers a goodbye, or the end of the stream, with its own.
    pub(crate) answers_goodbye: bool,
}

impl Habits {
    pub(crate) const HEALTHY: Self = Self {
        shakes_hands: true,
        lane: 0,
        reads: true,
        work: Duration::ZERO,
        pings: true,
        answers_pings: true,
        answers_goodbye: true,
    };

    /// It is alive, and reads nothing.
    pub(crate) const STALLED: Self = Self { reads: false, ..Self::HEALTHY };

    /// It reads, and writes nothing by itself.
    pub(crate) const MUTE: Self =
        Self { pings: false, answers_pings: false, answers_goodbye: false, ..Self::HEALTHY };

    /// Its process hangs, and its host still acknowledges.
    pub(crate) const HUNG: Self = Self { reads: false, ..Self::MUTE };
}

/// What a peer has seen so far.
#[derive(Clone, Default)]
pub(crate) struct Seen {
    /// The addresses of its latest connection: its own, and the server's.
    pub(crate) connection: Option<[SocketAddr; 2]>,
    /// Why its latest handshake has failed.
    pub(crate) failure: Option<String>,
    pub(crate) frames: Vec<OwnedFrame>,
    pub(crate) pings: usize,
    pub(crate) pongs: usize,
    pub(crate) goodbye: Option<GoodbyeReason>,
    /// Whether the server's stream has ended, in any way.
    pub(crate) has_ended: bool,
    /// Whether the peer has written everything, and has ended its own stream.
    pub(crate) has_left: bool,
    heard_at: Option<Instant>,
    longest_silence: Duration,
}

impl Seen {
    /// Returns the longest time in which no frame and no control frame has arrived, since the handshake.
    pub(crate) fn longest_silence(&self) -> Duration {
        self.longest_silence.max(self.heard_at.map_or(Duration::ZERO, |at| at.elapsed()))
    }
}

/// Something that a peer writes. It does so in order, once it has a link.
pub(crate) enum Act {
    Send(OwnedFrame),
    /// Sends frames that share their records.
    Burst(Vec<OwnedFrame>),
    /// Sends a frame in pieces of `len` bytes, with a pause after each.
    Drip {
        frame: OwnedFrame,
        len: usize,
        pause: Duration,
    },
    /// Sends the first half of a frame. Nothing valid can follow.
    SendHalf(OwnedFrame),
    /// Sends a frame with one bit changed.
    SendDamaged(OwnedFrame),
    Ping,
    Pong(u64),
    /// Says goodbye, if the link's version has one, and ends its stream.
    Leave(GoodbyeReason),
    /// Ends its stream without a goodbye.
    EndStream,
}

pub(super) enum Route {
    Dials(SocketAddr),
    Accepts(TcpListener),
}

/// Dropping it closes the connection without a goodbye.
pub(crate) struct Peer {
    state: Shared,
    acts: mpsc::Sender<Act>,
}

struct State {
    habits: Habits,
    seen: Seen,
    /// A duplicate of the socket, with which to stop the threads.
    socket: Option<TcpStream>,
    is_dropped: bool,
}

#[derive(Clone)]
struct Shared(Arc<Mutex<State>>);

impl Peer {
    pub(super) fn start(endpoint: Endpoint, route: Route, habits: Habits) -> Self {
        let state = State { habits, seen: Seen::default(), socket: None, is_dropped: false };
        let state = Shared(Arc::new(Mutex::new(state)));
        let (acts, script) = mpsc::channel();
        let peer = Self { state: state.clone(), acts: acts.clone() };
        spawn(move || {
            let Some(link) = state.link(&endpoint, &route) else { return };
            let (sender, receiver) = blocking::open(link, endpoint.outbound_limits()).unwrap();
            let (socket, outbound) = sender.into_parts();
            let writer = Writer { socket, outbound, state: state.clone() };
            spawn(move || writer.run(&script));
            state.read(receiver, &acts);
        });
        peer
    }

    pub(crate) fn act(&self, act: Act) {
        let _ = self.acts.send(act); // The connection may have ended.
    }

    pub(crate) fn send_all(&self, frames: &[OwnedFrame]) {
        frames.iter().cloned().map(Act::Send).for_each(|act| self.act(act));
    }

    pub(crate) fn adopt(&self, habits: Habits) {
        self.state.lock().habits = habits;
    }

    pub(crate) fn seen(&self) -> Seen {
        self.state.lock().seen.clone()
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.is_dropped = true;
        if let Some(socket) = state.socket.take() {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Waits until `attempt` returns something, or the peer is dropped.
    fn retry<T>(&self, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
        while !self.lock().is_dropped {
            if let Some(result) = attempt() {
                return Some(result);
            }
            thread::sleep(CHECK_INTERVAL);
        }
        None
    }

    /// Dials once, or accepts until a handshake succeeds.
    fn link(&self, endpoint: &Endpoint, route: &Route) -> Option<Authenticated<Link>> {
        match route {
            Route::Dials(address) => {
                let target = DialTarget::new(ReplicaId(1)).lane(self.lock().habits.lane);
                self.shake_hands(TcpStream::connect(address).unwrap(), |socket| {
                    blocking::initiate(socket, endpoint, target, test_deadline())
                        .map_err(|error| error.to_string())
                })
            }
            Route::Accepts(listener) => {
                listener.set_nonblocking(true).unwrap();
                self.retry(|| {
                    self.shake_hands(listener.accept().ok()?.0, |socket| {
                        blocking::accept(socket, endpoint, Availability::Open, test_deadline())
                            .map_err(|error| error.to_string())
                    })
                })
            }
        }
    }

    fn shake_hands(
        &self,
        socket: TcpStream,
        handshake: impl FnOnce(Link) -> Result<Authenticated<Link>, String>,
    ) -> Option<Authenticated<Link>> {
        socket.set_nonblocking(false).unwrap();
        let duplicate = socket.try_clone().unwrap();
        self.lock().seen.connection = socket.local_addr().ok().zip(socket.peer_addr().ok()).map(Into::into);
        self.retry(|| self.lock().habits.shakes_hands.then_some(()))?;
        let result = Link::new(socket).map_err(|error| error.to_string()).and_then(handshake);
        let mut state = self.lock();
        match result {
            Ok(_) if state.is_dropped => None,
            Ok(link) => {
                state.socket = Some(duplicate);
                state.seen.heard_at = Some(Instant::now());
                Some(link)
            }
            Err(failure) => {
                state.seen.failure = Some(failure);
                None
            }
        }
    }

    fn read(&self, mut receiver: blocking::Receiver, acts: &mpsc::Sender<Act>) {
        while self.retry(|| self.lock().habits.reads.then_some(())).is_some() {
            let input = receiver.receive();
            let mut state = self.lock();
            let State { habits, seen, .. } = &mut *state;
            let mut work = Duration::ZERO;
            let mut answer = None;
            match input {
                Ok(None) => continue,
                Ok(Some(Received::Frame(frame))) => {
                    seen.frames.push(frame.into_owned());
                    work = habits.work;
                }
                Ok(Some(Received::Control(ControlMessage::Ping { counter }))) => {
                    seen.pings += 1;
                    answer = habits.answers_pings.then_some(Act::Pong(counter));
                }
                Ok(Some(Received::Control(ControlMessage::Pong { .. }))) => seen.pongs += 1,
                Ok(Some(Received::Control(ControlMessage::Goodbye(reason)))) => seen.goodbye = Some(reason),
                Err(_) => {
                    seen.has_ended = true;
                    if habits.answers_goodbye {
                        let _ = acts.send(seen.goodbye.map_or(Act::EndStream, Act::Leave));
                    }
                    return;
                }
            }
            seen.longest_silence = seen.longest_silence();
            seen.heard_at = Some(Instant::now());
            drop(state);
            if let Some(answer) = answer {
                let _ = acts.send(answer);
            }
            thread::sleep(work);
        }
    }
}

struct Writer {
    socket: Link,
    outbound: Outbound,
    state: Shared,
}

impl Writer {
    /// Writes until the stream has ended, or the peer is dropped.
    fn run(mut self, script: &mpsc::Receiver<Act>) {
        while !self.state.lock().is_dropped {
            let act = match script.recv_timeout(PING_INTERVAL) {
                Ok(act) => act,
                Err(RecvTimeoutError::Timeout) if self.state.lock().habits.pings => Act::Ping,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            let is_last = matches!(act, Act::Leave(_) | Act::EndStream);
            if self.perform(&act).is_err() {
                return;
            }
            if is_last {
                let _ = self.socket.stream().shutdown(Shutdown::Write);
                self.state.lock().seen.has_left = true;
                return;
            }
        }
    }

    fn perform(&mut self, act: &Act) -> std::io::Result<()> {
        let mut bytes = self.encode(act);
        let middle = bytes.len() / 2;
        match *act {
            Act::Drip { len, pause, .. } => {
                for piece in bytes.chunks(len) {
                    self.socket.stream().write_all(piece)?;
                    thread::sleep(pause);
                }
                return Ok(());
            }
            Act::SendHalf(_) => bytes.truncate(middle),
            Act::SendDamaged(_) => bytes[middle] ^= 1,
            _ => {}
        }
        self.socket.stream().write_all(&bytes)
    }

    /// Returns the bytes that `act` has on the wire, if it is whole and undamaged.
    fn encode(&mut self, act: &Act) -> Vec<u8> {
        match act {
            Act::Send(frame) | Act::Drip { frame, .. } | Act::SendHalf(frame) | Act::SendDamaged(frame) => {
                self.outbound.push(&frame.header, frame.body.clone()).unwrap();
            }
            Act::Burst(frames) => {
                for frame in frames {
                    self.outbound.push(&frame.header, frame.body.clone()).unwrap();
                }
            }
            Act::Ping => drop(self.outbound.ping()),
            Act::Pong(echo) => self.outbound.pong(*echo),
            Act::Leave(reason) => self.outbound.goodbye(*reason),
            Act::EndStream => {}
        }
        let mut bytes = Vec::new();
        while !self.outbound.is_empty() {
            let batch = self.outbound.lend().unwrap();
            let before = bytes.len();
            batch.iter().for_each(|slice| bytes.extend_from_slice(slice));
            self.outbound.take_back(batch, bytes.len() - before);
        }
        bytes
    }
}
