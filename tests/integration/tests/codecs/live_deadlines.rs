//! A `LiveLink` pings, finds silence and gives up a close neither early nor late (C-1 to C-3).
//!
//! Times are in virtual milliseconds since the handshake.

use std::assert_matches;
use std::io::ErrorKind;
use std::time::{Duration, Instant};

use replink_frame::GoodbyeReason;
use replink_tests::fixtures::{acceptor_config, dialer_config, handshake};
use replink_tests::links::{AUTH, endpoint};
use replink_tests::nodes::prepare;
use replink_transport::live::{Input, LinkEnd, LiveLink, Output};
use replink_transport::{Bytes, Heartbeat, Inbound, Outbound};

/// When the caller of a link checks its timers.
#[derive(Clone, Copy)]
enum Wakes {
    /// A link that asks for too late a time then misses its deadline.
    WhenAsked,
    /// A link that acts before the time that it has asked for then does so.
    EveryMillisecond,
}

/// One end of a link, whose stream never takes the goodbye.
struct Caller {
    link: LiveLink,
    inbound: Inbound,
    outbound: Outbound,
    /// The peer's sending side.
    peer: Outbound,
    wakes: Wakes,
    start: Instant,
    now: Instant,
    /// When the open link has written something.
    writes: Vec<u128>,
}

/// Returns dialers and acceptors with this `heartbeat_interval` and `heartbeat_timeout`.
fn callers(interval: u64, timeout: u64) -> impl Iterator<Item = Caller> {
    let heartbeat = Heartbeat::new(Duration::from_millis(interval), Duration::from_millis(timeout));
    let both_ends = move |wakes| [true, false].map(|dials| Caller::new(heartbeat, dials, wakes));
    [Wakes::WhenAsked, Wakes::EveryMillisecond].into_iter().flat_map(both_ends)
}

fn take_bytes(outbound: &mut Outbound) -> Vec<u8> {
    let Some(batch) = outbound.lend() else { return Vec::new() };
    let mut bytes = Vec::new();
    batch.iter().for_each(|slice| bytes.extend_from_slice(slice));
    outbound.take_back(batch, bytes.len());
    bytes
}

impl Caller {
    fn new(heartbeat: Heartbeat, dials: bool, wakes: Wakes) -> Self {
        let (dialed, accepted) = handshake(dialer_config(0), acceptor_config(1));
        let (own, other) = if dials { (dialed, accepted) } else { (accepted, dialed) };
        let start = Instant::now();
        let link = LiveLink::new(own.peer(), heartbeat, start);
        let (receiving, sending) = own.into_parts().1.split();
        let (_, peer_sending) = other.into_parts().1.split();
        let limits = endpoint(0, AUTH).outbound_limits();
        Self {
            link,
            inbound: Inbound::new(receiving, limits.frame_size),
            outbound: Outbound::new(sending, limits),
            peer: Outbound::new(peer_sending, limits),
            wakes,
            start,
            now: start,
            writes: Vec::new(),
        }
    }

    /// Runs the link until the time `millis`. Returns when and how it has ended, if it has.
    fn run_until(&mut self, millis: u64) -> Option<(u128, LinkEnd)> {
        let until = self.start + Duration::from_millis(millis);
        loop {
            let now = self.now;
            let at = (now - self.start).as_millis();
            if let Input::End(end) = self.link.input(&mut self.inbound, || now) {
                return Some((at, end));
            }
            let asked = self.link.handle_idle(&mut self.inbound, now);
            if self.link.output(&mut self.outbound) == Output::Write
                && !take_bytes(&mut self.outbound).is_empty()
            {
                self.writes.push(at);
            }
            if self.link.has_ended() {
                continue;
            }
            if now == until {
                return None;
            }
            assert!(asked.is_none_or(|asked| asked > now), "the caller would spin");
            self.now = match self.wakes {
                Wakes::WhenAsked => asked.map_or(until, |asked| asked.min(until)),
                Wakes::EveryMillisecond => now + Duration::from_millis(1),
            };
        }
    }

    #[track_caller]
    fn stay_up_until(&mut self, millis: u64) {
        let end = self.run_until(millis);
        assert!(end.is_none(), "{end:?}");
    }

    fn end(&mut self) -> (u128, LinkEnd) {
        self.run_until(120_000).expect("the link is still up after two minutes")
    }

    fn receive(&mut self, bytes: &[u8]) {
        assert_eq!(self.inbound.push(bytes), bytes.len());
        self.link.handle_read(Ok(bytes.len()), &mut self.inbound, || self.now);
    }

    fn receive_ping(&mut self) {
        self.peer.ping().unwrap();
        let bytes = take_bytes(&mut self.peer);
        self.receive(&bytes);
    }

    fn receive_goodbye(&mut self) {
        self.peer.goodbye(GoodbyeReason::SHUTDOWN);
        let bytes = take_bytes(&mut self.peer);
        self.receive(&bytes);
    }
}

#[test]
fn pings_are_one_interval_apart() {
    for mut caller in callers(700, 3000) {
        caller.stay_up_until(2900);
        assert_eq!(caller.writes, [700, 1400, 2100, 2800]);
    }
}

#[test]
fn pings_are_one_second_apart_while_a_frame_arrives() {
    for mut caller in callers(0, 0).chain(callers(10_000, 50_000)) {
        caller.receive(&[0; 10]);
        caller.stay_up_until(3500);
        assert_eq!(caller.writes, [1000, 2000, 3000]);
    }
}

#[test]
fn a_peer_that_is_never_heard_is_silent_after_one_timeout() {
    for mut caller in callers(700, 3000) {
        let end = caller.end();
        assert_matches!(end, (3000, LinkEnd::Silent(time)) if time.as_millis() == 3000);
    }
}

#[test]
fn a_peer_is_silent_one_timeout_after_it_was_last_heard() {
    for mut caller in callers(700, 3000) {
        caller.stay_up_until(2999);
        caller.receive_ping();
        let end = caller.end();
        assert_matches!(end, (5999, LinkEnd::Silent(_)));
    }
}

#[test]
fn after_a_pause_of_the_caller_the_peer_has_its_usual_time_to_answer() {
    for mut caller in callers(700, 3000) {
        caller.stay_up_until(0);
        caller.now += Duration::from_secs(10);
        let end = caller.end();
        assert_matches!(end, (12_300, LinkEnd::Silent(_)));
    }
}

#[test]
fn an_unanswered_close_takes_one_timeout_or_five_seconds_without_one() {
    for (interval, timeout, expected) in [(700, 3000, 3100), (0, 3000, 3100), (0, 0, 5100)] {
        for reason in [GoodbyeReason::SHUTDOWN, GoodbyeReason::OPERATOR] {
            for mut caller in callers(interval, timeout) {
                caller.stay_up_until(100);
                caller.link.leave(reason, caller.now);
                assert_matches!(caller.end(), (at, LinkEnd::Unanswered(_)) if at == expected);
            }
        }
    }
}

#[test]
fn a_peer_that_is_heard_extends_a_close_for_up_to_a_minute() {
    for (last_ping, expected) in [(2000, 5000), (60_000, 60_100)] {
        for mut caller in callers(700, 3000) {
            caller.stay_up_until(100);
            caller.link.leave(GoodbyeReason::SHUTDOWN, caller.now);
            for at in (2000..=last_ping).step_by(2000) {
                caller.stay_up_until(at);
                caller.receive_ping();
                caller.link.leave(GoodbyeReason::SHUTDOWN, caller.now);
            }
            assert_matches!(caller.end(), (at, LinkEnd::Unanswered(_)) if at == expected);
        }
    }
}

#[test]
fn nothing_extends_the_close_for_a_fault() {
    for mut caller in callers(700, 3000) {
        caller.link.leave(GoodbyeReason::PROTOCOL_VIOLATION, caller.now);
        caller.link.leave(GoodbyeReason::SHUTDOWN, caller.now);
        caller.stay_up_until(2000);
        caller.receive_ping();
        assert_eq!(caller.end().0, 3000);
    }
}

#[test]
fn nothing_extends_the_shutdown_of_a_link_whose_key_is_refused() {
    for mut caller in callers(700, 3000) {
        let rotated = endpoint(0, "shared_secret = 'the-next-secret-which-is-as-long-as-it-must-be'");
        let heartbeat = Heartbeat::new(Duration::from_millis(700), Duration::from_millis(3000));
        caller.link.reload(&rotated, heartbeat, caller.now);
        caller.link.leave(GoodbyeReason::SHUTDOWN, caller.now);
        caller.stay_up_until(2000);
        caller.receive_ping();
        assert_eq!(caller.end().0, 3000);
    }
}

#[test]
fn a_close_that_the_peer_begins_ends_one_timeout_after_the_last_write() {
    for mut caller in callers(700, 3000) {
        caller.stay_up_until(100);
        caller.receive_goodbye();
        caller.stay_up_until(2000);
        caller.link.handle_send_progress(caller.now);
        assert_eq!(caller.link.close_deadline(), Some(caller.start + Duration::from_millis(5000)));
        assert_eq!(caller.end().0, 5000);
    }
}

#[test]
fn the_peers_goodbye_does_not_hide_the_frames_that_a_close_has_left_unsent() {
    for mut caller in callers(700, 3000) {
        caller.outbound.push(&prepare(0, 0), Bytes::new()).unwrap();
        caller.link.leave(GoodbyeReason::SHUTDOWN, caller.now);
        caller.stay_up_until(2000);
        caller.receive_goodbye();
        assert_matches!(caller.end(), (5000, LinkEnd::Io(error)) if error.kind() == ErrorKind::TimedOut);
    }
}

#[test]
fn a_caller_that_has_missed_the_deadline_of_a_close_reads_for_half_a_second() {
    for mut caller in callers(700, 3000) {
        caller.link.leave(GoodbyeReason::SHUTDOWN, caller.now);
        caller.now += Duration::from_secs(10);
        assert_eq!(caller.end().0, 10_500);
    }
}

#[test]
fn a_link_reads_for_half_a_second_after_a_failed_write() {
    for mut caller in callers(700, 3000) {
        caller.stay_up_until(100);
        caller.link.handle_write_error(ErrorKind::BrokenPipe, caller.now);
        let end = caller.end();
        assert_matches!(end, (600, LinkEnd::Io(_)));
    }
}

#[test]
fn a_peer_has_half_a_second_to_learn_of_its_violation() {
    for mut caller in callers(700, 3000) {
        caller.stay_up_until(100);
        caller.receive(&[0xff; 256]);
        let end = caller.end();
        assert_matches!(end, (600, LinkEnd::Violation(_)));
    }
}
