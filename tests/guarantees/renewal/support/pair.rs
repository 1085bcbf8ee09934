//! [`Pair`]: two linked replicas, and the checks of what they have seen.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use replink_tests::links::listen;
use replink_tests::timeouts::join_all;
use replink_tests::watchdog::{TEST_TIME_MAX, with_watchdog};

use super::application::Backlog;
use super::relay::Relay;
use super::replica::{Kind, Replica};
use crate::support::settings::Settings;
use crate::support::stage::Role;

/// The pause between two checks of a condition.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The time that a slow receiver takes for each frame. Each named [`Backlog`] then lasts for 80 seconds or
/// more.
const WORK: Duration = Duration::from_millis(20);

/// The replicas of one run of a scenario.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cast {
    pub(crate) sender: Kind,
    pub(crate) receiver: Kind,
    pub(crate) senders_role: Role,
}

pub(crate) fn in_both_roles(sender: Kind, receiver: Kind, scenario: fn(Cast)) {
    thread::scope(|scope| {
        let start = |senders_role| {
            let name = format!("{} ({senders_role:?})", thread::current().name().unwrap_or("test"));
            let run = move || with_watchdog(move || scenario(Cast { sender, receiver, senders_role }));
            thread::Builder::new().name(name).spawn_scoped(scope, run).unwrap()
        };
        join_all(vec![start(Role::Dials), start(Role::Accepts)]);
    });
}

/// If the test fails, it prints what both applications have seen.
pub(crate) struct Pair {
    pub(crate) sender: Replica,
    pub(crate) receiver: Replica,
    began: Instant,
}

impl Pair {
    /// Links two replicas that offer the first key, and also accept the next.
    pub(crate) fn direct(cast: Cast, settings: &Settings) -> Self {
        Self::start(cast, settings, |acceptor| acceptor)
    }

    /// Like [`Pair::direct`], through a relay.
    pub(crate) fn relayed(cast: Cast, settings: &Settings) -> (Self, Relay) {
        let mut relay = None;
        let pair = Self::start(cast, settings, |acceptor| relay.insert(Relay::start(acceptor)).address());
        (pair, relay.unwrap())
    }

    fn start(cast: Cast, settings: &Settings, route: impl FnOnce(SocketAddr) -> SocketAddr) -> Self {
        let began = Instant::now();
        let listeners = [listen(), listen()];
        let roster = [listeners[0].local_addr().unwrap(), route(listeners[1].local_addr().unwrap())];
        let start = |kind, id: u8| {
            let listener = listeners[usize::from(id)].try_clone().unwrap();
            Replica::start(kind, id, listener, roster, &settings.accepting_next_key())
        };
        let sender = u8::from(cast.senders_role == Role::Accepts);
        let pair =
            Self { sender: start(cast.sender, sender), receiver: start(cast.receiver, 1 - sender), began };
        pair.catch_up();
        pair
    }

    /// Returns the dialer and the acceptor.
    pub(crate) fn both(&self) -> [&Replica; 2] {
        if self.sender.dials() { [&self.sender, &self.receiver] } else { [&self.receiver, &self.sender] }
    }

    /// Slows the receiver down, and returns once the link has taken as much of `backlog` as it can.
    pub(crate) fn build_up(&self, backlog: Backlog) {
        self.receiver.state().work = WORK;
        let first = self.sender.state().sent;
        self.sender.state().backlog = backlog;
        self.sender.state().was_full = false;
        self.until("the link has taken the backlog, or is full", || {
            let state = self.sender.state();
            state.was_full || state.sent >= first + backlog.frames
        });
    }

    /// Reloads the acceptor first, so that it knows any key that the dialer offers.
    pub(crate) fn reload(&self, settings: &Settings) {
        self.both().iter().rev().for_each(|replica| replica.reload(settings));
    }

    /// Reloads `settings`, which retire the key of the newest link, and waits for the next link.
    #[track_caller]
    pub(crate) fn renew(&self, settings: &Settings) {
        let before = self.both().map(Replica::links);
        self.reload(settings);
        for (replica, before) in self.both().into_iter().zip(before) {
            self.until("the replacement is up", || replica.links() > before);
        }
    }

    /// Waits until `is_done` holds. Fails at once if a frame is repeated, reordered, or skipped without a
    /// report.
    #[track_caller]
    pub(crate) fn until(&self, what: &str, is_done: impl FnMut() -> bool) {
        self.within(TEST_TIME_MAX / 4, what, is_done);
    }

    #[track_caller]
    pub(crate) fn within(&self, limit: Duration, what: &str, mut is_done: impl FnMut() -> bool) {
        let began = Instant::now();
        while !is_done() {
            self.assert_no_fault();
            assert!(began.elapsed() < limit, "waited {limit:?} until {what}");
            thread::sleep(CHECK_INTERVAL);
        }
        self.assert_no_fault();
    }

    #[track_caller]
    pub(crate) fn run_for(&self, time: Duration) {
        let began = Instant::now();
        self.within(Duration::MAX, "the time is over", || began.elapsed() >= time);
    }

    /// Ends the backlog and the slowness, and waits until a new frame has crossed in each direction.
    #[track_caller]
    pub(crate) fn catch_up(&self) {
        for replica in self.both() {
            let mut state = replica.state();
            state.note("catches up");
            state.work = Duration::ZERO;
            state.backlog = Backlog::default();
        }
        for (from, to) in self.directions() {
            let next = from.state().sent;
            self.until("a new frame has arrived", || to.state().expected > next);
        }
    }

    /// Catches up, and checks that every frame has arrived, and that each link has ended in a renewal.
    #[track_caller]
    pub(crate) fn expect_no_loss(&self) {
        self.catch_up();
        for replica in self.both() {
            // A gap without a report has failed the test already.
            assert_eq!(replica.state().sent_at_report, None, "a loss was reported");
            assert_eq!(replica.stats().links_ended, []);
        }
    }

    /// Catches up, and returns the number of frames that were lost. The application that has sent one must
    /// have been told afterwards. The other must have been told before it got a later frame.
    #[track_caller]
    pub(crate) fn reported_losses(&self) -> usize {
        self.catch_up();
        let mut lost = 0;
        for (from, to) in self.directions() {
            let gaps = to.state().gaps.clone();
            for gap in gaps {
                let what =
                    format!("the loss of the frames {gap:?} is reported to the end that has sent them");
                self.until(&what, || from.state().sent_at_report >= Some(gap.end));
                lost += gap.len();
            }
        }
        lost
    }

    fn directions(&self) -> [(&Replica, &Replica); 2] {
        [(&self.sender, &self.receiver), (&self.receiver, &self.sender)]
    }

    #[track_caller]
    fn assert_no_fault(&self) {
        for replica in self.both() {
            assert_eq!(replica.state().fault, None);
        }
    }
}

impl Drop for Pair {
    #[expect(clippy::print_stderr, reason = "the output of a failed test must show what has happened")]
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        let mut log = Vec::new();
        for (name, replica) in [("sender", &self.sender), ("receiver", &self.receiver)] {
            log.extend(replica.state().log.iter().map(|(at, what)| (*at - self.began, name, what.clone())));
        }
        log.sort();
        let lines: Vec<_> =
            log.iter().map(|(at, name, what)| format!("{:7.3} {name}: {what}", at.as_secs_f64())).collect();
        eprintln!("{}:\n{}", thread::current().name().unwrap_or("test"), lines.join("\n"));
    }
}
