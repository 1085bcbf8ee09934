//! Runs the two ends of an established link under their `LiveLink`s, in virtual time (C-1 to C-4, D-13, D-14).
//!
//! The first byte chooses the kind of link, each end's heartbeat, and whether the ends renew the link. Every later pair of bytes is a step for one end:
//! see `World::step`. At the end, all stalls and delays are lifted, and the link runs until its fate is certain.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::{Duration, Instant};

use replink_frame::{Command, Flags, GenericHeader, GoodbyeReason, ReplicaId, Version};
use replink_handshake::{
    Acceptor, AcceptorConfig, App, Authenticated, Availability, ChannelBinding, ControlMessage, DialTarget,
    Dialer, DialerConfig, FlagPolicy, Key, KeyRing, Local, Secret, cluster_id,
};
use replink_transport::codec::{Inbound, Outbound, OutboundLimits, Received};
use replink_transport::exchange::LINGER_TIME_MAX;
use replink_transport::live::{Input, LinkEnd, LiveLink, Output};
use replink_transport::{Endpoint, EndpointSettings, Heartbeat};

use crate::node::{Randomness, Role};

const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);

/// How long a closing link may wait for its peer to read, and how long a close for a key may take without a replacement (D-14).
const DRAIN_MAX: Duration = Duration::from_secs(60);

/// How long a retired link waits for its replacement at most (C-4).
const RENEW_MAX: Duration = Duration::from_secs(7);

/// The time between two turns of each end.
const TICK: Duration = Duration::from_millis(250);

/// The bytes that one direction of the connection holds. It is less than the largest frame.
const PIPE_MAX: usize = 4096;

/// The steps that an input may have.
const STEPS_MAX: usize = 128;

/// Counts what an input has reached.
#[derive(Default, Debug)]
pub struct Reached {
    pub frames: usize,
    pub graceful: usize,
    pub retired: usize,
    pub renewed: usize,
    pub violations: usize,
    pub silent: usize,
    pub unanswered: usize,
    pub lost: usize,
    pub write_errors: usize,
    pub survived: usize,
}

/// Runs one input.
pub fn run(data: &[u8]) -> Reached {
    let Some((&kind, steps)) = data.split_first() else { return Reached::default() };
    let mut world = World::new(kind);
    for step in steps.chunks_exact(2).take(STEPS_MAX) {
        world.step(usize::from(step[0] & 1), step[0] >> 1, step[1]);
    }
    world.finish()
}

/// One direction of the connection.
#[derive(Default)]
struct Pipe {
    bytes: VecDeque<u8>,
    is_closed: bool,
}

/// What the script has done to one end.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Health {
    #[default]
    Running,
    /// The application takes no frame, but the caller's timer and its writes run.
    Busy,
    /// The process does not run at all.
    Stopped,
}

struct End {
    rules: LiveLink,
    inbound: Inbound,
    outbound: Outbound,
    /// Decodes what this end writes, before the script can damage it.
    witness: Inbound,
    has_said_goodbye: bool,
    has_heartbeats: bool,
    health: Health,
    sent: u32,
    received: u32,
    /// When this end last read a byte, or took a frame.
    heard_at: Instant,
    /// Since when this end has run without a pause.
    running_since: Instant,
    leaving_since: Option<Instant>,
    /// Since when the settings have not accepted the link's key.
    retired_since: Option<Instant>,
    /// When this end last wrote a byte.
    wrote_at: Instant,
    /// When this end last learned of a replacement.
    replaced_at: Option<Instant>,
    fails_next_write: bool,
    end: Option<LinkEnd>,
}

struct World {
    now: Instant,
    version: Version,
    ends: [End; 2],
    /// `pipes[i]` carries what `ends[i]` writes.
    pipes: [Pipe; 2],
    /// Whether the script has stopped an end, or broken the connection.
    has_faults: bool,
    has_busy_end: bool,
    has_retired_key: bool,
    renews: bool,
    /// When both ends learned of a replacement, if the link was open until then.
    replaced_at: Option<Instant>,
    reached: Reached,
}

impl World {
    fn new(kind: u8) -> Self {
        let (version, flags) = match kind & 3 {
            0 => (Version::V1, Flags::NONE),
            1 => (Version::V2, Flags::NONE),
            _ => (Version::V2, Flags::SEALED),
        };
        let now = Instant::now();
        // The handshake is deterministic, so a second one has the same keys.
        let [first_witness, second_witness] = handshake(version, flags);
        let [first, second] = handshake(version, flags);
        let renews = kind & 16 != 0 && version == Version::V2;
        let ends = [
            End::new(first, second_witness, kind & 4 == 0, renews, now),
            End::new(second, first_witness, kind & 8 == 0, renews, now),
        ];
        let pipes = Default::default();
        let reached = Reached::default();
        Self {
            now,
            version,
            ends,
            pipes,
            has_faults: false,
            has_busy_end: false,
            has_retired_key: false,
            renews,
            replaced_at: None,
            reached,
        }
    }

    fn step(&mut self, index: usize, action: u8, argument: u8) {
        let end = &mut self.ends[index];
        match action % 12 {
            0..=2 => end.send(usize::from(argument) * 32),
            3..=5 => (0..=argument % 32).for_each(|_| self.tick()),
            6 if self.renews && argument & 1 == 1 => self.replace(),
            6 => end.rules.leave(GoodbyeReason::SHUTDOWN, self.now),
            7 => {
                let is_retired = argument & 1 == 1;
                let was_open = end.rules.refusal().is_none();
                end.rules.reload(&endpoint(index, is_retired), heartbeat(end.has_heartbeats), self.now);
                assert_eq!(end.rules.refusal().is_none(), was_open && (self.renews || !is_retired), "C-4");
                end.retired_since = is_retired.then(|| end.retired_since.unwrap_or(self.now));
                self.has_retired_key |= is_retired;
            }
            8 => {
                end.health = [Health::Running, Health::Busy, Health::Stopped][usize::from(argument % 3)];
                end.running_since = self.now;
                self.has_busy_end |= end.health == Health::Busy;
                self.has_faults |= end.health == Health::Stopped;
            }
            9 => {
                end.fails_next_write = true;
                self.has_faults = true;
            }
            10 => {
                self.pipes[index].is_closed = true;
                self.has_faults = true;
            }
            _ => {
                // Only a sealed link notices every change.
                let is_sealed = end.outbound.peer().flags.contains(Flags::SEALED);
                end.write(&mut self.pipes[index], self.now, &mut self.reached);
                if let Some(byte) =
                    self.pipes[index].bytes.get_mut(usize::from(argument)).filter(|_| is_sealed)
                {
                    *byte ^= 1;
                    self.has_faults = true;
                }
            }
        }
    }

    /// Tells both ends that a replacement is up.
    fn replace(&mut self) {
        if self.ends.iter().all(|end| end.rules.refusal().is_none()) {
            self.replaced_at = Some(self.now);
        }
        for end in &mut self.ends {
            end.rules.handle_replacement(self.now);
            end.replaced_at = Some(self.now);
        }
    }

    /// Lets both ends run until neither has anything to do, and advances the time.
    fn tick(&mut self) {
        loop {
            let mut has_progress = false;
            for (own, other) in [(0, 1), (1, 0)] {
                let end = &mut self.ends[own];
                if end.health != Health::Stopped && end.end.is_none() {
                    has_progress |= end.read(&mut self.pipes[other], self.now);
                    has_progress |= end.write(&mut self.pipes[own], self.now, &mut self.reached);
                    self.pipes[own].is_closed |= end.end.is_some();
                }
            }
            if !has_progress {
                break;
            }
        }
        self.check_deadlines(&self.ends[0], &self.ends[1]);
        self.check_deadlines(&self.ends[1], &self.ends[0]);
        self.now += TICK;
    }

    /// Checks that `end` has not missed a deadline, if it runs.
    fn check_deadlines(&self, end: &End, peer: &End) {
        if end.end.is_some() || end.health != Health::Running {
            return;
        }
        // Every wait gets the ordinary limit, and some get `extra` time on top of it.
        let limit = TIMEOUT + LINGER_TIME_MAX + 2 * TICK;
        let is_within =
            |extra: Duration, since: Instant| self.now < since.max(end.running_since) + limit + extra;
        let Some(leaving_since) = end.leaving_since else {
            if let Some(since) = end.retired_since {
                assert!(is_within(RENEW_MAX, since), "C-4: a retired link stays open");
            }
            if end.has_heartbeats && self.version == Version::V2 {
                assert!(is_within(Duration::ZERO, end.heard_at), "C-1: a silent peer is not noticed");
            }
            return;
        };

        let began_at = end.replaced_at.map_or(leaving_since, |at| at.max(leaving_since));
        let progress_at = began_at.max(end.heard_at).max(end.wrote_at);
        let stall = if peer.has_said_goodbye { DRAIN_MAX } else { Duration::ZERO };
        assert!(is_within(stall, progress_at), "D-14: a close without progress does not end");
        if end.replaced_at.is_none() {
            let extension = if self.has_retired_key { DRAIN_MAX } else { Duration::ZERO };
            assert!(is_within(extension, leaving_since), "C-3: a close does not end");
        }
    }

    fn finish(mut self) -> Reached {
        for end in &mut self.ends {
            end.health = Health::Running;
            end.running_since = self.now;
        }
        // A busy end does not cut a replaced link short, as long as no limit of D-14 is reached.
        let is_patient =
            !self.has_retired_key && self.replaced_at.is_some_and(|at| self.now + TIMEOUT < at + DRAIN_MAX);
        let may_drain = self.renews || self.has_retired_key;
        let run_time = 3 * TIMEOUT + if may_drain { RENEW_MAX + DRAIN_MAX } else { Duration::ZERO };
        (0..run_time.as_millis() / TICK.as_millis()).for_each(|_| self.tick());

        let was_closed = self.ends.iter().any(|end| end.leaving_since.is_some());
        let is_undisturbed = !self.has_faults && (is_patient || !self.has_busy_end);
        for (end, peer) in [(&self.ends[0], &self.ends[1]), (&self.ends[1], &self.ends[0])] {
            self.reached.frames += end.received as usize;
            let counter = match &end.end {
                Some(LinkEnd::Left(reason)) => {
                    assert_eq!(end.received, peer.sent, "C-3: a goodbye overtook a frame");
                    let is_retired = *reason == GoodbyeReason::KEY_RETIRED;
                    assert!(!is_retired || self.has_retired_key);
                    match *reason {
                        GoodbyeReason::KEY_RETIRED => &mut self.reached.retired,
                        GoodbyeReason::SUPERSEDED => &mut self.reached.renewed,
                        _ => &mut self.reached.graceful,
                    }
                }
                Some(other) => {
                    let is_close_of_version_1 = self.version == Version::V1 && was_closed;
                    assert!(
                        !is_undisturbed || is_close_of_version_1,
                        "C-3: a graceful close ended with: {other}"
                    );
                    assert!(self.has_faults || was_closed, "a live peer was lost: {other}");
                    match other {
                        LinkEnd::Violation(_) => &mut self.reached.violations,
                        LinkEnd::Silent(_) => &mut self.reached.silent,
                        LinkEnd::Unanswered(_) => &mut self.reached.unanswered,
                        _ => &mut self.reached.lost,
                    }
                }
                None => {
                    assert!(peer.end.is_none(), "a link outlived the end of its stream");
                    assert!(self.has_faults || end.received == peer.sent, "an open link withholds a frame");
                    &mut self.reached.survived
                }
            };
            *counter += 1;
        }
        self.reached
    }
}

impl End {
    fn new(
        link: Authenticated<()>,
        peers_link: Authenticated<()>,
        has_heartbeats: bool,
        renews: bool,
        now: Instant,
    ) -> Self {
        let limits = OutboundLimits { queue_frames: 4, ..OutboundLimits::default() };
        let rules = LiveLink::new(link.peer(), heartbeat(has_heartbeats), now);
        let rules = if renews { rules.with_renewal() } else { rules };
        let (receiving, sending) = link.into_parts().1.split();
        Self {
            rules,
            inbound: Inbound::new(receiving, limits.frame_size),
            outbound: Outbound::new(sending, limits),
            witness: Inbound::new(peers_link.into_parts().1.split().0, limits.frame_size),
            has_said_goodbye: false,
            has_heartbeats,
            health: Health::Running,
            sent: 0,
            received: 0,
            heard_at: now,
            running_since: now,
            leaving_since: None,
            retired_since: None,
            wrote_at: now,
            replaced_at: None,
            fails_next_write: false,
            end: None,
        }
    }

    fn send(&mut self, len: usize) {
        let mut header = GenericHeader::new(cluster_id("orders"), Command::PREPARE, len);
        header.view = self.sent.into();
        if self.rules.refusal().is_none() && self.outbound.push(&header, vec![0; len]).is_ok() {
            self.sent += 1;
        }
    }

    /// Does what the receiving side of a caller does. Returns whether anything has happened.
    fn read(&mut self, pipe: &mut Pipe, now: Instant) -> bool {
        let is_discarding = match self.rules.input(&mut self.inbound, || now) {
            Input::Frame if self.health == Health::Busy => {
                self.rules.handle_timer(now);
                return false;
            }
            Input::Frame => {
                let Some(Received::Frame(frame)) = self.inbound.take() else { panic!("no frame was found") };
                assert_eq!(frame.header().view.get(), self.received, "frames arrive once, and in order");
                self.received += 1;
                self.heard_at = now;
                return true;
            }
            Input::End(end) => {
                assert!(matches!(self.rules.input(&mut self.inbound, || now), Input::End(LinkEnd::Over)));
                assert!(self.rules.refusal().is_some() && !self.rules.has_output());
                assert!(self.has_heartbeats || !matches!(end, LinkEnd::Silent(_)));
                self.end = Some(end);
                return true;
            }
            Input::Wait => return self.wait(now),
            Input::Read => false,
            Input::Discard => true,
        };
        if pipe.bytes.is_empty() && !pipe.is_closed {
            return self.wait(now);
        }
        let bytes = pipe.bytes.make_contiguous();
        let count = if is_discarding { bytes.len() } else { self.inbound.push(bytes) };
        pipe.bytes.drain(..count);
        self.heard_at = now;
        self.rules.handle_read(Ok(count), &mut self.inbound, || now);
        true
    }

    /// Returns whether waiting has ended the link.
    fn wait(&mut self, now: Instant) -> bool {
        let due = self.rules.handle_idle(&mut self.inbound, now);
        assert!(self.rules.has_ended() || due.is_none_or(|due| due > now), "the caller would spin");
        self.rules.has_ended()
    }

    /// Does what the sending side of a caller does. Returns whether anything has happened.
    fn write(&mut self, pipe: &mut Pipe, now: Instant, reached: &mut Reached) -> bool {
        let output = self.rules.output(&mut self.outbound);
        if output != Output::Write {
            self.leaving_since.get_or_insert(now);
        }
        match (output, self.outbound.is_empty()) {
            (Output::Stop, _) | (Output::Write, true) => return false,
            (_, _) if self.fails_next_write || pipe.is_closed => {
                reached.write_errors += 1;
                self.rules.handle_write_error(io::ErrorKind::BrokenPipe, now);
                return true;
            }
            (Output::Finish, true) => {
                assert_eq!(self.has_said_goodbye, self.outbound.peer().version == Version::V2);
                pipe.is_closed = true;
                self.rules.handle_finished();
                return true;
            }
            (_, false) => {}
        }
        let mut slices = [IoSlice::new(&[])];
        self.outbound.slices(&mut slices);
        let bytes = &slices[0][..slices[0].len().min(PIPE_MAX - pipe.bytes.len())];
        pipe.bytes.extend(bytes);
        assert_eq!(self.witness.push(bytes), bytes.len());
        let count = bytes.len();
        self.outbound.advance(count);
        if count > 0 {
            self.rules.handle_send_progress(now);
            self.wrote_at = now;
        }
        while let Some(received) = self.witness.next().expect("an end writes only valid frames") {
            assert!(!self.has_said_goodbye, "C-3: a frame follows the goodbye");
            self.has_said_goodbye = matches!(received, Received::Control(ControlMessage::Goodbye(_)));
        }
        count > 0
    }
}

fn heartbeat(is_on: bool) -> Heartbeat {
    Heartbeat::new(if is_on { INTERVAL } else { Duration::ZERO }, TIMEOUT)
}

fn local(index: usize) -> Local {
    Local::new(App::default(), cluster_id("orders"), ReplicaId(index as u8)).incarnation(7)
}

/// Returns a ring of the keys whose secrets repeat these bytes.
fn ring(offered: u8, accepted: Option<u8>) -> Arc<KeyRing> {
    let key = |byte| Key::derive(&App::default(), &Secret::new(vec![byte; 32]).expect("long enough"));
    Arc::new(KeyRing::new(key(offered), accepted.map(key)))
}

/// Returns an endpoint that offers a new key, and still accepts that of the link unless it `is_retired`.
fn endpoint(index: usize, is_retired: bool) -> Endpoint {
    let keys = ring(2, (!is_retired).then_some(1));
    let mut settings = EndpointSettings::new(local(index), Some(keys), (0..2).map(ReplicaId).collect());
    settings.min_version = Version::V1;
    Endpoint::new(settings).expect("valid settings")
}

fn handshake(version: Version, flags: Flags) -> [Authenticated<()>; 2] {
    let flags = FlagPolicy::new(flags, Flags::NONE);
    let dialer = Dialer::new(DialerConfig::new(local(0), ring(1, None)).version(version).flags(flags));
    let acceptor = AcceptorConfig::new(local(1), ring(1, None), (0..2).map(ReplicaId).collect());
    let acceptor = Acceptor::new(acceptor.min_version(version).flags(flags));
    let fresh = |role| Randomness::new(role, 1).fresh();
    let begun = dialer.begin((), DialTarget::new(ReplicaId(1)), ChannelBinding::None, fresh(Role::Dialer));
    let (dialing, hello) = begun.expect("a target to dial");
    let answering = acceptor.begin((), ChannelBinding::None);
    let answered = answering.receive(hello.bytes(), Availability::Open, fresh(Role::Acceptor));
    let (answering, challenge) = answered.expect("a genuine Hello");
    let (dialed, finish) = dialing.receive(challenge.bytes()).expect("a genuine challenge");
    [dialed, answering.receive(finish.bytes()).expect("a genuine Finish").admit()]
}
