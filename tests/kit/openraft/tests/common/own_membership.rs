//! Servers with two groups and the directory `InConfig`, which change their members with openraft's own
//! calls. The test is host 9.

use std::collections::BTreeMap;

use adapter::{Discovery, Group, InConfig, Network, Replica};
use replink_tokio::turmoil::start_cluster;
use replink_tokio::{Cluster, Config, ReplicaId};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use crate::logs;
use crate::node::{
    Disk, LATENCY, Raft, SECOND, address, config, leads, metrics, node_id, run_host, run_test, simulation,
    until,
};
use crate::version::raft_config;

/// Each node's number, which is its slot, and its host.
type Places = &'static [(u8, u8)];

const ONE: Places = &[(0, 0)];
const TWO: Places = &[(0, 0), (1, 1)];
const THREE: Places = &[(0, 0), (1, 1), (2, 2)];

/// Node 3 has replaced node 2 on its host.
const REPLACED: Places = &[(0, 0), (1, 1), (3, 2)];

fn file(places: Places) -> Config {
    let nodes = places.iter().fold(config(0), |config, &(n, host)| config.node(ReplicaId(n), address(host)));
    nodes.build().unwrap()
}

fn table(places: Places) -> InConfig<u128> {
    InConfig::new(&file(places), places.iter().map(|&(n, _)| (node_id(n), ReplicaId(n)))).unwrap()
}

#[derive(Clone, Copy, PartialEq)]
enum Roster {
    Fixed,
    DrivenByFirstGroup,
}

struct Member {
    group: Group<InConfig<u128>>,
    raft: Raft,
    disk: Disk,
}

struct Server {
    cluster: Cluster,
    network: Network,
    groups: Vec<Member>,
}

impl Server {
    async fn start(n: u8, places: Places, roster: Roster) -> Self {
        let (cluster, incoming) = start_cluster(file(places), ReplicaId(n), n.into()).await.unwrap();
        let network = Network::new(cluster.clone());
        tokio::spawn(network.clone().serve(incoming, drop));
        let mut groups = Vec::new();
        for id in [0, 1] {
            let group = network.group(id).directory(table(places));
            let disk = Disk::default();
            let raft = disk.start(node_id(n), raft_config(), &group).await;
            if id == 0 && roster == Roster::DrivenByFirstGroup {
                group.drive_roster(&raft);
            }
            groups.push(Member { group, raft, disk });
        }
        Self { cluster, network, groups }
    }

    fn set_table(&self, places: Places) {
        for member in &self.groups {
            member.group.set_table(table(places)).unwrap();
        }
    }

    async fn found(&self, voters: Places) {
        for Member { raft, .. } in &self.groups {
            let records = voters.iter().map(|&(n, _)| (node_id(n), Replica::default()));
            raft.initialize(records.collect::<BTreeMap<_, _>>()).await.unwrap();
            until(|| leads(raft)).await;
        }
        self.write("first").await;
    }

    async fn write(&self, line: &str) {
        for member in &self.groups {
            member.raft.client_write(line.to_owned()).await.unwrap();
        }
    }

    async fn add_learner(&self, n: u8) {
        for member in &self.groups {
            member.raft.add_learner(node_id(n), Replica::default(), false).await.unwrap();
        }
    }

    async fn set_voters(&self, voters: Places) {
        for member in &self.groups {
            let ids: Vec<u128> = voters.iter().map(|&(n, _)| node_id(n)).collect();
            member.raft.change_membership(ids, false).await.unwrap();
        }
    }

    async fn applies(&self, lines: &[&str]) {
        until(|| self.groups.iter().all(|member| member.disk.lines() == lines)).await;
    }

    async fn stop(self) {
        for member in &self.groups {
            member.raft.shutdown().await.unwrap();
        }
        self.cluster.shutdown(LATENCY).await;
    }
}

struct Hosts([mpsc::UnboundedSender<(u8, Places, oneshot::Sender<Server>)>; 3]);

impl Hosts {
    /// Starts the node `n` with empty disks.
    async fn start(&self, n: u8, places: Places) -> Server {
        let &(_, host) = places.iter().find(|place| place.0 == n).unwrap();
        let (sender, started) = oneshot::channel();
        assert!(self.0[usize::from(host)].send((n, places, sender)).is_ok());
        started.await.unwrap()
    }

    async fn found_three(&self) -> [Server; 3] {
        let servers = [self.start(0, THREE).await, self.start(1, THREE).await, self.start(2, THREE).await];
        until(|| servers[0].cluster.peers().iter().all(|peer| peer.is_up)).await;
        servers[0].found(THREE).await;
        servers
    }
}

fn with_hosts(roster: Roster, test: impl AsyncFnOnce(Hosts) + 'static) {
    logs::capture();
    let mut sim = simulation();
    let hosts = [0, 1, 2].map(|host| {
        let (starts, mut requested) = mpsc::unbounded_channel::<(u8, Places, oneshot::Sender<Server>)>();
        run_host(&mut sim, host, async move || {
            while let Some((n, places, started)) = requested.recv().await {
                assert!(started.send(Server::start(n, places, roster).await).is_ok());
            }
        });
        starts
    });
    run_test(sim, 9, async move || test(Hosts(hosts)).await);
}

/// The steps of `docs/cluster/openraft.md` and `docs/cluster/recovery.md`.
#[test]
fn a_sole_founder_grows_and_replaces_a_wiped_node_without_a_restart() {
    for roster in [Roster::Fixed, Roster::DrivenByFirstGroup] {
        with_hosts(roster, async |hosts| {
            let leader = hosts.start(0, ONE).await;
            leader.found(ONE).await;
            let votes = || leader.groups.iter().map(|member| metrics(&member.raft).vote).collect::<Vec<_>>();
            let first_votes = votes();
            let mut added: Vec<Server> = Vec::new();
            for (n, places) in [(1, TWO), (2, THREE)] {
                added.iter().chain([&leader]).for_each(|server| server.set_table(places));
                let server = hosts.start(n, places).await;
                leader.add_learner(n).await;
                server.applies(&["first"]).await;
                leader.set_voters(places).await;
                added.push(server);
            }

            added.pop().unwrap().stop().await;
            leader.set_voters(TWO).await;
            leader.write("second").await;
            added.iter().chain([&leader]).for_each(|server| server.set_table(REPLACED));
            let wiped = hosts.start(3, REPLACED).await;
            leader.add_learner(3).await;
            wiped.applies(&["first", "second"]).await;
            leader.set_voters(REPLACED).await;

            // The new node is now part of every majority.
            added.pop().unwrap().stop().await;
            leader.write("third").await;
            wiped.applies(&["first", "second", "third"]).await;
            assert_eq!(votes(), first_votes);
            leader.cluster.may_serve().unwrap();
        });
    }
}

#[test]
fn a_learner_that_was_added_before_the_table_had_it_gets_the_log() {
    for roster in [Roster::Fixed, Roster::DrivenByFirstGroup] {
        with_hosts(roster, async |hosts| {
            let leader = hosts.start(0, ONE).await;
            leader.found(ONE).await;
            let learner = hosts.start(1, TWO).await;
            leader.add_learner(1).await;
            sleep(SECOND).await;
            leader.set_table(TWO);
            learner.applies(&["first"]).await;
        });
    }
}

#[test]
fn a_table_outlasts_a_reload_and_a_refused_one_changes_nothing() {
    with_hosts(Roster::Fixed, async |hosts| {
        let leader = hosts.start(0, ONE).await;
        leader.found(ONE).await;
        leader.set_table(TWO);
        leader.cluster.reload(file(ONE)).unwrap();

        let moved = InConfig::new(&file(THREE), [(node_id(0), ReplicaId(0)), (node_id(1), ReplicaId(2))]);
        for (refused, reason) in
            [(moved.unwrap(), "keep its slot"), (table(&[(2, 2)]), "the cluster refuses")]
        {
            let error = leader.groups[0].group.set_table(refused).unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
        }
        let learner = hosts.start(1, TWO).await;
        leader.add_learner(1).await;
        learner.applies(&["first"]).await;
        assert_eq!(leader.cluster.peers().len(), 1);
    });
}

#[test]
fn a_table_without_this_replica_is_refused_while_a_group_drives_the_roster() {
    with_hosts(Roster::DrivenByFirstGroup, async |hosts| {
        let leader = hosts.start(0, ONE).await;
        leader.found(ONE).await;
        let without_node = || table(&[(2, 2)]);
        let without_id = InConfig::new(&file(TWO), [(node_id(1), ReplicaId(1))]).unwrap();
        for (group, refused) in [(0, without_node()), (1, without_node()), (0, without_id)] {
            let error = leader.groups[group].group.set_table(refused).unwrap_err();
            assert!(error.to_string().contains("lacks this replica"), "{error}");
        }
        sleep(SECOND).await;
        leader.cluster.may_serve().unwrap();
        leader.write("second").await;
    });
}

#[test]
fn the_check_of_another_groups_empty_log_leaves_the_replicas_serving() {
    with_hosts(Roster::DrivenByFirstGroup, async |hosts| {
        let servers = hosts.found_three().await;
        sleep(SECOND).await;
        let check = async |n: u8| {
            let server = &servers[usize::from(n)];
            let found = server.network.group(2).check_empty_log(&node_id(n), SECOND).await;
            assert_eq!(found.unwrap(), Discovery::NoCluster);
        };
        // A replica whose check has ended answers no more until its `Raft` runs, so only the first result is
        // certain.
        tokio::select! {
            () = check(0) => {}
            () = check(1) => {}
            () = check(2) => {}
        }
        for server in &servers {
            server.cluster.may_serve().unwrap();
        }
    });
}

#[test]
fn a_warning_names_a_group_whose_node_the_driving_group_has_removed() {
    for (roster, warnings) in [(Roster::DrivenByFirstGroup, 1), (Roster::Fixed, 0)] {
        with_hosts(roster, async move |hosts| {
            let [leader, _follower, removed] = hosts.found_three().await;
            removed.stop().await;
            leader.groups[0].raft.change_membership([node_id(0), node_id(1)], false).await.unwrap();
            sleep(10 * SECOND).await;
            assert_eq!(logs::count("drives the roster and lacks it"), warnings);
            assert_eq!(logs::count(&format!("node {} of group 1 has no link", node_id(2))), warnings);
        });
    }
}

#[test]
fn a_warning_names_a_group_whose_node_the_table_of_another_group_lacks() {
    with_hosts(Roster::Fixed, async |hosts| {
        let [leader, _follower, removed] = hosts.found_three().await;
        removed.stop().await;
        leader.groups[0].raft.change_membership([node_id(0), node_id(1)], false).await.unwrap();
        leader.groups[0].group.set_table(table(TWO)).unwrap();
        sleep(20 * SECOND).await;
        assert_eq!(logs::count(&format!("node {} of group 1 has no link", node_id(2))), 1);
    });
}
