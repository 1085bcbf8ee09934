//! A replica that is catching up neither campaigns nor votes. Each of the first three tests fails without
//! that rule.

use replink_tokio::{NotServing, ReplicaId, Role};

use super::election::ELECTION_TIMEOUT;
use super::simulation::{AN_INQUIRY, Simulation};
use super::world::{World, promote};

const FOUNDERS: [(u8, &str); 3] = [(1, "a"), (2, "b"), (3, "c")];

/// Has `host` join through "a" with an empty disk, and stalls it after this many entries.
fn join_and_stall(world: &mut World, host: &'static str, entries: usize) {
    world.join(host, "a");
    world.log(host).stall_after(Some(entries));
    world.run_until(AN_INQUIRY, |world| {
        world.id(host).is_some() && world.log(host).last_index() == entries as u64
    });
}

/// Runs for many election timeouts, and checks that no host wins one.
#[track_caller]
fn assert_no_leader(world: &mut World, hosts: &[&str]) {
    let end = world.sim.elapsed() + 10 * ELECTION_TIMEOUT;
    while world.sim.elapsed() < end {
        world.sim.step().unwrap();
        for host in hosts {
            assert!(!world.log(host).leads(), "{host} leads with an incomplete log:\n{}", world.describe());
        }
    }
}

/// Lets the stalled hosts continue. They must find "a", which has to win an election of its own accord.
fn resume(world: &mut World, hosts: &[&str]) {
    for host in hosts {
        world.log(host).stall_after(None);
    }
    world.sim.bounce("a");
    world.await_current(hosts);
}

#[test]
fn joiners_that_are_a_majority_of_a_roster_from_before_a_restore_elect_nobody() {
    World::test(&FOUNDERS, |world| {
        world.sim.crash("b");
        world.sim.crash("c");
        world.found(1, "a", world.log("a").disk());
        join_and_stall(world, "b", 1);
        join_and_stall(world, "c", 1);
        assert_eq!([world.id("b"), world.id("c")], [Some(ReplicaId(2)), Some(ReplicaId(3))]);

        world.sim.crash("a");
        assert_no_leader(world, &["b", "c"]);
        world.sim.bounce("b");
        world.sim.bounce("c");
        assert_no_leader(world, &["b", "c"]);
        resume(world, &["b", "c"]);
    });
}

/// `may_serve` gives only one reason, so a log cannot learn from it that it is catching up.
#[test]
fn a_contested_joiner_that_is_the_sole_voter_of_an_old_roster_does_not_elect_itself() {
    World::test(&[(2, "b")], |world| {
        let backup = world.log("b").disk();
        world.add(9, "leftover");
        world.sim.crash("b");
        world.found(1, "a", backup);
        join_and_stall(world, "b", 1);
        assert_eq!(world.id("b"), Some(ReplicaId(2)));

        world.sim.crash("a");
        assert_no_leader(world, &["b"]);
        assert_eq!(world.log("b").cluster().unwrap().may_serve(), Err(NotServing::Contested));
        resume(world, &["b"]);
    });
}

#[test]
fn a_stale_voter_gets_no_vote_from_a_joiner_that_has_the_id_of_a_former_voter() {
    World::test(&FOUNDERS, |world| {
        world.sim.crash("c");
        world.commit(|members, _| members[1].role = Role::Standby);
        join_and_stall(world, "b", 0);

        world.sim.crash("a");
        world.sim.bounce("c");
        assert_no_leader(world, &["c"]);
        resume(world, &["b", "c"]);
    });
}

/// The rule asks whether the joiner has stored its roster. If it asked for the commit, this cluster would
/// never have a leader.
#[test]
fn a_joiner_votes_although_it_has_forgotten_that_its_join_is_committed() {
    World::test(&[(1, "a")], |world| {
        world.join("b", "a");
        world.await_current(&["b"]);
        world.sim.crash("b");
        world.log("b").forget_commit_index();
        world.commit(|members, _| promote(members, "b"));
        world.sim.bounce("a");
        world.sim.bounce("b");
        world.await_current(&["b"]);
    });
}

#[test]
fn joiners_that_have_caught_up_replace_a_lost_leader() {
    World::test(&[(1, "a")], |world| {
        world.join_as_voter("b");
        world.join_as_voter("c");
        world.sim.crash("a");
        world.run_until(AN_INQUIRY, |world| world.log("b").leads() || world.log("c").leads());
    });
}
