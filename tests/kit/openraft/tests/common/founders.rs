//! Founders whose files differ.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::hosts::{Host, Node, StartError};
use super::seeds::for_each_seed;
use super::site::{Groups, Site, change_paths, with_stopped_site};
use crate::logs;
use crate::node::{SECOND, metrics};

const SEEDS: u64 = 6;

/// Starts `host` after `delay` tenths of a second. If its file lists three founders and it still waits after
/// 25 s, the operator corrects that file.
async fn start_and_correct(host: &mut Host, delay: u32) -> Node {
    let delay = delay * SECOND / 10;
    sleep(delay).await;
    if host.founders == 3 {
        let patience = std::mem::replace(&mut host.patience, (25 * SECOND).saturating_sub(delay));
        match host.try_start().await {
            Err(StartError::Waiting) => {}
            started => return started.unwrap(),
        }
        host.patience = patience;
        host.founders = 5;
    }
    host.start().await
}

impl Site {
    /// Returns each distinct membership of the running nodes, as `describe` shows it.
    fn memberships(&self, describe: impl Fn(&Node) -> String) -> BTreeSet<String> {
        self.running().into_iter().map(|n| describe(self.node(n))).collect()
    }
}

fn voters(node: &Node) -> String {
    format!("{:?}", metrics(node.driver()).membership_config.membership().get_joint_config())
}

fn voters_and_addresses(node: &Node) -> String {
    format!("{:?}", metrics(&node.raft).membership_config.membership())
}

#[test]
fn founders_with_random_lists_end_with_one_membership() {
    for_each_seed(SEEDS, |seed| {
        let groups = if seed.is_multiple_of(2) { Groups::One } else { Groups::Two };
        with_stopped_site(5, groups, async move |site| {
            let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
            // The plan has grown from three machines to five, and one or two still have the old file.
            let mut lists = [3, if random.random_bool(0.7) { 3 } else { 5 }, 5];
            lists.shuffle(&mut random);
            for (host, founders) in site.hosts.iter_mut().zip(lists) {
                host.founders = founders;
            }
            // The founders with the old file are cut off for long enough to lose their links.
            let cut_off: Vec<_> = (0..3).filter(|&n| lists[n] == 3 && seed.is_multiple_of(3)).collect();
            let partition = async {
                sleep(3 * SECOND).await;
                change_paths(turmoil::partition, &cut_off);
                sleep(21 * SECOND).await;
                change_paths(turmoil::repair, &cut_off);
            };
            let starts = site.hosts.iter_mut().map(|host| {
                host.lists_ips = random.random_bool(0.3);
                start_and_correct(host, random.random_range(0..10))
            });
            let (started, ()) = tokio::join!(join_all(starts), partition);
            let mut started = started.into_iter();
            site.nodes = std::array::from_fn(|_| started.next());
            sleep(5 * SECOND).await;
            assert_eq!(site.memberships(voters).len(), 1, "{:?}", site.memberships(voters));
            assert!(logs::count("lists other founders") > 0);

            // Each founder keeps its own addresses until the membership next changes.
            site.converge().await;
            site.demote((site.leader().await + 1) % 5).await;
            site.converge().await;
            assert_eq!(site.memberships(voters_and_addresses).len(), 1);
        });
        Ok(())
    });
}
