//! Runs a real `Predecessor` and `Successor`, and checks their messages against `docs/internals/hand-off.md`.
//!
//! Each has its own Unix socket pair and this module relays between them, so they can run in turn on one
//! thread.

use std::io::{IoSlice, Read, Write};
use std::mem::MaybeUninit;
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::{Duration, Instant};

use replink_transport::hand_off::{Predecessor, RefusedLink, Successor, Taken};
use replink_transport::{Endpoint, Inbound, Link, Outbound};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg, sockopt};

use crate::node::{CLUSTER, Knobs};

const NODE: u8 = 1;
const LINK: u8 = 3;
const END: u8 = 4;

/// The successor's reply to a message that it accepts.
const TAKEN: [u8; 8] = [0; 8];

/// A timeout that only a hang can reach.
const TIME: Duration = Duration::from_secs(60);

/// A hand-off in which the successor has sent its greeting and received the node message.
pub struct Transfer<'a> {
    successor: Successor<'a>,
    /// The other end of the successor's socket.
    stream: UnixStream,
    greeting: [u8; 48],
    /// The node message, including its header.
    node: Vec<u8>,
    link: &'a Link,
}

impl Transfer<'_> {
    /// Starts a hand-off of `link`, which belongs to `node`, and passes it to `work`.
    pub fn with<T>(node: &Knobs, link: &Link, work: impl FnOnce(Transfer<'_>) -> T) -> T {
        let (mut stream, other_end) = UnixStream::pair().expect("two sockets");
        let (incarnation, release) = (node.incarnation.to_le_bytes(), node.release.to_le_bytes());
        let node =
            [&head(NODE, 32)[..], &incarnation, &release, &[node.replica, 0, 0, 0], &*CLUSTER].concat();
        stream.write_all(&node).expect("the socket buffer has space");
        let successor = Successor::begin(&other_end, Instant::now() + TIME).expect("a valid node message");
        let mut greeting = [0; 48];
        stream.read_exact(&mut greeting).expect("a greeting");
        assert_eq!(&greeting[..16], b"replhand\x03\0\0\0\0\0\0\0");
        work(Transfer { successor, stream, greeting, node, link })
    }

    pub fn nonce(&self) -> &[u8; 32] {
        self.greeting.last_chunk().expect("long enough")
    }

    /// Returns the socket identity that the ticket is bound to: both addresses and the socket cookie.
    pub fn socket(&self) -> Vec<u8> {
        let address = |address: SocketAddr| {
            let IpAddr::V4(ip) = address.ip() else { panic!("expected an IPv4 link") };
            [&[4][..], &ip.octets(), &[0; 12], &address.port().to_le_bytes(), &[0; 4]].concat()
        };
        let local = self.link.stream().local_addr().expect("local address");
        let cookie = sockopt::socket_cookie(self.link).expect("a socket").to_le_bytes();
        [&address(local)[..], &address(self.link.peer_address()), &cookie].concat()
    }

    /// Passes the codecs to a predecessor, and returns the body of its link message: the ticket and the
    /// state.
    pub fn give(&self, endpoint: &Endpoint, inbound: Inbound, outbound: Outbound) -> Vec<u8> {
        let (mut stream, other_end) = UnixStream::pair().expect("two sockets");
        stream
            .write_all(&[&self.greeting[..], &TAKEN, &TAKEN, &TAKEN].concat())
            .expect("the socket buffer has space");
        let mut sent = Vec::new();
        let read = || stream.read_to_end(&mut sent);
        with_io_thread(read, || {
            let other_end = other_end; // moved here so that it is closed even on a panic
            let mut predecessor =
                Predecessor::begin(&other_end, endpoint, Instant::now() + TIME).expect("a greeting");
            let link = self.link.try_clone().expect("a descriptor");
            predecessor.link(link, inbound, outbound).expect("a transferable link");
            predecessor.finish().expect("a reply");
        });
        let link = sent.strip_circumfix(&self.node[..], &head(END, 0));
        let (link_head, body) = link.expect("a node message, then an end message").split_at(16);
        assert_eq!(link_head, head(LINK, body.len()));
        body.to_vec()
    }

    /// Sends the successor a link message with this `body`, and returns its verdict. The hand-off must
    /// continue to its end message either way.
    pub fn take(mut self, endpoint: &Endpoint, body: &[u8]) -> Result<(Inbound, Outbound), RefusedLink> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let (mut control, descriptors) = (SendAncillaryBuffer::new(&mut space), [self.link.as_fd()]);
        assert!(control.push(SendAncillaryMessage::ScmRights(&descriptors)));
        let link_head = head(LINK, body.len());
        let sent = sendmsg(&self.stream, &[IoSlice::new(&link_head)], &mut control, SendFlags::empty());
        assert_eq!(sent, Ok(link_head.len()));
        let write = || (&self.stream).write_all(&[body, &head(END, 0)].concat());
        let taken = with_io_thread(write, || {
            let taken = [(); 2].map(|()| self.successor.next(endpoint));
            self.stream.shutdown(Shutdown::Write).expect("an open socket"); // unblocks the writing thread
            taken
        });
        let (taken, answer) = match taken.map(|taken| taken.expect("well-formed messages")) {
            [Some(Taken::Link { inbound, outbound, .. }), None] => (Ok((inbound, outbound)), [0, 0]),
            [Some(Taken::Refused(why @ RefusedLink::State(_))), None] => (Err(why), [1, 2]),
            [Some(Taken::Refused(why @ RefusedLink::Ticket(_))), None] => (Err(why), [1, 3]),
            other => panic!("expected a link or a refusal, then the end; got {other:?}"),
        };
        let mut answers = [0; 24];
        self.stream.read_exact(&mut answers).expect("a reply to each message");
        assert_eq!(answers[..], [&TAKEN[..], &answer, &[0; 6], &TAKEN].concat());
        taken
    }
}

/// Runs `work` while another thread runs `moves`, because the data may not fit into the socket's buffer.
fn with_io_thread<T, U: Send>(moves: impl FnOnce() -> U + Send, work: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        let moving = scope.spawn(moves);
        let done = work();
        // Join explicitly. The scope does not wait for the thread's destructors, and the sanitizer would
        // report their memory as leaked.
        moving.join().expect("the I/O thread panicked");
        done
    })
}

fn head(kind: u8, len: usize) -> [u8; 16] {
    (u128::from(kind) | (len as u128) << 64).to_le_bytes()
}
