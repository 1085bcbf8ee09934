//! The limits and timers of the [`Tracker`], which the simulation does not reach.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::iter;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_handshake::Secret;

use super::internals::{CallError, Contact, Reply, Request};
use super::{Action, CommittedRoster, Decision, Member, MembershipEvent, Rosters, Tracker, View};
use crate::config::{Address, Config};
use crate::mesh::Role;

/// The tracker of the first member of a roster, in virtual time.
struct Bench {
    tracker: Tracker,
    config: Config,
    rosters: Rosters,
    now: Instant,
}

impl Bench {
    fn new(ids: impl IntoIterator<Item = u8>) -> Self {
        let roster = roster(1, ids);
        let builder = Config::builder("orders").shared_secret(Secret::new(vec![7; 32]).unwrap());
        let nodes = roster.nodes().into_iter();
        let config =
            nodes.fold(builder, |builder, node| builder.node(node.id, node.address)).build().unwrap();
        let mut rosters = Rosters::new(roster.members()[0].id, Some(0), Vec::new());
        rosters.commit(roster);
        let mut tracker = Tracker::default();
        tracker.reconfigure(View { config: &config, rosters: &rosters });
        Self { tracker, config, rosters, now: Instant::now() }
    }

    fn request(&mut self, token: u64, request: Request) -> Vec<Action> {
        let view = View { config: &self.config, rosters: &self.rosters };
        self.tracker.handle_request((token, ReplicaId(255)), request, view, self.now);
        iter::from_fn(|| self.tracker.next_action()).collect()
    }

    /// Returns the id that is proposed for the joiner at `port`, or the reply. The join's token is its port.
    fn join(&mut self, port: u16) -> Result<u8, Reply> {
        match self.request(port.into(), Request::Join { address: address(port), data: Bytes::new() }).pop() {
            Some(Action::Ask { proposal: (member, _), .. }) => Ok(member.id.0),
            Some(Action::Reply(_, reply)) => Err(reply),
            other => panic!("a join causes {other:?}"),
        }
    }

    /// Lets `seconds` pass, and returns the actions. All links are up if `is_up`.
    fn poll(&mut self, seconds: u64, is_up: bool) -> Vec<Action> {
        self.now += Duration::from_secs(seconds);
        self.tracker.poll(View { config: &self.config, rosters: &self.rosters }, |_| is_up, self.now, 0);
        iter::from_fn(|| self.tracker.next_action()).collect()
    }

    /// Returns the announcements that start within a few seconds.
    fn announcements(&mut self, is_up: bool) -> Vec<Contact> {
        let actions = self.poll(0, is_up).into_iter().chain(self.poll(3, is_up));
        actions
            .filter_map(|action| if let Action::Announce(contact) = action { Some(contact) } else { None })
            .collect()
    }

    fn fail(&mut self, contact: &Contact) {
        let view = View { config: &self.config, rosters: &self.rosters };
        let error = CallError::Io(std::io::ErrorKind::TimedOut.into());
        self.tracker.handle_announced(contact, Err(error), view, self.now);
    }
}

fn address(port: u16) -> Address {
    format!("10.0.0.1:{port}").parse().unwrap()
}

fn roster(version: u64, ids: impl IntoIterator<Item = u8>) -> CommittedRoster {
    let member = |id| Member::new(ReplicaId(id), address(1_000 + u16::from(id)), Role::Voter, 0);
    CommittedRoster::new(version, ids.into_iter().map(member))
}

#[test]
fn proposed_ids_wrap_around_and_skip_the_members() {
    let mut bench = Bench::new([0, 254]);
    assert_eq!([1, 2, 3].map(|port| bench.join(port)), [Ok(255), Ok(1), Ok(2)]);
}

#[test]
fn a_fifth_join_waits_until_one_has_ended() {
    let mut bench = Bench::new([0]);
    assert_eq!([1, 2, 3, 4, 5].map(|port| bench.join(port)), [Ok(1), Ok(2), Ok(3), Ok(4), Err(Reply::Retry)]);
    bench.tracker.handle_closed(2);
    assert_eq!(bench.join(5), Ok(5));
}

#[test]
fn the_last_id_stays_reserved_until_a_refusal_or_for_a_minute() {
    let mut bench = Bench::new(0..255);
    assert_eq!([1, 1, 2].map(|port| bench.join(port)), [Ok(255), Ok(255), Err(Reply::Retry)]);
    let view = View { config: &bench.config, rosters: &bench.rosters };
    bench.tracker.handle_decision(1, Decision::Refuse("no".into()), view);
    assert_eq!(bench.join(2), Ok(255));
    bench.now += Duration::from_secs(59);
    assert_eq!(bench.join(3), Err(Reply::Retry));
    bench.now += Duration::from_secs(1);
    assert_eq!(bench.join(3), Ok(255));
}

#[test]
fn a_full_roster_refuses_a_joiner() {
    assert_eq!(Bench::new(0..=255).join(1), Err(Reply::refused("all 256 replica ids are in use")));
}

#[test]
fn addresses_that_never_answer_take_turns() {
    let mut bench = Bench::new(0..=32);
    let first = bench.announcements(false);
    assert_eq!(first.len(), 16);
    assert_eq!(bench.tracker.next_timeout(), None, "nothing is due until a call ends");
    for contact in &first {
        bench.fail(contact);
    }
    let second = bench.announcements(false);
    assert_eq!(second.len(), 16);
    assert!(second.iter().all(|contact| !first.contains(contact)));
}

#[test]
fn a_linked_member_gets_three_attempts() {
    let mut bench = Bench::new([0, 1]);
    let counts = [(); 4].map(|()| {
        let contacts = bench.announcements(true);
        for contact in &contacts {
            bench.fail(contact);
        }
        contacts.len()
    });
    assert_eq!(counts, [1, 1, 1, 0]);
}

#[test]
fn a_learned_roster_expires_unless_it_is_confirmed() {
    let mut bench = Bench::new([0]);
    let newer = roster(3, [0, 1]);
    assert!(bench.request(1, Request::Roster(newer.clone())).contains(&Action::Learn(Some(newer.clone()))));
    assert!(!bench.poll(59, true).contains(&Action::Learn(None)));
    assert_eq!(bench.request(2, Request::Roster(newer)).len(), 1, "a confirmation only gets its reply");
    assert!(!bench.poll(59, true).contains(&Action::Learn(None)));
    assert_eq!(bench.request(3, Request::Roster(roster(2, [0, 2]))).len(), 1, "an older roster is ignored");
    assert!(bench.poll(1, true).contains(&Action::Learn(None)));
    assert_eq!(bench.tracker.next_timeout(), None);
}

#[test]
fn a_removal_is_reported_once() {
    let mut bench = Bench::new([0, 1]);
    let removed = Action::Report(MembershipEvent::Removed { from: ReplicaId(255), version: 2 });
    assert_eq!(bench.request(1, Request::Roster(roster(2, [1]))).pop(), Some(removed));
    assert_eq!(bench.request(2, Request::Roster(roster(3, [1]))).len(), 1);
    assert_eq!(bench.tracker.removed_at(), Some(2));
}
