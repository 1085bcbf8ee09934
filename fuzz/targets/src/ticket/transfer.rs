//! A real predecessor and a real successor, and the messages between them as `docs/hand-off.md` has them. Each of the two has
//! a Unix socket of its own, so that one thread can be both.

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

/// The answer to what is taken.
const TAKEN: [u8; 8] = [0; 8];

/// Only what is broken takes as long.
const TIME: Duration = Duration::from_secs(60);

/// A successor that has greeted, and knows who the predecessor is.
pub struct Transfer<'a> {
    successor: Successor<'a>,
    /// The other end of its socket.
    stream: UnixStream,
    greeting: [u8; 48],
    /// The first message, head and body.
    node: Vec<u8>,
    link: &'a Link,
}

impl Transfer<'_> {
    /// Lets `work` hand over `link`, which is one of this `node`.
    pub fn with<T>(node: &Knobs, link: &Link, work: impl FnOnce(Transfer<'_>) -> T) -> T {
        let (mut stream, its) = UnixStream::pair().expect("two sockets");
        let (incarnation, release) = (node.incarnation.to_le_bytes(), node.release.to_le_bytes());
        let node =
            [&head(NODE, 32)[..], &incarnation, &release, &[node.replica, 0, 0, 0], &*CLUSTER].concat();
        stream.write_all(&node).expect("there is room");
        let successor = Successor::begin(&its, Instant::now() + TIME).expect("a predecessor as it has to be");
        let mut greeting = [0; 48];
        stream.read_exact(&mut greeting).expect("a greeting");
        assert_eq!(&greeting[..16], b"replhand\x03\0\0\0\0\0\0\0");
        work(Transfer { successor, stream, greeting, node, link })
    }

    pub fn nonce(&self) -> &[u8; 32] {
        self.greeting.last_chunk().expect("long enough")
    }

    /// What a ticket knows the link's socket by.
    pub fn socket(&self) -> Vec<u8> {
        let address = |address: SocketAddr| {
            let IpAddr::V4(ip) = address.ip() else { panic!("the link is one of IPv4") };
            [&[4][..], &ip.octets(), &[0; 12], &address.port().to_le_bytes(), &[0; 4]].concat()
        };
        let local = self.link.stream().local_addr().expect("it is bound");
        let cookie = sockopt::socket_cookie(self.link).expect("a socket").to_le_bytes();
        [&address(local)[..], &address(self.link.peer_address()), &cookie].concat()
    }

    /// The body of the message in which a predecessor gives these codecs away: ticket and state.
    pub fn give(&self, endpoint: &Endpoint, inbound: Inbound, outbound: Outbound) -> Vec<u8> {
        let (mut stream, its) = UnixStream::pair().expect("two sockets");
        stream.write_all(&[&self.greeting[..], &TAKEN, &TAKEN, &TAKEN].concat()).expect("there is room");
        let mut sent = Vec::new();
        let read = || stream.read_to_end(&mut sent);
        beside(read, || {
            let its = its; // closed, whatever happens
            let mut predecessor = Predecessor::begin(&its, endpoint, Instant::now() + TIME).expect("greeted");
            let link = self.link.try_clone().expect("a descriptor");
            predecessor.link(link, inbound, outbound).expect("a link that is whole");
            predecessor.finish().expect("it is answered");
        });
        let link = sent.strip_prefix(&self.node[..]).and_then(|rest| rest.strip_suffix(&head(END, 0)));
        let (link_head, body) = link.expect("the node comes first, and the end last").split_at(16);
        assert_eq!(link_head, head(LINK, body.len()));
        body.to_vec()
    }

    /// What the successor makes of a link with this `body`. Whatever that is, the transfer goes on behind it.
    pub fn take(mut self, endpoint: &Endpoint, body: &[u8]) -> Result<(Inbound, Outbound), RefusedLink> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let (mut control, descriptors) = (SendAncillaryBuffer::new(&mut space), [self.link.as_fd()]);
        assert!(control.push(SendAncillaryMessage::ScmRights(&descriptors)));
        let link_head = head(LINK, body.len());
        let sent = sendmsg(&self.stream, &[IoSlice::new(&link_head)], &mut control, SendFlags::empty());
        assert_eq!(sent, Ok(link_head.len()));
        let write = || (&self.stream).write_all(&[body, &head(END, 0)].concat());
        let taken = beside(write, || {
            let taken = [(); 2].map(|()| self.successor.next(endpoint));
            self.stream.shutdown(Shutdown::Write).expect("it is open"); // nobody waits for room
            taken
        });
        let (taken, answer) = match taken.map(|taken| taken.expect("messages as they have to be")) {
            [Some(Taken::Link { inbound, outbound, .. }), None] => (Ok((inbound, outbound)), [0, 0]),
            [Some(Taken::Refused(why @ RefusedLink::State(_))), None] => (Err(why), [1, 2]),
            [Some(Taken::Refused(why @ RefusedLink::Ticket(_))), None] => (Err(why), [1, 3]),
            other => panic!("{other:?} is neither a link nor its refusal, with the end behind it"),
        };
        let mut answers = [0; 24];
        self.stream.read_exact(&mut answers).expect("an answer to each");
        assert_eq!(answers[..], [&TAKEN[..], &answer, &[0; 6], &TAKEN].concat());
        taken
    }
}

/// Does `work` while another thread `moves` its bytes, which may be more than a socket holds.
fn beside<T, U: Send>(moves: impl FnOnce() -> U + Send, work: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        let moving = scope.spawn(moves);
        let done = work();
        // The scope does not wait for all of a thread's end, and a sanitizer would take what that has yet to free for a leak.
        moving.join().expect("it only moves bytes");
        done
    })
}

fn head(kind: u8, len: usize) -> [u8; 16] {
    (u128::from(kind) | (len as u128) << 64).to_le_bytes()
}
