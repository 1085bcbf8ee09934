//! A new replica joins with the key and one address.

use std::time::Duration;

use replink_tokio::transport::handshake::Secret;
use replink_tokio::turmoil::{join, start_cluster};
use replink_tokio::{CommittedRoster, Config, Join, JoinError, LogRosters, Raw, Received, ReplicaId};

use super::log::{Disk, Log};
use super::recipe::run;
use super::simulation::{
    A_FEW_RECONNECTS, AN_INQUIRY, SimulatedListener, Simulation, address, file, keys_only, voter,
};
use super::world::World;

#[test]
fn replicas_that_join_at_once_through_any_member_get_different_ids() {
    World::test(&[(1, "a"), (2, "b")], |world| {
        let hosts = ["c", "d", "e", "f", "g", "h"];
        for (host, member) in hosts.into_iter().zip(["a", "b"].into_iter().cycle()) {
            world.join(host, member);
        }
        world.run_until(AN_INQUIRY, |world| hosts.iter().all(|host| world.id(host).is_some()));
        world.await_current(&hosts);
        let ids: Vec<_> = world.roster().members().iter().map(|member| member.id.0).collect();
        assert_eq!(ids, [1, 2, 3, 4, 5, 6, 7, 8]);
        let is_linked = |world: &World, host| {
            world
                .log(host)
                .cluster()
                .is_some_and(|cluster| cluster.peers().iter().filter(|peer| peer.is_up).count() == 7)
        };
        world.run_until(A_FEW_RECONNECTS, |world| hosts.iter().all(|host| is_linked(world, host)));
    });
}

#[test]
fn a_joiner_that_crashes_halfway_becomes_one_member() {
    World::test(&[(1, "a")], |world| {
        world.join("b", "a");
        world.run_until(A_FEW_RECONNECTS, |world| world.roster().version() == 2);
        world.restart_on("b", Disk::default());
        world.await_current(&["b"]);
        assert_eq!(world.roster().members().len(), 2);
        assert_eq!(world.id("b"), Some(ReplicaId(2)));
    });
}

#[test]
fn a_joiner_replays_rosters_in_which_another_member_had_its_id() {
    World::test(&[(1, "a"), (2, "b")], |world| {
        world.remove("b");
        world.sim.crash("b");
        world.add(2, "c");
        world.run_for(A_FEW_RECONNECTS);
        assert!(world.is_current("c"));
    });
}

#[test]
fn a_joiner_that_cannot_listen_is_not_added() {
    World::test(&[(1, "a")], |world| {
        world.client("b", async {
            let _occupied = SimulatedListener::bind(address("b").to_string()).await?;
            let outcome = run(&Log::default(), keys_only(), address("b"), Some(address("a"))).await;
            assert!(outcome.is_err());
            Ok(())
        });
        assert_eq!(world.log("a").last_index(), 1);
    });
}

#[test]
fn joiners_link_after_a_full_restart_that_loses_the_commit_index() {
    World::test(&[(1, "a")], |world| {
        let hosts = ["a", "b", "c"];
        world.join_as_voter("b");
        world.join_as_voter("c");
        for host in hosts {
            world.sim.crash(host);
            world.log(host).forget_commit_index();
        }
        for host in hosts {
            world.sim.bounce(host);
        }
        world.elect("c");
        world.run_until(AN_INQUIRY, |world| hosts.iter().all(|host| world.log(host).is_settled()));
        world.await_current(&hosts);
    });
}

#[test]
fn a_refusal_reaches_the_joiner_as_text() {
    World::test(&[(9, "other")], |world| {
        world.sim.host("member", || async {
            let roster = CommittedRoster::new(0, [voter(1, "member", 0)]);
            let (cluster, mut incoming) = start_cluster::<Raw>(file(roster.nodes()), ReplicaId(1), 0).await?;
            cluster.follow_log(LogRosters::new(roster.clone(), roster))?;
            while let Some(Received::Join(request)) = incoming.recv().await {
                let reason = format!("\x1b[2Jno {}", String::from_utf8_lossy(request.data()));
                request.refuse(&reason);
            }
            Ok(())
        });
        world.client("joiner", async {
            let error =
                join(&keys_only(), Join::new(address("joiner"), address("member")).data("ticket")).await;
            assert_eq!(error, Err(JoinError::Refused("\x1b[2Jno ticket".into())));
            assert!(error.unwrap_err().to_string().ends_with(r"\u{1b}[2Jno ticket"));
            Ok(())
        });
    });
}

#[test]
fn a_join_needs_the_key_and_a_member_that_has_opted_in() {
    World::test(&[(1, "a")], |world| {
        world.sim.host("plain", || async {
            let (cluster, _incoming) =
                start_cluster::<Raw>(file([voter(1, "plain", 0)]), ReplicaId(1), 0).await?;
            cluster.stopped().await;
            Ok(())
        });
        world.client("joiner", async {
            let request =
                |member| Join::new(address("joiner"), address(member)).timeout(Duration::from_secs(3));
            let error = join(&keys_only(), request("plain")).await.unwrap_err().to_string();
            assert!(error.contains("has not called follow_log"), "{error}");

            let builder = Config::builder("orders").node(ReplicaId(0), address("unused"));
            let keyless = builder
                .shared_secret(Secret::new(b"another-secret-for-tests-32-bytes-or-more".to_vec())?)
                .build()?;
            let error = join(&keyless, request("a")).await.unwrap_err().to_string();
            assert!(error.contains("unknown_key"), "{error}");
            Ok(())
        });
        assert_eq!(world.roster().version(), 1);
    });
}
