//! Whom a replica believes. No roster here names its history, so only the replica's voters can refute an
//! outsider.

use std::net::SocketAddr;
use std::time::Duration;

use replink_tokio::{Bytes, ClusterOptions, CommittedRoster, LogRosters, Member, ReplicaId, Role};

use super::simulation::{AN_INQUIRY, PORT, Simulation, file, keys_only, voter};
use super::site::{Site, as_standby, founder, options, pair_secrets, roster_of};

const VOTERS: [&str; 3] = ["a", "b", "c"];

/// Starts a process whose roster 9 lacks the founders, and whose file lists them.
fn start_remover(site: &mut Site, leftover: &Member) {
    let absent = [voter(7, "gone", 3), voter(8, "lost", 4)];
    let roster = CommittedRoster::new(9, absent.into_iter().chain([leftover.clone()]));
    let others =
        (0..3).map(founder).filter(|other| other.id != leftover.id && other.address != leftover.address);
    site.start_with(leftover, file(others), options(leftover, &roster));
}

#[test]
fn a_leftover_does_not_remove_a_healthy_majority() {
    Site::test(|site| {
        site.start_all(&roster_of(1, 0..3));
        start_remover(site, &voter(3, "leftover", 2));
        site.run_for(AN_INQUIRY);
        site.assert_unmoved(&VOTERS);
        for host in VOTERS {
            assert_eq!(site.stats(host).other_history, [ReplicaId(3)]);
            assert!(!site.stats(host).is_contested);
        }
    });
}

#[test]
fn voters_on_slow_links_refute_a_leftover_on_fast_ones() {
    Site::test(|site| {
        site.start_all(&roster_of(1, 0..3));
        for (one, other) in [("a", "b"), ("a", "c"), ("b", "c")] {
            // The three round trips of TCP and the handshake just fit into `handshake_timeout`.
            site.sim.set_link_latency(one, other, Duration::from_millis(800));
        }
        start_remover(site, &voter(3, "leftover", 2));
        site.run_for(3 * AN_INQUIRY);
        site.assert_unmoved(&VOTERS);
        assert_eq!(site.stats("a").other_history, [ReplicaId(3)]);
    });
}

#[test]
fn two_voters_refute_a_leftover_while_the_third_is_stalled() {
    Site::test(|site| {
        site.start_all(&roster_of(1, 0..3));
        site.sim.hold("c", "a");
        site.sim.hold("c", "b");
        start_remover(site, &voter(3, "leftover", 2));
        site.run_for(2 * AN_INQUIRY);
        site.assert_unmoved(&["a", "b"]);
    });
}

#[test]
fn voters_refute_a_leftover_after_a_short_outage() {
    Site::test(|site| {
        site.start_all(&roster_of(1, 0..3));
        site.sim.partition("a", "b");
        site.sim.partition("a", "c");
        start_remover(site, &voter(3, "leftover", 2));
        site.run_until(AN_INQUIRY, |site| site.stats("a").announced.is_some());
        site.run_for(Duration::from_secs(1));
        site.sim.repair("a", "b");
        site.run_for(AN_INQUIRY);
        site.assert_unmoved(&["a", "b"]);
    });
}

#[test]
fn a_leftover_with_the_id_of_a_voter_removes_nobody() {
    Site::test(|site| {
        site.start_all(&roster_of(1, 0..3));
        start_remover(site, &voter(1, "leftover", 2));
        site.run_for(AN_INQUIRY);
        site.assert_unmoved(&VOTERS);
        assert!(site.has_link("b", 0) && site.has_link("b", 2));
    });
}

#[test]
fn a_leftover_at_the_address_of_a_voter_removes_nobody() {
    for id in [2, 3] {
        Site::test(|site| {
            let roster = roster_of(1, 0..3);
            site.start(&founder(0), &roster);
            site.start(&founder(1), &roster);
            start_remover(site, &voter(id, "c", 2));
            site.run_for(AN_INQUIRY);
            site.assert_unmoved(&["a", "b"]);
            assert_eq!(site.stats("a").other_history, [ReplicaId(id)]);
        });
    }
}

#[test]
fn a_change_during_an_inquiry_does_not_let_a_leftover_in() {
    Site::test(|site| {
        let before = roster_of(1, 0..3);
        let standby = as_standby(voter(4, "e", 2));
        let after = CommittedRoster::new(2, (0..3).map(founder).chain([standby]));
        site.start_all(&before);
        for host in VOTERS {
            site.replica(host).cluster.follow_log(LogRosters::new(after.clone(), before.clone())).unwrap();
        }
        start_remover(site, &voter(3, "leftover", 2));
        site.run_until(AN_INQUIRY, |site| site.stats("a").announced.is_some());
        for host in VOTERS {
            site.run_for(Duration::from_secs(1));
            site.commit(host, &after);
        }
        site.run_for(AN_INQUIRY);
        site.assert_unmoved(&VOTERS);
    });
}

#[test]
fn a_leftover_does_not_hide_a_real_removal() {
    Site::test(|site| {
        site.start_all(&roster_of(1, 0..3));
        site.start(&founder(3), &roster_of(9, 0..4));
        site.run_for(Duration::from_secs(3));
        for host in ["a", "b"] {
            site.commit(host, &roster_of(2, 0..2));
        }
        site.run_until(AN_INQUIRY, |site| site.replica("c").removals == [2]);
    });
}

#[test]
fn a_hint_is_unlearned_when_the_voters_return() {
    Site::test(|site| {
        let roster = roster_of(1, 0..3);
        site.start(&founder(0), &roster);
        site.start(&founder(3), &roster_of(9, 0..4));
        site.run_until(AN_INQUIRY, |site| site.has_link("a", 3));
        site.start(&founder(1), &roster);
        site.run_until(AN_INQUIRY, |site| !site.has_link("a", 3));
        site.run_for(AN_INQUIRY);
        site.assert_unmoved(&["a", "b"]);
    });
}

#[test]
fn a_stale_voter_does_not_pass_on_the_roster_of_a_former_voter() {
    let demoted = as_standby(founder(3));
    // The false roster gives the ids 0 and 1 to new members, or only moves them.
    for (remains, joined) in [(None, 9), (Some(demoted), 9), (None, 0)] {
        Site::test(|site| {
            let stale = roster_of(1, 0..4);
            let current = CommittedRoster::new(2, (0..3).map(founder).chain(remains.clone()));
            for (id, roster) in [(0, &current), (1, &current), (2, &stale), (3, &stale)] {
                site.start_with(&founder(id), pair_secrets(id, 0..4), options(&founder(id), roster));
            }
            let members = [voter(0, "e", joined), voter(1, "f", joined), founder(2), founder(3)];
            // The replica keeps the links of the stale roster while it announces the false one.
            let log =
                LogRosters::new(CommittedRoster::new(9, stale.nodes()), CommittedRoster::new(9, members));
            site.replica("d").cluster.follow_log(log).unwrap();
            for _ in 0..AN_INQUIRY.as_secs() {
                site.run_for(Duration::from_secs(1));
                _ = site.replica("d").cluster.broadcast(&Bytes::from("hello"));
            }
            site.assert_unmoved(&["a", "b"]);
            for host in ["a", "b"] {
                assert_eq!(site.replica(host).senders.contains(&ReplicaId(3)), remains.is_some());
            }
        });
    }
}

#[test]
fn a_learned_roster_ends_when_its_source_is_demoted() {
    Site::test(|site| {
        site.start_with(&founder(0), pair_secrets(0, 0..4), options(&founder(0), &roster_of(1, 0..3)));
        site.start_with(&founder(2), pair_secrets(2, 0..4), options(&founder(2), &roster_of(9, 0..4)));
        site.run_until(AN_INQUIRY, |site| site.stats("a").learned_version == Some(9));
        let demoted = as_standby(founder(2));
        site.commit("a", &CommittedRoster::new(2, [founder(0), founder(1), demoted]));
        site.run_for(AN_INQUIRY);
        site.assert_unmoved(&["a"]);
    });
}

/// Returns roster 9, with replicas 0 and 1 and with 254 others in the simulated network 10.0.0.0/24.
fn crowded_roster() -> CommittedRoster {
    let stranger = |id| Member::new(ReplicaId(id), SocketAddr::from(([10, 0, 0, id], PORT)), Role::Voter, 2);
    CommittedRoster::new(9, (0..2).map(founder).chain((2..=u8::MAX).map(stranger)))
}

#[test]
fn only_a_few_learned_addresses_are_dialed_and_none_outside_the_allow_list() {
    for (allow, dialed) in [("0.0.0.0/0", 16), ("192.168.0.0/16", 0)] {
        Site::test(|site| {
            let roster = roster_of(1, 0..2);
            let mut config = keys_only();
            config.auth.allow = vec![allow.parse().unwrap()];
            site.start_with(&founder(0), config, options(&founder(0), &roster));
            let source = ClusterOptions::new(ReplicaId(1)).roster(roster.nodes(), crowded_roster());
            site.start_with(&founder(1), keys_only(), source);
            site.run_until(AN_INQUIRY, |site| site.stats("a").learned_version == Some(9));
            assert_eq!(site.stats("a").learned.len(), dialed);
        });
    }
}
