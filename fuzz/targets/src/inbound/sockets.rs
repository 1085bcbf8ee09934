//! A loopback TCP connection, for running the codecs against real sockets.

use std::cell::RefCell;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};

use replink_transport::Link;

/// Both non-blocking ends of the connection. They are reused across inputs, so each run must read all that it
/// sends.
pub struct Sockets {
    pub near: Link,
    pub far: Link,
}

thread_local! {
    static SOCKETS: RefCell<Sockets> = RefCell::new(Sockets::new());
}

/// Calls `action` with this thread's sockets.
pub fn with<T>(action: impl FnOnce(&mut Sockets) -> T) -> T {
    SOCKETS.with_borrow_mut(action)
}

/// Repeats `call` until it no longer returns `WouldBlock`.
pub fn retry<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::yield_now(),
            other => return other,
        }
    }
}

impl Sockets {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free loopback port");
        let far = TcpStream::connect(listener.local_addr().expect("local address")).expect("connect");
        let (near, _) = listener.accept().expect("accept");
        let [near, far] = [near, far].map(|stream| {
            stream.set_nonblocking(true).expect("a working socket");
            Link::new(stream).expect("connected")
        });
        Self { near, far }
    }

    /// Sends as much of `bytes` from the far end as the socket accepts, and returns the count.
    pub fn send(&self, bytes: &[u8]) -> usize {
        let mut stream = self.far.stream();
        retry(|| stream.write(bytes)).expect("a working socket")
    }

    /// Receives exactly `len` bytes at the near end.
    pub fn receive(&self, len: usize) -> Vec<u8> {
        let (mut bytes, mut done) = (vec![0; len], 0);
        let mut stream = self.near.stream();
        while done < len {
            let received = retry(|| stream.read(&mut bytes[done..])).expect("a working socket");
            assert!(received > 0, "unexpected EOF");
            done += received;
        }
        bytes
    }
}
