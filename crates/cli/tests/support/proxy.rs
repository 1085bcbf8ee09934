//! A man-in-the-middle proxy between two replicas. It runs as a child process, forwards one record or frame
//! at a time, and tampers with one of them on request.

use std::env;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;

use replink_tests::children::{Guard, Guarded};
use replink_tests::raw_peer::{RawPeer, at, command};
use replink_transport::frame::Status;
use replink_transport::handshake::cluster_id;

use super::peer;
use super::process::TEST_TIMEOUT;

/// The control command behind [`Proxy::visible_plaintext`].
const SEARCH: &str = "search";

/// The environment variable that gives the child the test's control address and the address to forward to.
const VARIABLE: &str = "REPLINK_TEST_PROXY";

/// The offset of the flags in a handshake frame (protocol section 2), and the flags for a sealed link and for
/// ML-KEM.
const FLAGS: usize = 128 + 66;
const SEALED: u8 = 8;
const POST_QUANTUM: u8 = 32;

/// The offset of the body in a frame.
const BODY: usize = 256;

/// The sizes of a record's length prefix and tag (protocol section 5).
const HEAD: usize = 4;
const TAG: usize = 16;

/// The window for plaintext searches: the size of a cluster ID, and too long to match ciphertext by chance.
const RUN: usize = 16;

/// The name of the test cluster.
const CLUSTER: &str = "orders";

/// A way to tamper with the stream. Applies to the dialer's traffic unless stated otherwise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tampering {
    /// Flips a bit in the ciphertext of a record.
    Ciphertext,
    /// Flips a bit in the tag of a record.
    Tag,
    /// Flips a bit in the length of a record, making it invalid.
    Length,
    /// Drops a record.
    Drop,
    /// Forwards a record twice.
    Repeat,
    /// Swaps a record with the next one.
    Swap,
    /// Forwards a record unchanged and saves a copy for `Splice`.
    Record,
    /// Inserts the saved record before another one.
    Splice,
    /// Forwards half of a record and closes the connection.
    Cut,
    /// Forwards a record from the acceptor, and also sends it back to the acceptor.
    Reflect,
    /// Flips a bit in a record from the acceptor.
    Answer,
    /// Replaces the acceptor's first record with a reject.
    Reject,
    /// Replaces a later record from the acceptor with a reject.
    LateReject,
    /// Flips a bit in the body of a Prepare, on a link that is not sealed.
    Body,
}

const TAMPERINGS: [Tampering; 14] = [
    Tampering::Ciphertext,
    Tampering::Tag,
    Tampering::Length,
    Tampering::Drop,
    Tampering::Repeat,
    Tampering::Swap,
    Tampering::Record,
    Tampering::Splice,
    Tampering::Cut,
    Tampering::Reflect,
    Tampering::Answer,
    Tampering::Reject,
    Tampering::LateReject,
    Tampering::Body,
];

/// The next unit to read in one direction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Handshake,
    KemRecord,
    Frame,
    /// A record of a sealed link. `first` is true for the first one in this direction.
    Record {
        first: bool,
    },
}

impl Tampering {
    /// Returns whether this tampering applies to the given unit and direction.
    fn fits(self, unit: Unit, bytes: &[u8], from_dialer: bool) -> bool {
        match (self, unit) {
            (Self::Body, Unit::Frame) => from_dialer && bytes[at::COMMAND] == command::PREPARE,
            (Self::Reject, Unit::Record { first }) => !from_dialer && first,
            (Self::LateReject, Unit::Record { first }) => !from_dialer && !first,
            (Self::Reflect | Self::Answer, Unit::Record { .. }) => !from_dialer,
            (Self::Body, _) | (_, Unit::Handshake | Unit::KemRecord | Unit::Frame) => false,
            (_, Unit::Record { .. }) => from_dialer,
        }
    }
}

/// The test's handle to the proxy process.
pub struct Proxy {
    _child: Guarded,
    control: BufReader<TcpStream>,
    /// The address that the proxy listens on.
    pub address: SocketAddr,
}

impl Proxy {
    /// Starts a proxy to `target` by re-running this test binary. `test` names the test that calls [`run`].
    pub fn start(test: &str, target: SocketAddr) -> Self {
        let listener = peer::listen((Ipv4Addr::LOCALHOST, 0).into());
        let child = Command::new(env::current_exe().unwrap())
            .args(["--exact", test, "--nocapture"])
            .env(VARIABLE, format!("{} {target}", listener.local_addr().unwrap()))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn_guarded()
            .unwrap();
        let control = BufReader::new(peer::accept(&listener));
        let mut proxy = Self { _child: child, control, address: target };
        proxy.address = proxy.next_line().parse().unwrap();
        proxy
    }

    /// Arms the proxy to tamper once, with the next suitable record or frame.
    pub fn prepare(&mut self, tampering: Tampering) {
        let index = TAMPERINGS.iter().position(|other| *other == tampering).unwrap();
        writeln!(self.control.get_mut(), "{index}").unwrap();
        assert_eq!(self.next_line(), "ready");
    }

    /// Waits until the proxy has tampered.
    pub fn wait(&mut self) {
        assert_eq!(self.next_line(), "done");
    }

    /// Returns the kinds of plaintext ("header", "body") found in the traffic after the handshakes.
    pub fn visible_plaintext(&mut self) -> Vec<String> {
        writeln!(self.control.get_mut(), "{SEARCH}").unwrap();
        self.next_line().split_whitespace().map(str::to_owned).collect()
    }

    fn next_line(&mut self) -> String {
        let mut line = String::new();
        self.control.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }
}

/// Runs the proxy until the test closes the control connection. Returns at once unless [`Proxy::start`]
/// spawned this process.
pub fn run() {
    let Ok(variable) = env::var(VARIABLE) else { return };
    let (control, target) = variable.split_once(' ').unwrap();
    let (control, target) = (TcpStream::connect(control).unwrap(), target.parse().unwrap());
    let listener = peer::listen((Ipv4Addr::LOCALHOST, 0).into());
    let relay = Arc::new(Relay {
        control: Mutex::new(control.try_clone().unwrap()),
        tampering: Mutex::new(None),
        recorded: Mutex::new(Vec::new()),
        captured: Mutex::new([Vec::new(), Vec::new()]),
    });
    relay.reply(&listener.local_addr().unwrap().to_string());
    let accepting = Arc::clone(&relay);
    thread::spawn(move || accepting.accept(&listener, target));
    for line in BufReader::new(control).lines().map_while(Result::ok) {
        if line == SEARCH {
            relay.reply(&relay.visible_plaintext().join(" "));
            continue;
        }
        *relay.tampering.lock().unwrap() = Some(TAMPERINGS[line.parse::<usize>().unwrap()]);
        relay.reply("ready");
    }
}

struct Relay {
    control: Mutex<TcpStream>,
    tampering: Mutex<Option<Tampering>>,
    recorded: Mutex<Vec<u8>>,
    /// All traffic after the handshakes, per direction.
    captured: Mutex<[Vec<u8>; 2]>,
}

impl Relay {
    fn reply(&self, line: &str) {
        writeln!(self.control.lock().unwrap(), "{line}").unwrap();
    }

    /// Searches the traffic for plaintext. A header contains the cluster ID, and a test body repeats one
    /// byte.
    fn visible_plaintext(&self) -> Vec<&'static str> {
        let captured = self.captured.lock().unwrap();
        let id = cluster_id(CLUSTER).0;
        let is_header = |run: &[u8]| run == id;
        let is_body = |run: &[u8]| run[0] != 0 && run.iter().all(|byte| *byte == run[0]);
        let has = |is: &dyn Fn(&[u8]) -> bool| captured.iter().any(|bytes| bytes.windows(RUN).any(is));
        let read = [("header", has(&is_header)), ("body", has(&is_body))];
        read.into_iter().filter(|(_, seen)| *seen).map(|(what, _)| what).collect()
    }

    fn accept(self: &Arc<Self>, listener: &TcpListener, target: SocketAddr) {
        while let Ok((dialer, _)) = listener.accept() {
            let Ok(acceptor) = TcpStream::connect_timeout(&target, TEST_TIMEOUT) else { continue };
            let ends = [dialer, acceptor].map(|stream| {
                stream.set_nodelay(true).unwrap();
                (stream.try_clone().unwrap(), Arc::new(Mutex::new(stream)))
            });
            let [(dialer, to_dialer), (acceptor, to_acceptor)] = ends;
            let ways = [
                (dialer, Arc::clone(&to_acceptor), Arc::clone(&to_dialer)),
                (acceptor, to_dialer, to_acceptor),
            ];
            for (index, (from, to, back)) in ways.into_iter().enumerate() {
                let relay = Arc::clone(self);
                thread::spawn(move || {
                    let _ = relay.forward(from, &to, &back, index == 0);
                    let _ = to.lock().unwrap().shutdown(Shutdown::Both);
                    let _ = back.lock().unwrap().shutdown(Shutdown::Both);
                });
            }
        }
    }

    /// Forwards one direction, unit by unit, until the connection ends.
    fn forward(
        &self,
        mut from: TcpStream,
        to: &Mutex<TcpStream>,
        back: &Mutex<TcpStream>,
        from_dialer: bool,
    ) -> io::Result<()> {
        let mut held: Option<Vec<u8>> = None;
        // The dialer sends a Hello and a Finish, and the acceptor a Challenge. The last frame's flags show
        // whether the link is sealed.
        let mut handshake_left = if from_dialer { 2 } else { 1 };
        let mut unit = Unit::Handshake;
        loop {
            let mut bytes = match unit {
                Unit::Handshake | Unit::Frame => read_frame(&mut from)?,
                Unit::KemRecord | Unit::Record { .. } => read_record(&mut from)?,
            };
            if unit != Unit::Handshake {
                self.captured.lock().unwrap()[usize::from(from_dialer)].extend_from_slice(&bytes);
            }
            let tampering =
                self.tampering.lock().unwrap().take_if(|tampering| tampering.fits(unit, &bytes, from_dialer));
            match tampering {
                Some(Tampering::Ciphertext | Tampering::Answer) => bytes[HEAD] ^= 1,
                Some(Tampering::Tag) => *bytes.last_mut().unwrap() ^= 1,
                Some(Tampering::Length) => bytes[HEAD - 1] ^= 1,
                Some(Tampering::Body) => bytes[BODY] ^= 1,
                Some(Tampering::Drop) => bytes.clear(),
                Some(Tampering::Repeat) => bytes.extend_from_within(..),
                Some(Tampering::Record) => self.recorded.lock().unwrap().clone_from(&bytes),
                Some(Tampering::Splice) => {
                    bytes.splice(..0, self.recorded.lock().unwrap().iter().copied());
                }
                Some(Tampering::Reflect) => back.lock().unwrap().write_all(&bytes)?,
                Some(Tampering::Reject | Tampering::LateReject) => bytes = reject().to_vec(),
                Some(Tampering::Cut) => bytes.truncate(bytes.len() / 2),
                Some(Tampering::Swap) => {
                    held = Some(bytes);
                    continue;
                }
                None => {}
            }
            let swapped = held.take();
            bytes.extend_from_slice(swapped.as_deref().unwrap_or_default());
            let written = to.lock().unwrap().write_all(&bytes);
            if tampering.is_some() || swapped.is_some() {
                self.reply("done");
            }
            written?;
            if tampering == Some(Tampering::Cut) {
                return Ok(());
            }
            unit = match unit {
                Unit::Handshake if handshake_left > 1 => {
                    handshake_left -= 1;
                    Unit::Handshake
                }
                Unit::Handshake if bytes[FLAGS] & POST_QUANTUM != 0 => Unit::KemRecord,
                Unit::Handshake if bytes[FLAGS] & SEALED == 0 => Unit::Frame,
                Unit::Handshake | Unit::KemRecord => Unit::Record { first: true },
                Unit::Frame => Unit::Frame,
                Unit::Record { .. } => Unit::Record { first: false },
            };
        }
    }
}

/// Returns an unauthenticated reject (H-7) that claims to come from replica 1.
fn reject() -> [u8; BODY] {
    let mut reject = RawPeer::new(1, &[0; 32]).reject(Status::DUPLICATE_REPLICA.0);
    reject[..HEAD].fill(0);
    reject
}

fn read_frame(from: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; BODY];
    from.read_exact(&mut frame)?;
    let size = u32::from_le_bytes(frame[at::SIZE..at::SIZE + 4].try_into().unwrap());
    frame.resize(size as usize, 0);
    from.read_exact(&mut frame[BODY..])?;
    Ok(frame)
}

fn read_record(from: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut record = vec![0; HEAD];
    from.read_exact(&mut record)?;
    let len = u32::from_le_bytes(record[..].try_into().unwrap()) as usize;
    record.resize(HEAD + len + TAG, 0);
    from.read_exact(&mut record[HEAD..])?;
    Ok(record)
}
