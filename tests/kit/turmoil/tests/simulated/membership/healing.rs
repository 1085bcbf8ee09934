//! A replica returns after the membership has changed.

use std::time::Duration;

use replink_tokio::turmoil::start_cluster;
use replink_tokio::{Bytes, CommittedRoster, LogRosters, Raw, Received, ReplicaId, Standing};
use tokio::time::{sleep, timeout};

use super::simulation::{AN_INQUIRY, Simulation, address, file, keys_only, voter};
use super::world::World;

/// A message of the toy log that changes nothing.
const NO_ENTRIES: &str = r#"[null, 0, {"Stored": 0}]"#;

#[test]
fn a_stale_replica_finds_a_leader_that_joined_while_it_was_down() {
    for (stale, leader) in [(1, 4), (9, 4)] {
        World::test(&[(2, "b"), (3, "c"), (stale, "stale")], |world| {
            world.sim.crash("stale");
            world.add(leader, "leader");
            world.elect("leader");
            world.run_for(Duration::from_secs(10));
            world.sim.bounce("stale");
            world.await_current(&["stale"]);
        });
    }
}

#[test]
fn a_stale_replica_finds_members_at_their_new_addresses() {
    World::test(&[(2, "b"), (3, "c"), (1, "stale")], |world| {
        world.sim.crash("stale");
        world.commit(|members, _| members[1].address = address("moved"));
        world.sim.crash("b");
        world.start("moved", world.log("b").disk(), keys_only(), None);
        world.elect("moved");
        world.run_for(Duration::from_secs(10));
        world.sim.bounce("stale");
        world.await_current(&["stale"]);
    });
}

/// Replaces the replicas at "b" and "c" by two others.
fn replace_the_others(world: &mut World) {
    world.add(5, "e");
    world.add(6, "f");
    world.await_current(&["e"]);
    world.elect("e");
    for host in ["b", "c"] {
        world.remove(host);
        world.sim.crash(host);
    }
    world.await_current(&["e", "f"]);
}

#[test]
fn a_replica_returns_after_every_other_member_was_replaced() {
    World::test(&[(2, "b"), (3, "c"), (1, "stale")], |world| {
        world.sim.crash("stale");
        replace_the_others(world);
        // The members cannot announce themselves, because they do not reach this replica at the address that
        // they know.
        world.commit(|members, _| members[0].address = address("unreachable"));
        world.await_current(&["e", "f"]);
        world.sim.bounce("stale");
        world.run_for(AN_INQUIRY);
        assert!(!world.is_current("stale"));

        world.add_to_file("stale", voter(200, "f", 0)); // The id in the file does not matter.
        world.sim.bounce("stale");
        world.await_current(&["stale"]);
    });
}

#[test]
fn a_replica_that_was_removed_while_it_was_away_is_told_so() {
    for is_id_reused in [false, true] {
        for id in [1, 9] {
            World::test(&[(2, "b"), (3, "c"), (id, "removed")], |world| {
                world.sim.crash("removed");
                world.remove("removed");
                if is_id_reused {
                    world.add(id, "successor");
                }
                world.await_current(&["b", "c"]);
                world.sim.bounce("removed");
                assert_eq!(world.await_outcome("removed"), Ok(()));
                if is_id_reused {
                    world.await_current(&["successor"]);
                }
            });
        }
    }
}

#[test]
fn a_replica_stops_once_it_has_committed_its_own_removal() {
    World::test(&[(1, "a"), (2, "b"), (3, "c")], |world| {
        world.remove("a");
        assert_eq!(world.await_outcome("a"), Ok(()));

        // No peer is left to tell it again.
        world.sim.crash("b");
        world.sim.crash("c");
        world.sim.bounce("a");
        world.run_for(Duration::from_millis(100));
        assert_eq!(world.await_outcome("a"), Ok(()));
    });
}

#[test]
fn a_learned_member_exchanges_messages_but_is_no_peer_and_expires() {
    World::test(&[(2, "b"), (3, "c")], |world| {
        world.commit(|members, version| members.push(voter(1, "stale", version)));
        let first = world.roster();
        world.add(4, "leader");
        world.elect("leader");
        world.client("stale", async move {
            let (cluster, mut incoming) = start_cluster::<Raw>(file(first.nodes()), ReplicaId(1), 0).await?;
            assert_eq!(cluster.follow_log(LogRosters::new(first.clone(), first))?, Standing::Member);
            while !matches!(incoming.recv().await, Some(Received::Message(ReplicaId(4), _))) {}
            drop(incoming);
            let learned = || cluster.stats().membership.unwrap().learned.len();

            sleep(Duration::from_secs(70)).await; // The members confirm their roster meanwhile.
            cluster.send(ReplicaId(4), &Bytes::from(NO_ENTRIES)).await?;
            assert_eq!(
                cluster.peers().iter().map(|peer| peer.id).collect::<Vec<_>>(),
                [ReplicaId(2), ReplicaId(3)]
            );
            assert_eq!((cluster.stats().peers.len(), learned()), (2, 1));
            assert!(cluster.broadcast(&Bytes::from(NO_ENTRIES)).is_empty());

            for host in ["b", "c", "leader"] {
                turmoil::partition("stale", host);
            }
            sleep(Duration::from_secs(61)).await;
            assert_eq!(learned(), 0);
            Ok(())
        });
    });
}

#[test]
fn a_member_gets_the_reply_to_its_request_to_leave() {
    World::test(&[(9, "other")], |world| {
        let both = CommittedRoster::new(1, [voter(1, "leaving", 0), voter(2, "leader", 0)]);
        let rest = CommittedRoster::new(2, [voter(2, "leader", 0)]);
        let (before, after) = (both.clone(), rest.clone());
        world.sim.client("leader", async move {
            let (cluster, mut incoming) = start_cluster::<Raw>(file(before.nodes()), ReplicaId(2), 0).await?;
            cluster.follow_log(LogRosters::new(before.clone(), before))?;
            loop {
                if let Some(Received::Request(_, responder)) = incoming.recv().await {
                    cluster.follow_log(LogRosters::new(after.clone(), after))?;
                    sleep(Duration::from_secs(1)).await;
                    responder.reply(&Bytes::from("removed")).await?;
                    break cluster.shutdown(Duration::from_secs(5)).await;
                }
            }
            Ok(())
        });
        world.client("leaving", async move {
            let (cluster, _incoming) = start_cluster::<Raw>(file(both.nodes()), ReplicaId(1), 0).await?;
            cluster.follow_log(LogRosters::new(both.clone(), both))?;
            cluster.wait_for_peer(ReplicaId(2)).await?;
            let mut reply = cluster.request(ReplicaId(2), &Bytes::from("leave")).into_future();
            assert!(timeout(Duration::from_millis(500), &mut reply).await.is_err());
            assert!(cluster.set_members(rest.nodes()).is_err());
            assert_eq!(cluster.follow_log(LogRosters::new(rest.clone(), rest))?, Standing::Absent);
            assert_eq!(reply.await?, "removed");
            Ok(())
        });
    });
}
