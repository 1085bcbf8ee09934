//! Seeded runs in which founders start with different files, and a node later loses its disk.
//!
//! The seed also chooses the number of groups, how the other nodes arrive, demotions, changes of the leader,
//! and whether the wiped node reaches only a stale replica.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::hosts::{Host, Node, StartError};
use super::seeds::for_each_seed;
use super::site::{Groups, Site, change_paths, with_stopped_site};
use crate::logs;
use crate::node::{SECOND, metrics};

const SEEDS: u64 = 40;

/// What a seed chooses before the first start.
#[derive(Clone, Copy)]
struct Plan {
    groups: Groups,
    /// Three or five. With three, hosts 3 and 4 arrive later.
    founders: u8,
}

impl Plan {
    /// Returns the number of founders in a file from before the plan was changed.
    fn outdated_founders(self) -> u8 {
        if self.founders == 3 { 5 } else { 3 }
    }
}

/// Starts `host` after `delay`. If its file is outdated and it still waits at `corrected_at`, the operator
/// corrects that file.
async fn start_and_correct(host: &mut Host, plan: Plan, delay: Duration, corrected_at: Duration) -> Node {
    sleep(delay).await;
    if host.founders != plan.founders {
        let patience = std::mem::replace(&mut host.patience, corrected_at.saturating_sub(delay));
        match host.try_start().await {
            Err(StartError::Waiting) => {}
            started => return started.unwrap(),
        }
        host.patience = patience;
        host.founders = plan.founders;
    }
    host.start().await
}

/// Checks that `describe` shows the same membership on every running node.
fn assert_one_membership(site: &Site, describe: fn(&Node) -> String) {
    let memberships: BTreeSet<_> = site.running().into_iter().map(|n| describe(site.node(n))).collect();
    assert_eq!(memberships.len(), 1, "the cluster has several memberships: {memberships:?}");
}

fn voters(node: &Node) -> String {
    format!("{:?}", metrics(node.driver()).membership_config.membership().get_joint_config())
}

fn voters_and_addresses(node: &Node) -> String {
    format!("{:?}", metrics(&node.raft).membership_config.membership())
}

/// Starts the founders, of which up to two have an outdated file.
async fn found(site: &mut Site, plan: Plan, random: &mut Xoshiro256PlusPlus) {
    let count = *[0, 1, 2, 2].choose(random).unwrap();
    let outdated: Vec<usize> = [0, 1, 2].sample(random, count).copied().collect();
    for &n in &outdated {
        site.hosts[n].founders = plan.outdated_founders();
    }
    // Those founders may be cut off for long enough to lose their links.
    let is_cut_off = count > 0 && random.random_bool(0.3);
    let partition = async {
        if is_cut_off {
            sleep(3 * SECOND).await;
            change_paths(turmoil::partition, &outdated);
            sleep(21 * SECOND).await;
            change_paths(turmoil::repair, &outdated);
        }
    };
    let corrected_at = if is_cut_off { 25 * SECOND } else { 7 * SECOND };
    let starts = site.hosts[..plan.founders.into()].iter_mut().map(|host| {
        host.lists_ips = random.random_bool(0.3);
        start_and_correct(host, plan, random.random_range(0..10) * SECOND / 10, corrected_at)
    });
    let (started, ()) = tokio::join!(join_all(starts), partition);
    let mut started = started.into_iter();
    site.nodes = std::array::from_fn(|_| started.next());
    sleep(3 * SECOND).await;
    assert_one_membership(site, voters);
    assert_eq!(logs::count("lists other founders") > 0, count > 0);
    site.write_first_entries().await;
}

/// Makes learners of the hosts that are no founders.
async fn add_other_hosts(site: &mut Site, plan: Plan, random: &mut Xoshiro256PlusPlus) {
    let do_join = random.random_bool(0.75);
    for n in plan.founders.into()..5 {
        if do_join {
            site.join(n).await;
        } else {
            site.add_learner(n).await;
            site.start(n).await;
        }
    }
    site.converge().await;
}

/// One voter is down while the membership changes, and another loses its disk and runs its usual command.
async fn lose_a_disk(site: &mut Site, plan: Plan, random: &mut Xoshiro256PlusPlus) {
    // The voters that `stale` will remember.
    let leader = site.leader().await;
    let mut followers: Vec<usize> = (0..plan.founders.into()).filter(|&n| n != leader).collect();
    followers.shuffle(random);
    let (follower, other) = (followers[0], followers[1]);
    let (stale, third) = if random.random_bool(0.4) { (leader, other) } else { (other, leader) };
    let wiped = match plan {
        Plan { founders: 5, .. } => follower,
        Plan { groups: Groups::One, .. } => *[3, 4, follower].choose(random).unwrap(),
        // The driving group cannot spare a second of its three voters.
        Plan { groups: Groups::Two, .. } => random.random_range(3..5),
    };
    site.set_voters(&[stale, third, if random.random_bool(0.8) { wiped } else { follower }]).await;
    site.converge().await;
    // Each founder has kept its own addresses until this change.
    assert_one_membership(site, voters_and_addresses);
    site.stop(stale).await;
    // Five voters have a majority without the stale one and the wiped one.
    site.set_voters(&[0, 1, 2, 3, 4]).await;
    site.converge().await;
    site.wipe(wiped).await;
    match random.random_range(0..3) {
        0 => site.demote(wiped).await,
        // The manual forbids a removed node's ID, and the guard against it does not cover a deposed leader.
        1 if plan.groups == Groups::Two || stale != leader => site.leave_group(wiped).await,
        _ => {}
    }
    if random.random_bool(0.7) {
        site.restart_leader().await;
    }
    if random.random_bool(0.7) {
        site.depose_roster_leader().await;
    }

    let has_stale_contact = random.random_bool(0.3);
    let contact = site.hosts[if has_stale_contact { stale } else { third }].n;
    let host = &mut site.hosts[wiped];
    host.patience = 8 * SECOND;
    host.contact = host.contact.and(Some(contact));
    if random.random_bool(0.3) {
        host.founders = plan.outdated_founders();
    }
    if has_stale_contact {
        change_paths(turmoil::partition, &[wiped, stale]);
        site.start(stale).await;
        let started = site.try_start(wiped).await;
        assert!(started.is_err(), "a replica without a majority has let an empty log in");
        change_paths(turmoil::repair, &[wiped, stale]);
    } else {
        // Whether it starts does not matter, so long as `stale` acknowledges no write.
        let _ = site.return_beside(wiped, stale).await;
    }

    site.hosts[wiped].patience = 30 * SECOND;
    site.join_with_new_id(wiped).await;
    site.promote(wiped).await;
}

#[test]
fn the_history_is_linearizable_under_random_faults_with_different_files_and_lost_disks() {
    for_each_seed(SEEDS, |seed| {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let groups = if seed.is_multiple_of(2) { Groups::One } else { Groups::Two };
        let plan = Plan { groups, founders: if seed % 6 < 4 { 3 } else { 5 } };
        with_stopped_site(plan.founders, groups, async move |site| {
            found(site, plan, &mut random).await;
            add_other_hosts(site, plan, &mut random).await;
            lose_a_disk(site, plan, &mut random).await;
        });
        Ok(())
    });
}
