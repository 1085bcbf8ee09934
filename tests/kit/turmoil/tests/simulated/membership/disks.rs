//! The recipe survives lost disks, backups, new foundings and processes that are left over from before.

use std::time::Duration;

use replink_tokio::{NotServing, ReplicaId, Role};

use super::log::{Disk, Log};
use super::recipe::{found, restore};
use super::simulation::{AN_INQUIRY, Simulation, address, keys_only, voter};
use super::world::{World, promote};

const FOUNDERS: [(u8, &str); 3] = [(1, "a"), (2, "b"), (3, "c")];
const HOSTS: [&str; 3] = ["a", "b", "c"];

#[test]
fn a_wiped_founder_founds_nothing() {
    World::test(&FOUNDERS, |world| {
        world.restart_on("c", Disk::default());
        let error = world.await_outcome("c").unwrap_err();
        assert!(error.contains("the disk is empty"), "{error}");
    });
}

#[test]
fn founding_needs_an_empty_disk_and_restoring_needs_a_complete_one() {
    let founder = Log::default();
    assert!(restore(&founder, ReplicaId(1), address("a")).is_err());
    found(&founder, ReplicaId(1), address("a")).unwrap();
    let identity = founder.load_identity().unwrap();
    let without_entries = Log::default();
    without_entries.save_identity(&identity);

    for log in [&founder, &without_entries] {
        let error = found(log, ReplicaId(1), address("a")).unwrap_err().to_string();
        assert!(error.contains("belongs to one already"), "{error}");
    }
    let error = restore(&without_entries, ReplicaId(1), address("a")).unwrap_err().to_string();
    assert!(error.contains("ends at entry 0"), "{error}");

    restore(&founder, ReplicaId(5), address("b")).unwrap();
    assert_eq!(founder.committed_roster().members(), [voter(5, "b", 2)]);
    assert_ne!(founder.committed_roster().history(), identity.roster().history());
}

#[test]
fn a_wiped_voter_is_refused_until_it_has_been_removed() {
    World::test(&FOUNDERS, |world| {
        world.join("c", "b");
        let error = world.await_outcome("c").unwrap_err();
        assert!(error.contains("voter 3 has lost its disk"), "{error}");

        world.remove("c");
        world.join_as_voter("c");
        assert_eq!(world.id("c"), Some(ReplicaId(4)));
    });
}

#[test]
fn a_wiped_standby_is_refused_once_its_promotion_is_stored() {
    World::test(&[(1, "a"), (2, "b")], |world| {
        world.join("c", "a");
        world.await_current(&["c"]);
        world.sim.crash("b"); // Nothing commits without it.
        world.log("a").append(|members, _| promote(members, "c"));
        world.restart_on("c", Disk::default());
        let error = world.await_outcome("c").unwrap_err();
        assert!(error.contains("voter 3 has lost its disk"), "{error}");
        assert_eq!(world.roster().get(ReplicaId(3)).unwrap().role, Role::Standby);
    });
}

#[test]
fn a_wiped_founder_that_is_made_to_found_again_is_contested() {
    World::test(&FOUNDERS, |world| {
        world.elect("b");
        let roster = world.roster();
        world.found(1, "a", Disk::default());
        world.run_for(AN_INQUIRY);
        assert!(world.stats("a").is_contested);
        assert_eq!(world.log("a").cluster().unwrap().may_serve(), Err(NotServing::Contested));
        for host in ["b", "c"] {
            assert_eq!(world.outcome(host), None);
            assert_eq!(world.log(host).committed_roster(), roster);
            assert_eq!(world.stats(host).other_history, [ReplicaId(1)]);
            assert!(!world.stats(host).is_contested);
        }
    });
}

#[test]
fn a_standby_from_a_backup_catches_up() {
    World::test(&FOUNDERS, |world| {
        world.join("standby", "a");
        world.await_current(&["standby"]);
        let backup = world.log("standby").disk();
        world.add(9, "leader");
        world.elect("leader");
        world.remove("a");
        world.await_current(&["standby"]);
        world.restart_on("standby", backup);
        world.await_current(&["standby"]);
    });
}

#[test]
fn a_backup_of_a_replaced_voter_stops() {
    World::test(&FOUNDERS, |world| {
        let backup = world.log("c").disk();
        world.sim.crash("c");
        world.remove("c");
        world.join_as_voter("c");
        world.restart_on("c", backup);
        assert_eq!(world.await_outcome("c"), Ok(()));
    });
}

#[test]
fn a_cluster_whose_addresses_have_all_changed_keeps_its_history() {
    World::test(&FOUNDERS, |world| {
        let moves = [(1, "a", "x"), (2, "b", "y"), (3, "c", "z")];
        for (_, old, new) in moves {
            world.sim.crash(old);
            world.start(new, world.log(old).disk(), keys_only(), None);
            for (id, _, host) in moves {
                world.log(new).override_address(ReplicaId(id), address(host));
            }
        }
        world.elect("x");
        world.run_for(AN_INQUIRY);
        world.commit(|members, _| {
            for (member, (_, _, host)) in members.iter_mut().zip(moves) {
                member.address = address(host);
            }
        });
        world.await_current(&["x", "y", "z"]);
    });
}

/// Lets "leftover" become the leader and remove "c". Then turns the founders off, and returns their earlier
/// backups.
fn diverge_from_backups(world: &mut World) -> [Disk; 3] {
    let backups = HOSTS.map(|host| world.log(host).disk());
    world.add(9, "leftover");
    world.elect("leftover");
    world.remove("c");
    for host in HOSTS {
        world.sim.crash(host);
    }
    backups
}

#[test]
fn a_leftover_stays_out_of_a_new_history() {
    for is_restored in [true, false] {
        World::test(&FOUNDERS, |world| {
            let [backup, ..] = diverge_from_backups(world);
            let discarded = world.roster();
            world.found(1, "a", if is_restored { backup } else { Disk::default() });
            world.run_for(AN_INQUIRY);
            assert!(world.stats("a").is_contested, "a sole voter has nobody to stand by it");

            world.join_as_voter("b");
            world.join_as_voter("c");
            world.run_for(AN_INQUIRY);
            for host in HOSTS {
                assert!(world.is_current(host));
                assert_eq!(world.stats(host).learned_version, None);
                assert!(!world.stats(host).is_contested);
            }
            assert_eq!(world.stats("a").other_history, [ReplicaId(9)]);
            assert!(world.stats("leftover").other_history.contains(&ReplicaId(1)));
            assert_eq!(world.outcome("leftover"), None);
            assert_eq!(world.log("leftover").committed_roster(), discarded);
        });
    }
}

#[test]
fn a_leftover_leader_that_has_a_link_does_not_overwrite_a_new_history() {
    World::test(&FOUNDERS, |world| {
        world.elect("b");
        world.found(1, "a", Disk::default());
        world.run_for(Duration::from_secs(1));
        world.commit(|members, _| members.push(voter(2, "b", 0)));
        let roster = world.roster();
        world.run_for(AN_INQUIRY);
        assert!(world.log("a").cluster().unwrap().peers()[0].is_up);
        assert_eq!(world.roster(), roster);
        assert_eq!(world.log("b").last_index(), 1);
        assert!(world.stats("a").is_contested);
    });
}

#[test]
fn a_majority_of_plain_copies_refutes_a_leftover() {
    World::test(&FOUNDERS, |world| {
        let backups = diverge_from_backups(world);
        for (host, backup) in HOSTS.into_iter().zip(backups) {
            world.restart_on(host, backup);
        }
        world.elect("a");
        world.run_for(2 * AN_INQUIRY);
        for host in HOSTS {
            assert!(world.is_current(host));
            assert_eq!(world.log(host).last_index(), 1);
        }
        assert_eq!(world.stats("a").other_history, [ReplicaId(9)]);
    });
}

/// The manual describes this limit. The replica cannot tell the leftover from the cluster's present leader.
#[test]
fn a_minority_of_plain_copies_follows_a_leftover() {
    World::test(&FOUNDERS, |world| {
        let [backup, ..] = diverge_from_backups(world);
        world.restart_on("a", backup);
        world.await_current(&["a"]);
    });
}
