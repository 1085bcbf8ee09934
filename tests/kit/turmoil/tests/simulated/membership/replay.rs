//! Replicas that replay their logs, or that learn of a commit late (I-12, I-13, I-14).

use replink_tokio::{ClusterOptions, CommittedRoster, HistoryId, LogRosters, NotServing, ReplicaId};

use super::simulation::{A_FEW_RECONNECTS, AN_INQUIRY, Simulation, keys_only, voter};
use super::site::{HOSTS, Site, as_standby, founder, roster_of, settled};

fn start_with_log(site: &mut Site, id: u8, log: LogRosters) {
    site.start_with(&founder(id), keys_only(), ClusterOptions::new(ReplicaId(id)).follow_log(log));
}

#[test]
fn wiped_voters_that_are_a_majority_of_an_old_roster_find_their_cluster() {
    for wiped in [1, 2] {
        Site::test(|site| {
            let present = roster_of(9, 0..5);
            site.start(&founder(4), &present);
            for id in 0..wiped {
                start_with_log(site, id, settled(&roster_of(1, 0..wiped)).catching_up(true));
            }
            site.run_for(AN_INQUIRY);
            for host in &HOSTS[..usize::from(wiped)] {
                assert!(site.has_link(host, 4));
                assert_eq!(site.stats(host).other_history, []);
                let cluster = site.replica(host).cluster;
                assert_eq!(cluster.may_serve(), Err(NotServing::CatchingUp));
                cluster.follow_log(settled(&present)).unwrap();
                assert_eq!(cluster.may_serve(), Ok(()));
            }
        });
    }
}

#[test]
fn a_sole_voter_with_its_whole_log_neither_follows_a_leftover_nor_serves() {
    Site::test(|site| {
        start_with_log(site, 0, settled(&roster_of(1, [0])));
        site.start(&founder(1), &roster_of(9, 0..3));
        site.run_for(AN_INQUIRY);
        site.assert_unmoved(&["a"]);
        assert_eq!(site.replica("a").cluster.may_serve(), Err(NotServing::Contested));
    });
}

#[test]
fn a_roster_from_before_a_restore_changes_neither_the_history_nor_the_links() {
    Site::test(|site| {
        let restored = roster_of(9, 0..2).with_history(HistoryId::new(2));
        site.start(&founder(0), &restored);
        site.start_with(
            &founder(1),
            keys_only(),
            ClusterOptions::new(ReplicaId(1)).joined_in(restored.clone()),
        );
        // The discarded history had the joiner's id at its address too, and the leader's id elsewhere.
        let discarded =
            CommittedRoster::new(3, [voter(0, "lost", 0), founder(1)]).with_history(HistoryId::new(1));
        site.replica("b").cluster.follow_log(settled(&discarded)).unwrap();
        site.run_for(AN_INQUIRY);
        assert!(site.has_link("b", 0));
        assert_eq!(site.stats("b").roster, restored);
        assert_eq!(site.stats("a").other_history, []);
        assert_eq!(site.replica("b").cluster.may_serve(), Err(NotServing::CatchingUp));

        site.replica("b").cluster.follow_log(settled(&roster_of(10, 0..2))).unwrap();
        site.run_for(A_FEW_RECONNECTS);
        assert_eq!(site.stats("b").roster, roster_of(10, 0..2).with_history(restored.history()));
    });
}

#[test]
fn a_removal_that_the_followers_learn_of_late_raises_no_alarm() {
    for is_pending_shown in [true, false] {
        Site::test(|site| {
            let before = CommittedRoster::new(1, (0..3).map(founder).chain([as_standby(founder(3))]));
            let after = roster_of(2, 0..3);
            site.start_all(&before);
            if is_pending_shown {
                for host in ["b", "c"] {
                    site.replica(host)
                        .cluster
                        .follow_log(LogRosters::new(after.clone(), before.clone()))
                        .unwrap();
                }
            }
            site.commit("a", &after);
            site.run_for(2 * AN_INQUIRY);
            assert_eq!(site.replica("d").removals == [2], is_pending_shown);

            site.commit("b", &after);
            site.commit("c", &after);
            site.run_until(AN_INQUIRY, |site| site.replica("d").removals == [2]);
            assert_eq!(site.replica("d").cluster.may_serve(), Err(NotServing::Removed));
            for host in &HOSTS[..4] {
                assert_eq!(site.stats(host).other_history, []);
            }
        });
    }
}
