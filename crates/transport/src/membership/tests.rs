//! The limits and timers of the [`Tracker`], and whom it believes.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::iter;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_handshake::Secret;

use super::{
    Action, CommittedRoster, Decision, HistoryId, Member, MembershipEvent, Rosters, Sender, Tracker, View,
};
use crate::config::{Address, Config};
use crate::internals::membership::{CallError, Contact, Reply, Request};
use crate::proto::mesh::Role;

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
        let builder = Config::builder("orders")
            .shared_secret(Secret::new(b"a-secret-for-tests-32-bytes-or-more".to_vec()).unwrap());
        let nodes = roster.nodes().into_iter();
        let config =
            nodes.fold(builder, |builder, node| builder.node(node.id, node.address)).build().unwrap();
        let mut rosters = Rosters::new(roster.members()[0].id, Some(0), Vec::new());
        rosters.commit(&roster.nodes(), roster);
        let mut tracker = Tracker::default();
        tracker.reconfigure(View { config: &config, rosters: &rosters });
        Self { tracker, config, rosters, now: Instant::now() }
    }

    fn sender(&self, id: u8) -> Sender {
        let key = self.config.auth.keys.as_ref().unwrap().ids().next().unwrap();
        Sender { replica: ReplicaId(id), key, incarnation: 1 }
    }

    /// Passes new rosters to the tracker. The members to link with stay the same.
    fn commit(&mut self, linked: &CommittedRoster, committed: CommittedRoster) {
        self.rosters.commit(&linked.nodes(), committed);
        self.tracker.reconfigure(View { config: &self.config, rosters: &self.rosters });
    }

    fn replace_key(&mut self) {
        let rotated = Config::builder("orders")
            .shared_secret(Secret::new(b"another-secret-for-tests-32-bytes-or-more".to_vec()).unwrap());
        self.config.auth = rotated.node(ReplicaId(0), address(1)).build().unwrap().auth;
        self.tracker.reconfigure(View { config: &self.config, rosters: &self.rosters });
    }

    fn decide(&mut self, token: u64, decision: Decision) {
        self.tracker.handle_decision(token, decision, View { config: &self.config, rosters: &self.rosters });
    }

    /// Lets `seconds` pass, in which each announcement gets `answer` for its replica, or fails. Returns the
    /// other actions.
    fn run(&mut self, seconds: u64, answer: impl Fn(u8) -> Option<Reply>) -> Vec<Action> {
        let mut actions = Vec::new();
        for _ in 0..seconds * 10 {
            self.now += Duration::from_millis(100);
            for action in self.poll(0, true) {
                let Action::Announce(contact) = action else {
                    actions.push(action);
                    continue;
                };
                let Some(reply) = answer(contact.replica.0) else {
                    self.fail(&contact);
                    continue;
                };
                let result = Ok((self.sender(contact.replica.0), reply));
                let view = View { config: &self.config, rosters: &self.rosters };
                self.tracker.handle_announced(&contact, result, view, self.now);
            }
        }
        actions
    }

    fn request(&mut self, token: u64, request: Request) -> Vec<Action> {
        let view = View { config: &self.config, rosters: &self.rosters };
        self.tracker.handle_request(token, self.sender(255), request, view, self.now);
        iter::from_fn(|| self.tracker.next_action()).collect()
    }

    /// Returns the id that is proposed for the joiner at `port`, or the reply. The join's token is its port.
    fn join(&mut self, port: u16) -> Result<u8, Reply> {
        match self.request(port.into(), Request::Join { address: address(port), data: Bytes::new() }).pop() {
            Some(Action::Ask { proposal, .. }) => Ok(proposal.member.id.0),
            Some(Action::Reply(_, reply)) => Err(reply),
            other => panic!("a join causes {other:?}"),
        }
    }

    /// Lets `seconds` pass, and returns the actions. All links are up if `is_up`.
    fn poll(&mut self, seconds: u64, is_up: bool) -> Vec<Action> {
        self.now += Duration::from_secs(seconds);
        let local = self.config.nodes[0].id;
        self.tracker.poll(
            View { config: &self.config, rosters: &self.rosters },
            |id| is_up && id != local,
            self.now,
            0,
        );
        self.tracker.check_invariants(View { config: &self.config, rosters: &self.rosters });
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

/// Returns the kinds of the reported events.
fn kinds(actions: &[Action]) -> Vec<&'static str> {
    let kind = |action: &Action| if let Action::Report(event) = action { Some(event.kind()) } else { None };
    actions.iter().filter_map(kind).collect()
}

fn silence(_: u8) -> Option<Reply> {
    None
}

#[test]
fn a_learned_roster_expires_unless_it_is_repeated() {
    let mut bench = Bench::new([0, 1]);
    let newer = roster(3, [0, 2]);
    bench.request(1, Request::Roster(newer.clone()));
    assert!(bench.run(5, silence).contains(&Action::Learn(Some(newer.clone()))));
    assert_eq!(bench.run(55, silence), []);
    assert_eq!(bench.request(2, Request::Roster(newer)).len(), 1, "a repetition only gets its reply");
    assert_eq!(bench.run(59, silence), []);
    assert_eq!(bench.request(3, Request::Roster(roster(2, [0, 3]))).len(), 1, "an older roster is ignored");
    assert_eq!(bench.run(20, silence), [Action::Learn(None)]);
    assert_eq!(bench.tracker.next_timeout(), None);
}

#[test]
fn a_removal_is_reported_once_and_only_after_the_voters_had_time() {
    let mut bench = Bench::new([0, 1]);
    bench.request(1, Request::Roster(roster(2, [1])));
    assert_eq!(bench.run(3, silence), []);
    let removed = Action::Report(MembershipEvent::Removed { from: ReplicaId(255), version: 2 });
    assert_eq!(bench.run(2, silence), [removed]);
    bench.request(2, Request::Roster(roster(3, [1])));
    assert_eq!(bench.run(10, silence), []);
    assert_eq!(bench.tracker.findings().removed_at, Some(2));
}

#[test]
fn the_replies_of_voters_need_no_wait() {
    assert_eq!(
        kinds(&Bench::new([0, 1, 2]).run(1, |_| Some(Reply::Roster(roster(2, [0, 1, 3]))))),
        ["learned"]
    );
    assert_eq!(kinds(&Bench::new([0, 1, 2]).run(1, |_| Some(Reply::Roster(roster(2, [1, 2]))))), ["removed"]);
}

#[test]
fn a_majority_of_the_voters_refutes_a_hint() {
    for hint in [roster(9, [0, 7]), roster(9, [7])] {
        let mut bench = Bench::new([0, 1, 2]);
        bench.request(1, Request::Roster(hint));
        let actions = bench.run(10, |id| (id == 1).then(|| Reply::Confirmed(roster(1, [0, 1, 2]))));
        assert_eq!((kinds(&actions), actions.len()), (vec!["other_history"], 1));
        assert_eq!(bench.tracker.findings().foreign, [ReplicaId(255)]);
        assert!(!bench.tracker.findings().is_contested);
    }
}

#[test]
fn a_majority_refutes_a_removal_by_one_voter() {
    let answer = |id| {
        Some(if id == 1 { Reply::Confirmed(roster(1, [0, 1, 2])) } else { Reply::Roster(roster(9, [2])) })
    };
    let mut bench = Bench::new([0, 1, 2]);
    for _ in 0..5 {
        bench.request(1, Request::Roster(roster(9, [2])));
        assert_eq!(bench.run(10, answer), [], "the voters may not know of the commit yet");
    }
    assert_eq!(bench.run(5, answer), []);
    bench.now += Duration::from_secs(10);
    bench.request(1, Request::Roster(roster(9, [2])));
    assert!(kinds(&bench.run(10, answer)).iter().all(|&kind| kind == "other_history"));
    assert!(bench.tracker.findings().foreign.contains(&ReplicaId(2)));
}

#[test]
fn voters_that_return_end_a_roster_that_was_learned_without_them() {
    let mut bench = Bench::new([0, 1, 2]);
    bench.request(1, Request::Roster(roster(9, [0, 7])));
    assert_eq!(kinds(&bench.run(20, silence)), ["learned"]);
    let actions = bench.run(10, |_| Some(Reply::Confirmed(roster(1, [0, 1, 2]))));
    assert_eq!((&actions[0], kinds(&actions)), (&Action::Learn(None), vec!["other_history"]));
}

#[test]
fn a_replica_with_a_pending_change_confirms_nothing() {
    let committed = roster(1, [0, 1, 2]);
    let mut bench = Bench::new([0, 1, 2]);
    let ask = Request::Roster(committed.clone());
    assert_eq!(bench.request(1, ask.clone()), [Action::Reply(1, Reply::Confirmed(committed.clone()))]);
    bench.commit(&roster(2, [0, 1, 2, 3]), committed.clone());
    assert_eq!(bench.request(2, ask), [Action::Reply(2, Reply::Roster(committed.clone()))]);
    bench.request(3, Request::Roster(roster(9, [0, 7])));
    assert_eq!(
        kinds(&bench.run(10, |id| (id == 1).then(|| Reply::Confirmed(committed.clone())))),
        ["learned"]
    );
}

#[test]
fn a_roster_of_another_history_is_only_reported() {
    for other in [roster(9, [0, 7]), roster(9, [7]), roster(1, [7])] {
        let mut bench = Bench::new([0, 1]);
        bench.commit(&roster(1, [0, 1]), roster(1, [0, 1]).with_history(HistoryId::new(1)));
        let other = other.with_history(HistoryId::new(2));
        assert_eq!(kinds(&bench.run(10, |_| Some(Reply::Roster(other.clone())))), ["other_history"]);
        assert_eq!(bench.tracker.findings().is_contested, other.get(ReplicaId(0)).is_some());
        bench.run(40, |_| Some(Reply::Confirmed(roster(1, [0, 1]))));
        assert_eq!(bench.tracker.findings().foreign, [], "the voter's process was replaced");
    }
}

#[test]
fn a_sole_voter_that_another_history_lists_is_contested() {
    let mut bench = Bench::new([0]);
    bench.request(1, Request::Roster(roster(9, [0, 1, 2])));
    assert_eq!(kinds(&bench.run(10, silence)), ["other_history"]);
    assert!(bench.tracker.findings().is_contested);
    bench.run(60, silence);
    assert!(!bench.tracker.findings().is_contested);
}

#[test]
fn a_roster_that_the_embedder_could_not_set_is_ignored() {
    let own = Member::new(ReplicaId(0), address(1_000), Role::Voter, 0);
    for (port, joined) in [(1_000, 0), (1_007, 10)] {
        let members = [own.clone(), Member::new(ReplicaId(7), address(port), Role::Voter, joined)];
        let reply = Reply::Roster(CommittedRoster::new(9, members));
        assert_eq!(Bench::new([0, 1]).run(10, |_| Some(reply.clone())), []);
    }
}

#[test]
fn few_learned_addresses_are_dialed_and_none_outside_the_allow_list() {
    let mut bench = Bench::new([0, 1]);
    let learned = roster(9, 0..=255);
    let count =
        |bench: &Bench| View { config: &bench.config, rosters: &bench.rosters }.learned_nodes(&learned).len();
    assert_eq!(count(&bench), 16);
    bench.config.auth.allow = vec!["10.1.0.0/16".parse().unwrap()];
    assert_eq!(count(&bench), 0);
}

#[test]
fn a_learned_roster_ends_with_the_key_of_its_source() {
    let mut bench = Bench::new([0, 1]);
    assert_eq!(kinds(&bench.run(1, |_| Some(Reply::Roster(roster(2, [0, 1, 2]))))), ["learned"]);
    bench.replace_key();
    assert_eq!(bench.run(1, silence), [Action::Learn(None)]);
}

#[test]
fn a_waiting_join_ends_with_its_key() {
    for is_accepted_first in [true, false] {
        let mut bench = Bench::new([0]);
        assert_eq!(bench.join(1_001), Ok(1));
        if is_accepted_first {
            bench.decide(1_001, Decision::Accept);
        }
        bench.replace_key();
        bench.commit(&roster(2, [0, 1]), roster(2, [0, 1]));
        bench.decide(1_001, Decision::Accept);
        assert_eq!(bench.run(1, silence), [Action::Reply(1_001, Reply::Retry)]);
    }
}

#[test]
fn a_standby_that_is_promoted_while_its_join_waits_is_refused() {
    let mut bench = Bench::new([0]);
    let standby = Member::new(ReplicaId(1), address(1_001), Role::Standby, 0);
    let before = CommittedRoster::new(2, [roster(1, [0]).members()[0].clone(), standby]);
    bench.commit(&before, before.clone());
    assert_eq!(bench.join(1_001), Ok(1));
    bench.commit(&roster(3, [0, 1]), roster(3, [0, 1]));
    bench.decide(1_001, Decision::AcceptUnlessVoter);
    assert_eq!(kinds(&bench.run(1, silence)), ["join_refused"]);
}

#[test]
fn a_reload_does_not_end_a_contest_with_a_plain_copy() {
    let own = roster(1, [0]).with_history(HistoryId::new(1));
    let mut bench = Bench::new([0]);
    bench.commit(&own, own.clone());
    bench.request(1, Request::Roster(roster(9, [0, 1, 2]).with_history(own.history())));
    bench.run(10, silence);
    bench.commit(&own, own.clone());
    bench.run(1, silence);
    assert!(bench.tracker.findings().is_contested);
}

#[test]
fn a_replica_without_a_majority_keeps_asking_a_linked_member() {
    let mut bench = Bench::new(0..5);
    let mut asked = 0;
    for _ in 0..60 {
        bench.now += Duration::from_secs(1);
        let view = View { config: &bench.config, rosters: &bench.rosters };
        bench.tracker.poll(view, |id| id == ReplicaId(1), bench.now, 0);
        while let Some(Action::Announce(contact)) = bench.tracker.next_action() {
            if contact.replica == ReplicaId(1) {
                asked += 1;
                let reply = Ok((bench.sender(1), Reply::Confirmed(roster(1, 0..5))));
                bench.tracker.handle_announced(&contact, reply, view, bench.now);
            }
        }
    }
    assert!(asked > 10, "it has asked {asked} times");
}
