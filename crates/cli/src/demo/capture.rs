//! Relays the demo's links and searches the traffic for plaintext, as an eavesdropper would.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use memchr::memmem::Finder;
use replink_transport::config::open_file;
use replink_transport::frame::{Challenge, Finish, Flags, HEADER_SIZE};
use replink_transport::handshake::{KEM_CIPHERTEXT_RECORD_LEN, KEM_KEY_RECORD_LEN, cluster_id};

use super::error::DemoError;

/// The length of each file sample. It is long enough not to occur in ciphertext by chance.
const SAMPLE_LEN: usize = 32;

/// The number of samples, spread evenly over the file.
const SAMPLE_COUNT: u64 = 8;

/// The most bytes relayed per read.
const CHUNK: usize = 256 << 10;

/// How long to wait for the relayed connections to close after the replicas have exited.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

const HEADERS: &str = "frame headers";
const CONTENT: &str = "content of the file";

/// Searches all traffic after the handshakes, which are not encrypted. The traffic is not stored, because the
/// file may be larger than memory.
pub(super) struct Capture {
    needles: Vec<(&'static str, Finder<'static>)>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    bytes: u64,
    /// The number of relayed directions that are still open.
    open: usize,
    seen: BTreeSet<&'static str>,
    /// The flags of each handshake that has reached its Finish.
    flags: Vec<Flags>,
}

impl Capture {
    /// Prepares to search for samples of `input`, and for the ID of the cluster `name`, which is in every
    /// frame header.
    pub(super) fn new(name: &str, input: &Path) -> io::Result<Self> {
        let mut needles = vec![(HEADERS, Finder::new(&cluster_id(name).0).into_owned())];
        let file = open_file(input)?;
        // A file shorter than one sample is not searched for, but its frame headers still are.
        if let Some(last) = file.metadata()?.len().checked_sub(SAMPLE_LEN as u64) {
            let offsets: BTreeSet<u64> =
                (0..SAMPLE_COUNT).map(|index| last * index / (SAMPLE_COUNT - 1)).collect();
            for offset in offsets {
                let mut piece = [0; SAMPLE_LEN];
                file.read_exact_at(&mut piece, offset)?;
                needles.push((CONTENT, Finder::new(&piece).into_owned()));
            }
        }
        Ok(Self { needles, state: Mutex::default(), changed: Condvar::new() })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the links to close, then checks that at least `expected` bytes passed and none was
    /// plaintext. Returns the line to print.
    pub(super) fn verdict(&self, expected: u64) -> Result<String, DemoError> {
        let (state, _) = self
            .changed
            .wait_timeout_while(self.lock(), CLOSE_TIMEOUT, |state| state.open > 0)
            .unwrap_or_else(PoisonError::into_inner);
        if !state.seen.is_empty() {
            let seen: Vec<_> = state.seen.iter().copied().collect();
            return Err(DemoError::Plaintext { seen: seen.join(" and ") });
        }
        // If traffic bypassed the relays, finding no plaintext proves nothing.
        if state.bytes < expected || state.open > 0 {
            return Err(DemoError::NotRecorded { bytes: state.bytes });
        }
        Ok(format!(
            "an eavesdropper on the links of replica 0 reads nothing: the {} bytes after the handshakes contain \
             neither {HEADERS} nor {CONTENT}",
            state.bytes
        ))
    }

    /// Returns the line that says how the links have agreed on their keys.
    pub(super) fn key_agreement(&self) -> String {
        let state = self.lock();
        let hybrid = state.flags.iter().filter(|flags| flags.contains(Flags::POST_QUANTUM)).count();
        format!(
            "{hybrid} of {} recorded handshakes were post-quantum: X25519 with ML-KEM-768",
            state.flags.len()
        )
    }

    fn search(&self, bytes: &[u8], new: usize) {
        let found = self.needles.iter().filter(|(_, needle)| needle.find(bytes).is_some());
        let found: Vec<_> = found.map(|(what, _)| *what).collect();
        let mut state = self.lock();
        state.bytes += new as u64;
        state.seen.extend(found);
    }

    /// Copies one end's part of a handshake: `frames` frames, and a KEM record if the last one has selected
    /// ML-KEM (K-6).
    fn relay_handshake(&self, mut from: &TcpStream, mut to: &TcpStream, frames: usize) -> io::Result<()> {
        let mut frame = [0; HEADER_SIZE];
        for _ in 0..frames {
            from.read_exact(&mut frame)?;
            to.write_all(&frame)?;
        }
        let (flags, record_len) = if let Ok(finish) = Finish::parse(&frame) {
            self.lock().flags.push(finish.fields().flags());
            (finish.fields().flags(), KEM_CIPHERTEXT_RECORD_LEN)
        } else {
            (Challenge::parse(&frame).map_or(Flags::NONE, |frame| frame.fields().flags()), KEM_KEY_RECORD_LEN)
        };
        if flags.contains(Flags::POST_QUANTUM) {
            io::copy(&mut from.take(record_len as u64), &mut to)?;
        }
        Ok(())
    }

    /// Copies `from` to `to` until the end of the stream, and searches everything after a handshake of
    /// `frames` frames.
    fn relay(&self, mut from: &TcpStream, mut to: &TcpStream, frames: usize) -> io::Result<()> {
        self.relay_handshake(from, to, frames)?;
        let mut buffer = vec![0; SAMPLE_LEN + CHUNK];
        let mut kept = 0;
        loop {
            let count = match from.read(&mut buffer[kept..kept + CHUNK]) {
                Ok(0) => return Ok(()),
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            let end = kept + count;
            to.write_all(&buffer[kept..end])?;
            self.search(&buffer[..end], count);
            // Keep the tail, because a match can span two reads.
            let part = end.min(SAMPLE_LEN - 1);
            buffer.copy_within(end - part..end, 0);
            kept = part;
        }
    }

    fn link(self: Arc<Self>, dialer: TcpStream, acceptor: TcpStream) -> io::Result<()> {
        dialer.set_nodelay(true)?;
        acceptor.set_nodelay(true)?;
        let (dialer, acceptor) = (Arc::new(dialer), Arc::new(acceptor));
        // The dialer sends a Hello and a Finish, and the acceptor sends a Challenge (protocol section 3).
        let directions = [(Arc::clone(&dialer), Arc::clone(&acceptor), 2), (acceptor, dialer, 1)];
        self.lock().open += directions.len();
        for (from, to, frames) in directions {
            let capture = Arc::clone(&self);
            let direction = thread::Builder::new().spawn(move || {
                let ended = capture.relay(&from, &to, frames);
                // After an error, also close the opposite direction.
                let _ = to.shutdown(if ended.is_ok() { Shutdown::Write } else { Shutdown::Both });
                if ended.is_err() {
                    let _ = from.shutdown(Shutdown::Both);
                }
                capture.lock().open -= 1;
                capture.changed.notify_all();
            });
            if let Err(error) = direction {
                self.lock().open -= 1;
                return Err(error);
            }
        }
        Ok(())
    }
}

/// A TCP proxy that feeds a [`Capture`].
pub(super) struct Relay {
    listener: TcpListener,
    pub(super) address: SocketAddr,
}

impl Relay {
    pub(super) fn bind() -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        Ok(Self { listener, address })
    }

    /// Forwards connections to `target` for the life of the process.
    pub(super) fn start(self, target: SocketAddr, capture: Arc<Capture>) -> io::Result<()> {
        let accept = move || {
            for dialer in self.listener.incoming().map_while(Result::ok) {
                // If the backup is not listening yet, drop the connection. The primary dials again.
                if let Ok(acceptor) = TcpStream::connect(target) {
                    let _ = Arc::clone(&capture).link(dialer, acceptor);
                }
            }
        };
        thread::Builder::new().spawn(accept).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    const NAME: &str = "captured";

    /// Relays a fake handshake and then each of `pieces` as a separate write. Returns the capture.
    fn capture_of(input: &[u8], pieces: &[&[u8]]) -> Arc<Capture> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("input");
        std::fs::write(&path, input).unwrap();
        let capture = Arc::new(Capture::new(NAME, &path).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let relay = Relay::bind().unwrap();
        let address = relay.address;
        relay.start(listener.local_addr().unwrap(), Arc::clone(&capture)).unwrap();
        let mut dialer = TcpStream::connect(address).unwrap();
        let (mut acceptor, _) = listener.accept().unwrap();
        let header = &cluster_id(NAME).0.repeat(HEADER_SIZE / 16);
        acceptor.set_read_timeout(Some(CLOSE_TIMEOUT)).unwrap();
        acceptor.write_all(header).unwrap();
        for bytes in [&header.repeat(2)[..]].iter().chain(pieces) {
            dialer.write_all(bytes).unwrap();
            // Wait for each write to arrive, so that the relay never reads two at once.
            let mut relayed = vec![0; bytes.len()];
            acceptor.read_exact(&mut relayed).unwrap();
            assert_eq!(relayed, *bytes);
        }
        drop((dialer, acceptor));
        capture
    }

    fn seen(capture: &Capture) -> String {
        match capture.verdict(0) {
            Err(DemoError::Plaintext { seen }) => seen,
            Err(error) => panic!("{error}"),
            Ok(_) => String::new(),
        }
    }

    #[test]
    fn handshake_bytes_are_neither_searched_nor_counted() {
        let capture = capture_of(&[7; 100], &[&[8; 1000], &[9; 1000]]);
        assert!(capture.verdict(2000).unwrap().contains("the 2000 bytes"));
        assert_matches!(capture.verdict(2001), Err(DemoError::NotRecorded { bytes: 2000 }));
    }

    #[test]
    fn plaintext_is_found_across_two_reads() {
        let id = cluster_id(NAME).0;
        let input: Vec<u8> = (0..=255).collect();
        for at in 0..=16 {
            assert_eq!(seen(&capture_of(&input, &[&id[..at], &id[at..]])), HEADERS, "{at}");
        }
        for at in [1, 16, 31, 32] {
            assert_eq!(seen(&capture_of(&input, &[&input[..at], &input[at..]])), CONTENT, "{at}");
        }
        // The end of the file is sampled too.
        assert_eq!(seen(&capture_of(&input, &[&input[256 - SAMPLE_LEN..]])), CONTENT);
        assert_eq!(
            seen(&capture_of(&input, &[&input[..SAMPLE_LEN], &id])),
            "content of the file and frame headers"
        );
    }

    #[test]
    fn headers_are_found_when_the_file_is_shorter_than_a_sample() {
        assert_eq!(seen(&capture_of(b"short", &[b"short"])), "");
        assert_eq!(seen(&capture_of(b"", &[&cluster_id(NAME).0])), HEADERS);
    }
}
