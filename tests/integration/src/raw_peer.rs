//! A peer that builds its frames byte by byte, so that a test can break any protocol rule.
//!
//! It shares no code with the library: frames are plain arrays, and MACs come from [`Forge`].

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use crate::forge::{Dir, Forge, subkey};
use crate::watchdog::TEST_TIME_MAX;

/// A 256-byte frame header.
pub type Frame = [u8; 256];

/// Field offsets in a handshake or control frame (sections 1, 2 and 4 of the protocol).
#[allow(missing_docs, reason = "the names come from the protocol")]
pub mod at {
    pub const CLUSTER: usize = 32;
    pub const SIZE: usize = 48;
    pub const RELEASE: usize = 56;
    pub const COMMAND: usize = 60;
    pub const REPLICA: usize = 61;
    pub const NONCE: usize = 128;
    pub const GOODBYE_REASON: usize = 144;
    pub const MAC: usize = 160;
    pub const STATUS: usize = 192;
    pub const VERSION: usize = 193;
    pub const FLAGS: usize = 194;
    pub const RETRY_AFTER: usize = 196;
    pub const KEY_ID: usize = 200;
    pub const EPHEMERAL: usize = 208;
    pub const INCARNATION: usize = 240;
    pub const LANE: usize = 248;
}

/// Values of the command byte.
#[allow(missing_docs, reason = "the names come from the protocol")]
pub mod command {
    pub const PREPARE: u8 = 6;
    pub const HELLO: u8 = 14;
    pub const CHALLENGE: u8 = 15;
    pub const FINISH: u8 = 16;
    pub const PING: u8 = 250;
    pub const PONG: u8 = 251;
    pub const GOODBYE: u8 = 252;
}

/// Writes `bytes` into the frame at `offset`.
pub fn put(frame: &mut Frame, offset: usize, bytes: &[u8]) {
    frame[offset..offset + bytes.len()].copy_from_slice(bytes);
}

/// Builds handshake and control frames for one replica.
#[derive(Clone, Copy, Debug)]
pub struct RawPeer<'a> {
    /// The replica id.
    pub replica: u8,
    /// The protocol version, 1 or 2.
    pub version: u8,
    /// Holds the secret and computes the MACs.
    pub forge: Forge<'a>,
    /// The nonce of its Hello or Challenge.
    pub nonce: [u8; 32],
}

impl<'a> RawPeer<'a> {
    /// Creates a version 2 peer.
    pub fn new(replica: u8, secret: &'a [u8]) -> Self {
        Self { replica, version: 2, forge: Forge::new(secret), nonce: [0x5a; 32] }
    }

    /// Builds a frame without a body for the cluster `orders`.
    pub fn frame(&self, command: u8) -> Frame {
        let mut frame = [0; 256];
        put(&mut frame, at::CLUSTER, &blake3::hash(b"orders").as_bytes()[..16]);
        put(&mut frame, at::SIZE, &256u32.to_le_bytes());
        put(&mut frame, at::COMMAND, &[command, self.replica]);
        frame
    }

    /// Builds a valid Hello.
    pub fn hello(&self) -> Frame {
        let mut hello = self.frame(command::HELLO);
        put(&mut hello, at::NONCE, &self.nonce);
        self.identify(&mut hello);
        hello
    }

    /// Builds a valid Challenge, as the acceptor.
    pub fn challenge(&self, hello: &Frame) -> Frame {
        let mut challenge = self.frame(command::CHALLENGE);
        put(&mut challenge, at::NONCE, &self.nonce);
        self.identify(&mut challenge);
        self.sign_challenge(hello, challenge)
    }

    /// Gives `challenge` a valid MAC, whatever its other fields hold.
    pub fn sign_challenge(&self, hello: &Frame, mut challenge: Frame) -> Frame {
        let mac = if self.version == 1 {
            self.mac_v1(hello, &challenge, Dir::Acceptor)
        } else {
            put(&mut challenge, at::MAC, &[0; 32]);
            self.forge.mac_v2(Dir::Acceptor, &[hello, &challenge])
        };
        put(&mut challenge, at::MAC, &mac);
        challenge
    }

    /// Builds a valid Finish, as the dialer.
    pub fn finish(&self, hello: &Frame, challenge: &Frame) -> Frame {
        let mut finish = self.frame(command::FINISH);
        self.identify(&mut finish);
        self.sign_finish(hello, challenge, finish)
    }

    /// Gives `finish` a valid MAC, whatever its other fields hold.
    pub fn sign_finish(&self, hello: &Frame, challenge: &Frame, mut finish: Frame) -> Frame {
        put(&mut finish, at::MAC, &[0; 32]);
        let mac = if self.version == 1 {
            self.mac_v1(hello, challenge, Dir::Dialer)
        } else {
            self.forge.mac_v2(Dir::Dialer, &[hello, challenge, &finish])
        };
        put(&mut finish, at::MAC, &mac);
        finish
    }

    /// Builds the authenticated reject that the dialer of `hello` sends instead of a Finish (D-12).
    pub fn dialer_reject(&self, hello: &Frame, challenge: &Frame, status: u8) -> Frame {
        let mut reject = self.frame(command::CHALLENGE);
        reject[at::STATUS] = status;
        reject[at::VERSION] = 2;
        for field in [at::RELEASE..at::COMMAND, at::KEY_ID..at::EPHEMERAL, at::INCARNATION..at::LANE + 2] {
            reject[field.clone()].copy_from_slice(&hello[field]);
        }
        self.sign_dialer_reject(hello, challenge, reject)
    }

    /// Gives the dialer's `reject` a valid MAC, whatever its other fields hold.
    pub fn sign_dialer_reject(&self, hello: &Frame, challenge: &Frame, mut reject: Frame) -> Frame {
        put(&mut reject, at::MAC, &[0; 32]);
        let mac = self.forge.mac_v2(Dir::Dialer, &[hello, challenge, &reject]);
        put(&mut reject, at::MAC, &mac);
        reject
    }

    /// Builds a reject without a MAC.
    pub fn reject(&self, status: u8) -> Frame {
        let mut reject = self.frame(command::CHALLENGE);
        reject[at::STATUS] = status;
        reject[at::VERSION] = if self.version == 1 { 0 } else { 2 };
        reject
    }

    fn identify(&self, frame: &mut Frame) {
        if self.version != 1 {
            frame[at::VERSION] = self.version;
            put(frame, at::KEY_ID, &self.forge.key_id().0);
            put(frame, at::INCARNATION, &[self.replica; 8]);
        }
    }

    /// Computes the version 1 MAC (H-4).
    fn mac_v1(&self, hello: &Frame, challenge: &Frame, dir: Dir) -> [u8; 32] {
        let message = [
            self.forge.app.as_bytes(),
            b" replica-auth v1",
            &hello[at::CLUSTER..at::SIZE],
            &[hello[at::REPLICA], challenge[at::REPLICA]],
            &hello[at::NONCE..at::MAC],
            &challenge[at::NONCE..at::MAC],
            &[0; 33],
            &[dir as u8],
        ];
        *blake3::keyed_hash(&self.forge.mac_key(1), &message.concat()).as_bytes()
    }

    /// Derives the session key of a handshake without forward secrecy (K-4).
    pub fn session(&self, hello: &Frame, challenge: &Frame, finish: &Frame) -> [u8; 32] {
        let context = format!("{} replica-auth v2 session", self.forge.app);
        let frames = [*hello, *challenge, *finish].concat();
        let message = [&self.forge.mac_key(2)[..], &frames, &[0; 33], &[0; 32]];
        blake3::derive_key(&context, &message.concat())
    }

    /// Builds a control frame with a valid MAC (section 4). `label` is the direction, as in K-5.
    pub fn control(&self, session: &[u8; 32], label: &str, command: u8, counter: u64, echo: u64) -> Frame {
        self.control_of(session, label, command, counter, echo, 0)
    }

    /// Like [`Self::control`], with `release` in the header.
    pub fn control_of(
        &self,
        session: &[u8; 32],
        label: &str,
        command: u8,
        counter: u64,
        echo: u64,
        release: u32,
    ) -> Frame {
        let mut frame = self.frame(command);
        put(&mut frame, at::RELEASE, &release.to_le_bytes());
        put(&mut frame, 128, &counter.to_le_bytes());
        put(&mut frame, 136, &echo.to_le_bytes());
        let key = subkey(session, &format!("control {label}"));
        let mac = *blake3::keyed_hash(&key, &frame).as_bytes();
        put(&mut frame, at::MAC, &mac);
        frame
    }
}

/// A TCP connection on which a test sends and reads raw bytes.
#[derive(Debug)]
pub struct RawLink(pub TcpStream);

impl RawLink {
    /// Sends all of `bytes`. Ignores errors, because the peer may already have closed.
    pub fn send(&mut self, bytes: &[u8]) {
        let _ = self.0.write_all(bytes);
    }

    /// Reads one frame.
    ///
    /// # Errors
    ///
    /// Any socket error, including an early end of stream.
    pub fn try_read(&mut self) -> io::Result<Frame> {
        let mut frame = [0; 256];
        self.0.read_exact(&mut frame)?;
        Ok(frame)
    }

    /// Reads one frame, and panics on an error.
    pub fn read(&mut self) -> Frame {
        self.try_read().unwrap()
    }

    /// Shuts down the sending direction, as in a graceful close.
    pub fn stop_sending(&self) {
        let _ = self.0.shutdown(Shutdown::Write);
    }

    /// Closes with a reset.
    pub fn reset(self) {
        socket2::SockRef::from(&self.0).set_linger(Some(Duration::ZERO)).unwrap();
    }

    /// Waits for one byte. Returns true if the peer closes or resets the connection instead.
    pub fn is_over(&mut self) -> bool {
        // Unlike `read`, this continues after an interruption, such as a pause of the process.
        match self.0.read_exact(&mut [0]) {
            Ok(()) => false,
            Err(error) => !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut),
        }
    }

    /// Sends `bytes` one at a time, up to `pause` apart, until the peer closes. Returns the number of bytes
    /// sent.
    pub fn drip(&mut self, bytes: &[u8], pause: Duration) -> usize {
        // Pause in a read instead of a sleep, to notice a close at once.
        self.0.set_read_timeout(Some(pause)).unwrap();
        let started = Instant::now();
        for (sent, byte) in bytes.iter().enumerate() {
            assert!(started.elapsed() < TEST_TIME_MAX / 2, "the peer did not close the connection");
            if self.0.write_all(&[*byte]).is_err() {
                return sent;
            }
            match self.0.read(&mut [0; 256]) {
                Ok(0) => return sent + 1,
                Ok(_) => {}
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return sent + 1,
            }
        }
        bytes.len()
    }
}
