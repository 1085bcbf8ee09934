//! Conversion of node events to their C representation.

use std::ffi::{CStr, CString, c_char, c_void};
use std::net::SocketAddr;
use std::ptr;

use replink_transport::frame::Flags;
use replink_transport::handshake::{Authentication, Peer};
use replink_transport::node::Event;

use crate::header::ReplinkHeader;
use crate::status::c_string;

/// The kind of an event. Each value lists the fields of `ReplinkEvent` that it sets.
///
/// Link ids are never reused. Each link produces one `UP`, then its frames, then one `DOWN` or `RENEWED`.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ReplinkEventKind {
    /// A link is up on this shard: `peer`, `lane`, `link`, `address`, `release`, `incarnation`, `sealed`,
    /// `forward_secret` and `authenticated`.
    Up = 1,
    /// A frame arrived: `peer`, `lane`, `link`, `header` and `body`.
    Frame = 2,
    /// A link is down: `peer`, `lane`, `link`, `address`, `reason`, `explanation` and `undelivered`.
    Down = 3,
    /// Reported instead of `DOWN` when a link was replaced without loss: `peer`, `lane`, `link`, and its
    /// replacement `other_link`.
    Renewed = 4,
    /// A send queue that was full is now empty: `peer`, `lane` and `link`.
    Drained = 5,
    /// A link moved to another shard: `peer`, `link`, and the destination `shard`.
    Released = 6,
    /// A link moved to this shard: `peer`, `link`, and the source `shard`.
    Adopted = 7,
    /// A handshake was rejected: `address`, `reason` and `explanation`. If `has_peer` is set, `peer` is the
    /// id that the other end claimed, which anyone can forge. If the other end rejected us, `by_peer` is set
    /// and `authenticated` applies.
    Rejected = 8,
    /// A peer is unreachable: `peer`, `lane`, `reason` and `explanation`.
    Unreachable = 9,
    /// A warning for the operator: `reason` is its kind and `explanation` its text.
    Warning = 10,
    /// A new configuration is in effect: `explanation` lists the changed keys.
    Reloaded = 11,
    /// The node has shut down and its last link is closed. This shard has no more work.
    Stopped = 12,
    /// An event that this version of the C API has no kind for. `explanation` describes it.
    Other = 13,
}

/// An event. `kind` decides which fields are set; the others are null or zero. The event and everything that
/// it points to are valid until the callback returns.
#[repr(C)]
#[derive(Debug)]
#[expect(clippy::exhaustive_structs, reason = "the C ABI fixes this layout")]
pub struct ReplinkEvent {
    /// The kind of event.
    pub kind: ReplinkEventKind,
    /// The replica at the other end.
    pub peer: u8,
    /// Whether `peer` is set.
    pub has_peer: bool,
    /// The link's lane.
    pub lane: u16,
    /// The peer's software release, from the handshake; 0 if it sent none.
    pub release: u32,
    /// A random number that identifies the peer's process and changes when it restarts; 0 if it sent none.
    pub incarnation: u64,
    /// The link's id.
    pub link: u64,
    /// For `RENEWED`, the id of the replacement link.
    pub other_link: u64,
    /// For `RELEASED` and `ADOPTED`, the index of the other shard.
    pub shard: u32,
    /// Whether the link's traffic is encrypted and authenticated.
    pub sealed: bool,
    /// Whether recorded traffic stays secret even if the key leaks later.
    pub forward_secret: bool,
    /// Whether the peer is authenticated. For `REJECTED`, whether the peer's reject had a valid MAC; always
    /// false if this end rejected.
    pub authenticated: bool,
    /// For `REJECTED`, whether the peer rejected this end.
    pub by_peer: bool,
    /// The header of a frame.
    pub header: *const ReplinkHeader,
    /// The body of a frame. For `FRAME` it is never null, even if the body is empty.
    pub body: *const u8,
    /// The length of the body, in bytes.
    pub body_len: usize,
    /// A word from a fixed set, for programs and metrics.
    pub reason: *const c_char,
    /// A human-readable description.
    pub explanation: *const c_char,
    /// The peer's socket address.
    pub address: *const c_char,
    /// The number of queued frames that were not written. After a peer's fault, some may still arrive.
    /// With the `reason` `unanswered`, the peer may also lack frames that were written.
    pub undelivered: u64,
}

/// Receives one event. Return 0 to continue. Any other value makes `replink_shard_poll` return, and its next
/// call delivers the remaining events.
pub type ReplinkEventCallback =
    Option<unsafe extern "C" fn(user: *mut c_void, event: *const ReplinkEvent) -> i32>;

impl ReplinkEvent {
    fn new(kind: ReplinkEventKind) -> Self {
        Self {
            kind,
            peer: 0,
            has_peer: false,
            lane: 0,
            release: 0,
            incarnation: 0,
            link: 0,
            other_link: 0,
            shard: 0,
            sealed: false,
            forward_secret: false,
            authenticated: false,
            by_peer: false,
            header: ptr::null(),
            body: ptr::null(),
            body_len: 0,
            reason: ptr::null(),
            explanation: ptr::null(),
            address: ptr::null(),
            undelivered: 0,
        }
    }

    fn for_link(kind: ReplinkEventKind, link: u64, peer: u8, lane: u16) -> Self {
        Self { peer, has_peer: true, lane, link, ..Self::new(kind) }
    }

    fn with_peer_details(self, peer: &Peer) -> Self {
        Self {
            release: peer.release,
            incarnation: peer.incarnation,
            sealed: peer.flags.contains(Flags::SEALED),
            forward_secret: peer.flags.contains(Flags::EPHEMERAL),
            authenticated: peer.authentication != Authentication::Disabled,
            ..self
        }
    }
}

/// Owns an event's strings while the callback runs.
#[derive(Default)]
struct EventStrings {
    reason: Option<CString>,
    explanation: Option<CString>,
    address: Option<CString>,
}

impl EventStrings {
    fn new(reason: &str, explanation: impl Into<String>) -> Self {
        let (reason, explanation) = (Some(c_string(reason)), Some(c_string(explanation)));
        Self { reason, explanation, address: None }
    }

    fn at(self, address: Option<SocketAddr>) -> Self {
        Self { address: address.map(|address| c_string(address.to_string())), ..self }
    }
}

/// Converts `event` and passes it to `callback`.
#[inline]
pub(crate) fn with_event<T>(event: &Event<'_>, callback: impl FnOnce(*const ReplinkEvent) -> T) -> T {
    // Nearly every event is a frame, which has no strings to create and to free.
    let Event::Frame { link, peer, lane, frame } = event else { return with_strings(event, callback) };
    let body = frame.body();
    let converted = ReplinkEvent {
        header: ReplinkHeader::from_header(frame.header()),
        body: body.as_ptr(),
        body_len: body.len(),
        ..ReplinkEvent::for_link(ReplinkEventKind::Frame, link.0, peer.0, *lane)
    };
    callback(&raw const converted)
}

/// Like [`with_event`], for any event but a frame.
#[cold]
fn with_strings<T>(event: &Event<'_>, callback: impl FnOnce(*const ReplinkEvent) -> T) -> T {
    let (converted, strings) = convert(event);
    let pointer = |text: &Option<CString>| text.as_deref().map_or(ptr::null(), CStr::as_ptr);
    let converted = ReplinkEvent {
        reason: pointer(&strings.reason),
        explanation: pointer(&strings.explanation),
        address: pointer(&strings.address),
        ..converted
    };
    callback(&raw const converted)
}

fn convert(event: &Event<'_>) -> (ReplinkEvent, EventStrings) {
    use ReplinkEventKind as Kind;
    let (for_link, none) = (ReplinkEvent::for_link, EventStrings::default());
    match event {
        Event::Up(up) => {
            let converted =
                for_link(Kind::Up, up.link.0, up.peer.replica.0, up.peer.lane).with_peer_details(&up.peer);
            (converted, none.at(Some(up.address)))
        }
        Event::Down(down) => {
            let converted = for_link(Kind::Down, down.link.0, down.peer.replica.0, down.peer.lane)
                .with_peer_details(&down.peer);
            let strings =
                EventStrings::new(down.reason.name(), down.reason.to_string()).at(Some(down.address));
            (ReplinkEvent { undelivered: down.undelivered, ..converted }, strings)
        }
        Event::Renewed { link, peer, lane, by } => {
            (ReplinkEvent { other_link: by.0, ..for_link(Kind::Renewed, link.0, peer.0, *lane) }, none)
        }
        Event::Drained { link, peer, lane } => (for_link(Kind::Drained, link.0, peer.0, *lane), none),
        Event::Released { link, peer, to } => {
            (ReplinkEvent { shard: index(*to), ..for_link(Kind::Released, link.0, peer.0, 0) }, none)
        }
        Event::Adopted { link, peer, from } => {
            (ReplinkEvent { shard: index(*from), ..for_link(Kind::Adopted, link.0, peer.0, 0) }, none)
        }
        Event::Rejected(refusal) => {
            let by_peer = refusal.by == replink_transport::node::RejectedBy::Peer;
            let converted = ReplinkEvent {
                peer: refusal.peer.map_or(0, |peer| peer.0),
                has_peer: refusal.peer.is_some(),
                // On our own rejects this flag only says that we added a MAC, which any client can trigger.
                authenticated: refusal.authenticated && by_peer,
                by_peer,
                ..ReplinkEvent::new(Kind::Rejected)
            };
            let reason = refusal.status.name().unwrap_or("unknown");
            (converted, EventStrings::new(reason, refusal.explanation.as_str()).at(Some(refusal.address)))
        }
        Event::Unreachable(peer) => {
            let strings = EventStrings::new(peer.reason.name(), peer.explanation.as_str()).at(peer.address);
            (for_link(Kind::Unreachable, 0, peer.peer.0, peer.lane), strings)
        }
        Event::Warning(warning) => {
            (ReplinkEvent::new(Kind::Warning), EventStrings::new(warning.kind(), warning.to_string()))
        }
        Event::Reloaded(reloaded) => {
            (ReplinkEvent::new(Kind::Reloaded), EventStrings::new("reloaded", reloaded.changed.join(", ")))
        }
        Event::Stopped => (ReplinkEvent::new(Kind::Stopped), none),
        other => (ReplinkEvent::new(Kind::Other), EventStrings::new("other", format!("{other:?}"))),
    }
}

fn index(shard: usize) -> u32 {
    u32::try_from(shard).unwrap_or(u32::MAX)
}
