//! Moves the bytes of a handshake over a socket that blocks.

use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use replink_handshake::{Authenticated, Availability, ChannelBinding, DialTarget, Peer};

use crate::exchange::{
    AcceptFailure, Accepted, Accepting, DialFailure, Dialing, Exchange, Step, StreamError, VersionOneKeys,
    Want,
};
use crate::{Endpoint, Link, fresh};

/// Connects to the first of `addresses` that proves to be the peer, all of it before `deadline`. One that refuses,
/// closes, answers anything else or says nothing gives way to the next, and each gets its equal share of the time. A
/// peer that does not know the offered key is asked again with the next ([K-2](crate::protocol#k-2)), each time over a
/// new connection.
///
/// # Errors
///
/// The [`DialFailure`] that tells the most, see [`Dialing::finish`].
pub fn connect(
    endpoint: &Endpoint,
    target: DialTarget,
    addresses: &[SocketAddr],
    deadline: Instant,
) -> Result<Authenticated<Link>, DialFailure> {
    connect_with_address(endpoint, target, addresses, deadline).0
}

/// The same, with the address that it has come of: a failure does not say which of several it is about. `None` where
/// there was none to try.
pub fn connect_with_address(
    endpoint: &Endpoint,
    target: DialTarget,
    addresses: &[SocketAddr],
    deadline: Instant,
) -> (Result<Authenticated<Link>, DialFailure>, Option<SocketAddr>) {
    let mut dialing = Dialing::new(endpoint, target, addresses.to_vec(), deadline, Instant::now());
    let mut timeouts = Timeouts::default();
    loop {
        timeouts.drive(&mut dialing);
        let Want::Connect { address } = dialing.want() else {
            let address = dialing.address();
            return (up(endpoint, dialing, timeouts), address);
        };
        let link = match connect_until(address, endpoint.source(), dialing.until()) {
            Ok(link) => link,
            Err(error) => {
                dialing.failed(error, Instant::now());
                continue;
            }
        };
        timeouts = Timeouts::default();
        match fresh() {
            Ok(fresh) => dialing.connected(link, ChannelBinding::None, fresh, Instant::now()),
            Err(error) => return (Err(error.into()), Some(address)),
        }
    }
}

fn connect_until(address: SocketAddr, source: Option<IpAddr>, until: Instant) -> io::Result<Link> {
    let left = until.saturating_duration_since(Instant::now());
    if left.is_zero() {
        return Err(io::ErrorKind::TimedOut.into());
    }
    Link::connect(address, source, left)
}

/// Shakes hands on a connected link, all of it before `deadline`.
///
/// # Errors
///
/// [`DialFailure`]; never [`DialFailure::Connect`].
pub fn dial(
    link: Link,
    endpoint: &Endpoint,
    target: DialTarget,
    deadline: Instant,
) -> Result<Authenticated<Link>, DialFailure> {
    make_blocking(&link, Step::Hello)?;
    let mut dialing = Dialing::on(link, endpoint, target, ChannelBinding::None, deadline, fresh()?);
    let mut timeouts = Timeouts::default();
    timeouts.drive(&mut dialing);
    up(endpoint, dialing, timeouts)
}

fn up(
    endpoint: &Endpoint,
    dialing: Dialing<Link>,
    timeouts: Timeouts,
) -> Result<Authenticated<Link>, DialFailure> {
    let authenticated = dialing.finish()?;
    warn_of_lack(endpoint, authenticated.peer());
    timeouts.take_off(authenticated.link())?;
    Ok(authenticated)
}

/// Answers a handshake on an accepted connection, all of it before `deadline`.
///
/// Which lanes there are is up to the caller. A link on [`PROBE_LANE`](crate::mesh::PROBE_LANE) is a probe's: it wants its
/// ping answered, and takes no other one's place.
///
/// # Errors
///
/// [`AcceptFailure`]; a peer that is turned away has been told why.
pub fn accept(
    link: Link,
    endpoint: &Endpoint,
    availability: Availability,
    deadline: Instant,
) -> Result<Authenticated<Link>, AcceptFailure> {
    make_blocking(&link, Step::Hello)?;
    shake_hands(endpoint, Accepting::new(link, endpoint, ChannelBinding::None, deadline), availability)
}

/// The same for a connection from an address of the roster: a peer of version 1, whose Hello names no key, is answered
/// with each key of the ring in turn until one fits ([K-2](crate::protocol#k-2)), so that its keys can be changed.
/// `keys` is to be the same one for all connections.
///
/// # Errors
///
/// As [`accept`].
pub fn accept_trying_keys(
    link: Link,
    endpoint: &Endpoint,
    availability: Availability,
    keys: &Arc<VersionOneKeys>,
    deadline: Instant,
) -> Result<Authenticated<Link>, AcceptFailure> {
    make_blocking(&link, Step::Hello)?;
    let accepting = Accepting::new(link, endpoint, ChannelBinding::None, deadline).trying_keys(keys);
    shake_hands(endpoint, accepting, availability)
}

fn shake_hands(
    endpoint: &Endpoint,
    mut accepting: Accepting<Link>,
    availability: Availability,
) -> Result<Authenticated<Link>, AcceptFailure> {
    let mut timeouts = Timeouts::default();
    timeouts.drive(&mut accepting);
    if let Want::Answer = accepting.want() {
        accepting.answer(availability, fresh()?, Instant::now());
        timeouts.drive(&mut accepting);
    }
    let authenticated = match accepting.finish() {
        Accepted::Proved(verified) => verified.admit(),
        Accepted::Unproved(authenticated) => authenticated,
        Accepted::Rejected(mut leaving) => {
            timeouts.drive(&mut leaving);
            return Err(leaving.finish().into());
        }
        Accepted::Failed(failure) => return Err(failure),
    };
    warn_of_lack(endpoint, authenticated.peer());
    timeouts.take_off(authenticated.link())?;
    Ok(authenticated)
}

/// A socket from a runtime may be set not to block. Waiting on it would then spin, and sending
/// fail where it should wait.
pub(super) fn make_blocking(link: &Link, step: Step) -> Result<(), StreamError> {
    link.stream().set_nonblocking(false).map_err(|source| StreamError::Io { step, source })
}

/// How much longer than it may a read can wait. For less than that the socket's timeout is not set
/// anew, which would be a system call for each frame.
const SLACK: Duration = Duration::from_millis(10);

/// What is read at once: a handshake frame, or what a peer that was turned away still sends.
const READ_MAX: usize = 16 * 1024;

/// The timeouts that one socket has for the time of its handshake.
#[derive(Default)]
pub(super) struct Timeouts {
    /// What is set for reads.
    read: Option<Duration>,
    /// Whether there is one for writes.
    write: bool,
}

impl Timeouts {
    /// Does what is wanted of the connection, until something else is.
    pub(super) fn drive(&mut self, exchange: &mut impl Exchange<Link = Link>) {
        let mut buffer = [0; READ_MAX];
        loop {
            let (until, now) = (exchange.until(), Instant::now());
            let left = until.saturating_duration_since(now);
            let result = match exchange.want() {
                Want::Connect { .. } | Want::Answer | Want::Done => return,
                Want::EndSending { link } => {
                    let _ = link.stream().shutdown(Shutdown::Write);
                    exchange.sending_ended();
                    continue;
                }
                // The socket would take a timeout of zero for none.
                _ if left.is_zero() => Err(io::ErrorKind::WouldBlock.into()),
                Want::Write { link, bytes } => self.write(link, bytes, left).map(|count| (true, count)),
                Want::Read { link, at_most } | Want::Discard { link, at_most } => {
                    self.read(link, &mut buffer[..at_most.min(READ_MAX)], left).map(|count| (false, count))
                }
            };
            let now = Instant::now();
            match result {
                Ok((true, count)) => exchange.written(count, now),
                Ok((false, count)) => exchange.received(&buffer[..count], now),
                // The timeout of a read or write is `WouldBlock`. `TimedOut` is the kernel giving the
                // whole connection up.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => exchange.timed_out(now),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => exchange.failed(error, now),
            }
        }
    }

    fn read(&mut self, link: &Link, buffer: &mut [u8], left: Duration) -> io::Result<usize> {
        if self.read.is_none_or(|timeout| timeout > left + SLACK) {
            link.stream().set_read_timeout(Some(left))?;
            self.read = Some(left);
        }
        link.read(buffer)
    }

    fn write(&mut self, link: &Link, bytes: &[u8], left: Duration) -> io::Result<usize> {
        // So small a frame finds room at once, and needs no timeout.
        match link.write_at_once(bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                link.stream().set_write_timeout(Some(left))?;
                self.write = true;
                link.write(bytes)
            }
            result => result,
        }
    }

    /// Takes the timeouts off a link that is up.
    pub(super) fn take_off(self, link: &Link) -> Result<(), StreamError> {
        let failed = |source| StreamError::Io { step: Step::Finish, source };
        if self.read.is_some() {
            link.stream().set_read_timeout(None).map_err(failed)?;
        }
        if self.write {
            link.stream().set_write_timeout(None).map_err(failed)?;
        }
        Ok(())
    }
}

/// A link may have less than this end would have it have, but never silently.
pub(super) fn warn_of_lack(endpoint: &Endpoint, peer: &Peer) {
    for warning in endpoint.warnings(peer, false) {
        tracing::warn!(replica = %endpoint.local().replica, peer = %peer.replica, "{warning}");
    }
}
