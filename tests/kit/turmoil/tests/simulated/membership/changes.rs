//! Links, majorities and joins while the replicas disagree about a change.

use std::time::Duration;

use replink_tests::warnings::Warnings;
use replink_tokio::transport::NodeOptions;
use replink_tokio::transport::frame::Command;
use replink_tokio::transport::mesh::CommandPolicy;
use replink_tokio::turmoil::join;
use replink_tokio::{
    Bytes, Cluster, ClusterOptions, CommittedRoster, Config, Join, JoinError, ReplicaId, Role,
};
use tokio::time::sleep;

use super::simulation::{A_FEW_RECONNECTS, AN_INQUIRY, Simulation, address, keys_only, shared_key, voter};
use super::site::{Site, add_pair_secrets, as_standby, founder, options, pair_secrets, roster_of};

#[test]
fn joiners_link_although_no_join_is_known_to_be_committed() {
    Site::test(|site| {
        let latest = [founder(0), voter(1, "b", 2), voter(2, "c", 4)];
        for member in &latest {
            let options = ClusterOptions::new(member.id);
            site.start_with(member, keys_only(), options.roster(latest.clone(), roster_of(1, [0])));
        }
        let links = [("a", 1), ("a", 2), ("b", 2)];
        site.run_until(A_FEW_RECONNECTS, |site| links.iter().all(|&(host, peer)| site.has_link(host, peer)));
    });
}

#[test]
fn a_leader_reaches_a_replica_that_has_missed_its_promotion() {
    Site::test(|site| {
        let standby = as_standby(founder(3));
        let stale = CommittedRoster::new(2, (0..3).map(founder).chain([standby]));
        let current = roster_of(3, 0..4);
        for member in current.members() {
            let roster = if member.id == ReplicaId(1) { &stale } else { &current };
            let policy = CommandPolicy::default().deny(Role::Standby, Command::REQUEST);
            let options = ClusterOptions::from(NodeOptions::new(member.id).commands(policy));
            site.start_with(member, keys_only(), options.roster(roster.nodes(), roster.clone()));
        }
        site.ask("d", |leader| async move {
            while leader.request(ReplicaId(1), &Bytes::from("append")).await.is_err() {
                sleep(Duration::from_millis(100)).await;
            }
            true
        });
    });
}

#[test]
fn a_missing_pair_secret_costs_only_that_link() {
    let warnings = Warnings::of(|| {
        Site::test(|site| {
            for id in 0..2 {
                site.start_with(
                    &founder(id),
                    pair_secrets(id, 0..3),
                    options(&founder(id), &roster_of(1, [id])),
                );
            }
            for host in ["a", "b"] {
                site.commit(host, &roster_of(2, [0, 1, 3]));
            }
            site.run_until(A_FEW_RECONNECTS, |site| site.has_link("a", 1));
            site.run_for(A_FEW_RECONNECTS);
        });
    });
    assert!(warnings.iter().any(|warning| warning.contains("no_pair_secret")), "{warnings:#?}");
}

#[test]
fn a_joiner_with_the_shared_key_is_refused_where_pair_secrets_are_in_use() {
    Site::test(|site| {
        let config = add_pair_secrets(Config::builder("orders").accept_secret(shared_key()), 0, [1]);
        site.start_with(&founder(0), config, options(&founder(0), &roster_of(1, [0])));
        site.client("joiner", async {
            let error = join(&keys_only(), Join::new(address("joiner"), address("a"))).await.unwrap_err();
            assert!(error.to_string().contains("give the new replica a pair file"), "{error}");
            Ok(())
        });
    });
}

#[test]
fn refused_joins_do_not_fill_the_log() {
    const JOINS: usize = 60;
    Site::test(|site| {
        site.start(&founder(0), &roster_of(1, [0]));
        let warnings = Warnings::of(|| {
            site.client("joiner", async {
                for _ in 0..JOINS {
                    let result = join(&keys_only(), Join::new(address("joiner"), address("a"))).await;
                    assert_eq!(result, Err(JoinError::Refused("it was removed".into())));
                }
                Ok(())
            });
        });
        assert!((1..=JOINS / 2).contains(&warnings.len()), "{warnings:#?}");
    });
}

async fn has_majority(cluster: Cluster) -> bool {
    cluster.request_all(&Bytes::from("entry")).majority(|_, reply| reply == "stored").await.is_ok()
}

#[test]
fn only_one_side_of_a_partition_has_a_majority_while_two_voters_are_added() {
    Site::test(|site| {
        let committed = roster_of(1, 0..3);
        for id in 0..5 {
            let linked = roster_of(2, if id == 1 || id == 2 { 0..3 } else { 0..5 }).nodes();
            let options = ClusterOptions::new(ReplicaId(id)).roster(linked, committed.clone());
            site.start_with(&founder(id), keys_only(), options);
        }
        site.run_until(AN_INQUIRY, |site| {
            (1..5).all(|peer| site.has_link("a", peer)) && site.has_link("b", 2)
        });
        site.run_for(Duration::from_secs(1));
        assert!(site.ask("a", has_majority));

        for old in ["b", "c"] {
            site.sim.partition("a", old);
        }
        assert!(!site.ask("a", has_majority));
        assert!(site.ask("b", has_majority));
    });
}
