//! Helpers for tests of single links: endpoints built from configuration text, and an echo server on
//! loopback.
#![allow(clippy::similar_names, reason = "`dialer` is the endpoint and `dialed` is its link")]

use std::assert_matches;
use std::io::{self, IoSlice};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_handshake::{Authenticated, Availability, ControlMessage, DialTarget, Peer};
use replink_transport::blocking::{self, LinkEnd};
use replink_transport::codec::{GatherWrite, Received};
use replink_transport::config::{Config, SecretFileError, Sources};
use replink_transport::exchange::{AcceptFailure, DialFailure};
use replink_transport::memory::SLICES_MAX;
use replink_transport::{Endpoint, Inbound, Link, Outbound, OwnedFrame};
use zeroize::Zeroizing;

use crate::frames::plain;
use crate::watchdog::{TEST_TIME_MAX, test_deadline};

/// The roster of the test cluster `orders`: the honest dialer, a second dialer, the acceptor, and a replica
/// with a higher id. Replica 2 is deliberately absent.
pub const REPLICAS: [u8; 4] = [0, 1, 3, 4];

/// The replica that accepts.
pub const ACCEPTOR: u8 = 3;

/// The default contents of `[cluster.auth]`.
pub const AUTH: &str = "shared_secret = \"a-secret-for-tests-32-bytes-or-more\"";

/// `[cluster.link]` settings that admit a peer without sealing, such as a
/// [`RawPeer`](crate::raw_peer::RawPeer).
pub const PLAIN_PEERS: &str = "sealed = \"optional\"\n";

/// Configuration sources without any environment variables or secret files.
#[derive(Clone, Copy, Debug)]
pub struct NoSources;

impl Sources for NoSources {
    fn environment(&self, _: &str) -> Option<Zeroizing<Vec<u8>>> {
        None
    }

    fn secret_file(&self, _: &Path) -> Result<Zeroizing<Vec<u8>>, SecretFileError> {
        Err(io::Error::from(io::ErrorKind::NotFound).into())
    }
}

/// Builds the endpoint of `replica` from the contents of `[cluster.auth]` and `[cluster.link]`.
pub fn endpoint_with(replica: u8, auth: &str, link: &str) -> Endpoint {
    config_with(auth, link).endpoint(ReplicaId(replica), 7, 0x1000 + u64::from(replica)).unwrap()
}

/// Builds the cluster's configuration from the contents of `[cluster.auth]` and `[cluster.link]`.
pub fn config_with(auth: &str, link: &str) -> Config {
    let node =
        |id: u8| format!("[[cluster.nodes]]\nid = {id}\naddress = \"127.0.0.1:{}\"\n", 7400 + u16::from(id));
    let nodes = REPLICAS.map(node).concat();
    let text =
        format!("[cluster]\nname = \"orders\"\n[cluster.auth]\n{auth}\n[cluster.link]\n{link}\n{nodes}");
    Config::parse(&text, Path::new("/cluster.toml"), &NoSources).unwrap()
}

/// Like [`endpoint_with`], with the default link settings.
pub fn endpoint(replica: u8, auth: &str) -> Endpoint {
    endpoint_with(replica, auth, "")
}

/// Opens a loopback connection, and returns the client's and the server's socket.
pub fn sockets() -> (TcpStream, TcpStream) {
    let listener = listen();
    let connected = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    (connected, listener.accept().unwrap().0)
}

/// Binds a loopback listener to an ephemeral port.
pub fn listen() -> TcpListener {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap()
}

/// Runs a handshake over loopback, and returns the dialer's and the acceptor's results.
pub fn shake_hands(
    dialer: &Endpoint,
    acceptor: &Endpoint,
) -> (Result<Authenticated<Link>, DialFailure>, Result<Authenticated<Link>, AcceptFailure>) {
    let (ours, theirs) = sockets();
    thread::scope(|scope| {
        let accepting = scope.spawn(|| {
            let link = Link::new(theirs).unwrap();
            blocking::accept(link, acceptor, Availability::Open, test_deadline())
        });
        let target = DialTarget::new(acceptor.local().replica);
        let dialed = blocking::initiate(Link::new(ours).unwrap(), dialer, target, test_deadline());
        (dialed, accepting.join().unwrap())
    })
}

/// Establishes a link, and returns the dialer's and the acceptor's blocking halves.
pub fn open_link(dialer: &Endpoint, acceptor: &Endpoint) -> [(blocking::Sender, blocking::Receiver); 2] {
    let (dialed, accepted) = shake_hands(dialer, acceptor);
    [(dialed.unwrap(), dialer), (accepted.unwrap(), acceptor)]
        .map(|(link, endpoint)| blocking::open(link, endpoint.outbound_limits()).unwrap())
}

/// An owned version of [`Received`].
#[derive(Debug)]
pub enum Got {
    /// A frame.
    Frame(Box<OwnedFrame>),
    /// A control frame.
    Control(ControlMessage),
}

impl Got {
    /// Returns the frame, and panics on a control message.
    pub fn frame(self) -> OwnedFrame {
        match self {
            Self::Frame(frame) => *frame,
            Self::Control(control) => panic!("{control:?} where a frame was expected"),
        }
    }

    /// Returns the control message, and panics on a frame.
    pub fn control(self) -> ControlMessage {
        match self {
            Self::Control(control) => control,
            Self::Frame(frame) => panic!("{frame:?} where a control frame was expected"),
        }
    }
}

/// Waits for the next frame or control message.
///
/// # Errors
///
/// [`LinkEnd`] if the link ends first.
pub fn receive(receiver: &mut blocking::Receiver) -> Result<Got, LinkEnd> {
    loop {
        match receiver.receive()? {
            Some(Received::Frame(frame)) => return Ok(Got::Frame(frame.into_owned().into())),
            Some(Received::Control(control)) => return Ok(Got::Control(control)),
            None => {}
        }
    }
}

/// Waits for the next control message. Skips pings, which can be due at any time on a slow machine.
///
/// # Panics
///
/// If a frame arrives or the link ends.
pub fn receive_control(receiver: &mut blocking::Receiver) -> ControlMessage {
    loop {
        match receive(receiver).unwrap().control() {
            ControlMessage::Ping { .. } => {}
            message => return message,
        }
    }
}

/// An event reported by a [`Server`].
#[derive(Debug)]
pub enum Event {
    /// The connection failed before the handshake began.
    Dead(io::Error),
    /// The handshake failed.
    Refused(AcceptFailure),
    /// A link is up.
    Up(Peer),
    /// A frame arrived and was echoed.
    Frame(Box<OwnedFrame>),
    /// A control message arrived.
    Control(ControlMessage),
    /// The link ended.
    End(LinkEnd),
}

/// An echo server on the blocking driver. It serves one connection at a time on a background thread.
#[derive(Debug)]
pub struct Server {
    address: SocketAddr,
    events: Receiver<Event>,
    stopping: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Server {
    /// Starts the server, with `handshake_time` as its handshake timeout.
    pub fn start(endpoint: Endpoint, handshake_time: Duration) -> Self {
        let listener = listen();
        let address = listener.local_addr().unwrap();
        let (sender, events) = channel();
        let stopping = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&stopping);
        let thread = thread::spawn(move || {
            while let Ok((stream, _)) = listener.accept() {
                if stop.load(Ordering::SeqCst) {
                    return;
                }
                serve(stream, &endpoint, handshake_time, &sender);
            }
        });
        Self { address, events, stopping, thread: Some(thread) }
    }

    /// Returns the listen address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Opens a TCP connection to the server, with read and write timeouts.
    pub fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.address).unwrap();
        stream.set_read_timeout(Some(TEST_TIME_MAX / 2)).unwrap();
        stream.set_write_timeout(Some(TEST_TIME_MAX / 2)).unwrap();
        stream
    }

    /// Waits for the next event.
    pub fn event(&self) -> Event {
        self.events.recv_timeout(TEST_TIME_MAX).unwrap()
    }

    /// Waits for the next event, which must be a failed handshake.
    pub fn refusal(&self) -> AcceptFailure {
        match self.event() {
            Event::Refused(failure) => failure,
            event => panic!("{event:?} where a refusal was expected"),
        }
    }

    /// Waits for the next event, which must be the end of a link.
    pub fn end(&self) -> LinkEnd {
        match self.event() {
            Event::End(end) => end,
            event => panic!("{event:?} where the end was expected"),
        }
    }

    /// Asserts that the server still works: `honest` connects, has a frame echoed and closes gracefully.
    pub fn serves(&self, honest: &Endpoint) {
        let target = DialTarget::new(ReplicaId(ACCEPTOR));
        let link = blocking::connect(honest, target, &[self.address], test_deadline()).unwrap();
        let (mut sender, mut receiver) = blocking::open(link, honest.outbound_limits()).unwrap();
        let (header, body) = plain(1000, 5);
        sender.send(&header, body.clone()).unwrap();
        assert_eq!(receive(&mut receiver).unwrap().frame(), OwnedFrame::new(header, body));
        sender.goodbye(replink_frame::GoodbyeReason::SHUTDOWN).unwrap();
        assert_matches!(self.event(), Event::Up(peer) if peer.replica == honest.local().replica);
        assert_matches!(self.event(), Event::Frame(_));
        assert_matches!(self.event(), Event::Control(ControlMessage::Goodbye(_)));
        assert_matches!(self.end(), LinkEnd::Left(_));
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::SeqCst);
        if thread::panicking() {
            return; // the thread may be blocked on a stalled peer
        }
        let _ = TcpStream::connect(self.address);
        if let Some(thread) = self.thread.take() {
            thread.join().unwrap();
        }
    }
}

fn serve(stream: TcpStream, endpoint: &Endpoint, handshake_time: Duration, events: &Sender<Event>) {
    let report = |event| {
        let _ = events.send(event);
    };
    let link = match Link::new(stream) {
        Ok(link) => link,
        Err(error) => return report(Event::Dead(error)),
    };
    let deadline = Instant::now() + handshake_time;
    match blocking::accept(link, endpoint, Availability::Open, deadline) {
        Err(failure) => report(Event::Refused(failure)),
        Ok(link) => {
            report(Event::Up(*link.peer()));
            let (mut sender, mut receiver) = blocking::open(link, endpoint.outbound_limits()).unwrap();
            let end = loop {
                match receive(&mut receiver) {
                    Ok(Got::Frame(frame)) => {
                        let _ = sender.send(&frame.header, Bytes::clone(&frame.body));
                        report(Event::Frame(frame));
                    }
                    Ok(Got::Control(control)) => {
                        if let ControlMessage::Ping { counter } = control {
                            let _ = sender.pong(counter);
                        }
                        report(Event::Control(control));
                    }
                    Err(end) => break end,
                }
            };
            report(Event::End(end));
        }
    }
}

/// Reads once from `link` into `inbound`, and returns the number of bytes.
///
/// # Errors
///
/// The same as [`Link::receive`].
pub fn read_from(inbound: &mut Inbound, link: &Link) -> io::Result<usize> {
    let received = link.receive(inbound.room())?;
    inbound.received(received);
    Ok(received)
}

/// Writes once from `outbound` to `link`, and returns the number of bytes.
///
/// # Errors
///
/// Any socket error.
pub fn write_to(outbound: &mut Outbound, link: &Link) -> io::Result<usize> {
    let mut slices = [IoSlice::new(&[]); SLICES_MAX];
    let count = outbound.slices(&mut slices);
    let written = link.write_gathered(&slices[..count])?;
    outbound.advance(written);
    Ok(written)
}
