//! Simulated replicas without a log. The test gives each one its rosters, so they may disagree in any way.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use replink_tokio::transport::config::{Address, ConfigBuilder};
use replink_tokio::transport::node::MembershipStats;
use replink_tokio::{
    Bytes, Cluster, ClusterOptions, CommittedRoster, Config, LogRosters, Member, Raw, Received, ReplicaId,
    Role,
};
use tokio::runtime::Handle;
use turmoil::Sim;

use super::simulation::{AN_INQUIRY, SimulatedCluster, Simulation, keys_only, voter, with_seeds};

/// The host of each id, unless a test says otherwise.
pub(crate) const HOSTS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

pub(crate) struct Site {
    pub(crate) sim: Sim<'static>,
    replicas: BTreeMap<String, Rc<RefCell<Option<Replica>>>>,
}

/// A running replica, and what it has received. It answers every request, and refuses every joiner.
#[derive(Clone)]
pub(crate) struct Replica {
    pub(crate) cluster: Cluster,
    runtime: Handle,
    /// The versions in `Received::Removed`.
    pub(crate) removals: Vec<u64>,
    /// The peers whose messages it has received.
    pub(crate) senders: BTreeSet<ReplicaId>,
}

impl Simulation for Site {
    fn sim(&mut self) -> &mut Sim<'static> {
        &mut self.sim
    }

    fn describe(&self) -> String {
        let started = self.replicas.iter().filter(|(_, slot)| slot.borrow().is_some());
        let states: BTreeMap<_, _> = started.map(|(host, _)| (host, self.stats(host))).collect();
        format!("{states:?}")
    }
}

impl Site {
    pub(crate) fn test(test: impl Fn(&mut Self)) {
        with_seeds(|sim| test(&mut Self { sim, replicas: BTreeMap::new() }));
    }

    /// Starts `member` with the shared key and this committed roster.
    pub(crate) fn start(&mut self, member: &Member, roster: &CommittedRoster) {
        self.start_with(member, keys_only(), options(member, roster));
    }

    /// Starts every member of `roster`, and lets them link.
    pub(crate) fn start_all(&mut self, roster: &CommittedRoster) {
        for member in roster.members() {
            self.start(member, roster);
        }
        self.run_for(Duration::from_secs(3));
    }

    pub(crate) fn start_with(&mut self, member: &Member, mut config: Config, options: ClusterOptions) {
        let Address::Name { host, .. } = &member.address else { panic!("{member:?} has no host name") };
        config.nodes.retain(|node| node.id != member.id);
        config.nodes.push(member.clone().into());
        let slot = Rc::<RefCell<Option<Replica>>>::default();
        self.replicas.insert(host.clone(), Rc::clone(&slot));
        let arguments = RefCell::new(Some((config, options, Rc::clone(&slot))));
        self.sim.host(host.as_str(), move || {
            let (config, options, slot) = arguments.take().expect("a site does not restart its hosts");
            serve(config, options, slot)
        });
        self.run_until(AN_INQUIRY, |_| slot.borrow().is_some());
    }

    pub(crate) fn replica(&self, host: &str) -> Replica {
        self.replicas[host].borrow().clone().unwrap()
    }

    pub(crate) fn stats(&self, host: &str) -> MembershipStats {
        self.replica(host).cluster.stats().membership.unwrap()
    }

    pub(crate) fn has_link(&self, host: &str, peer: u8) -> bool {
        self.replica(host).cluster.stats().links.iter().any(|link| link.peer.replica == ReplicaId(peer))
    }

    pub(crate) fn commit(&self, host: &str, roster: &CommittedRoster) {
        self.replica(host).cluster.follow_log(settled(roster)).unwrap();
    }

    /// Asserts that these hosts have neither learned a roster nor reported their removal.
    #[track_caller]
    pub(crate) fn assert_unmoved(&self, hosts: &[&str]) {
        for host in hosts {
            assert_eq!(self.replica(host).removals, [0; 0], "{host} was removed");
            assert_eq!(self.stats(host).learned_version, None, "{host} has learned a roster");
        }
    }

    /// Runs `task` on `host`, and returns its answer.
    #[track_caller]
    pub(crate) fn ask<F>(&mut self, host: &str, task: impl FnOnce(Cluster) -> F) -> bool
    where
        F: Future<Output = bool> + Send + 'static,
    {
        let Replica { cluster, runtime, .. } = self.replica(host);
        let answer = Arc::new(OnceLock::new());
        let slot = Arc::clone(&answer);
        let task = task(cluster);
        runtime.spawn(async move { slot.set(task.await) });
        self.run_until(AN_INQUIRY, |_| answer.get().is_some());
        *answer.get().unwrap()
    }
}

async fn serve(
    config: Config,
    options: ClusterOptions,
    slot: Rc<RefCell<Option<Replica>>>,
) -> turmoil::Result {
    let (cluster, mut incoming) = SimulatedCluster::<Raw>::start(config, options).await?;
    let runtime = Handle::current();
    slot.replace(Some(Replica { cluster, runtime, removals: Vec::new(), senders: BTreeSet::new() }));
    while let Some(received) = incoming.recv().await {
        match received {
            Received::Request(_, responder) => responder.reply(&Bytes::from("stored")).await?,
            Received::Join(request) => request.refuse("it was removed"),
            Received::Removed(version) => slot.borrow_mut().as_mut().unwrap().removals.push(version),
            Received::Message(from, _) => {
                slot.borrow_mut().as_mut().unwrap().senders.insert(from);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns the options of a member that has committed `roster`, and has no change pending.
pub(crate) fn options(member: &Member, roster: &CommittedRoster) -> ClusterOptions {
    ClusterOptions::new(member.id).roster(roster.nodes(), roster.clone())
}

pub(crate) fn settled(roster: &CommittedRoster) -> LogRosters {
    LogRosters::new(roster.clone(), roster.clone())
}

/// Returns the voter with this id, as a founder on its usual host.
pub(crate) fn founder(id: u8) -> Member {
    voter(id, HOSTS[usize::from(id)], 0)
}

pub(crate) fn as_standby(member: Member) -> Member {
    Member::new(member.id, member.address, Role::Standby, member.joined)
}

pub(crate) fn roster_of(version: u64, ids: impl IntoIterator<Item = u8>) -> CommittedRoster {
    CommittedRoster::new(version, ids.into_iter().map(founder))
}

/// Returns the configuration of replica `id`, with a pair secret for each of `peers`.
pub(crate) fn pair_secrets(id: u8, peers: impl IntoIterator<Item = u8>) -> Config {
    add_pair_secrets(Config::builder("orders"), id, peers)
}

/// Like [`pair_secrets`], with the other settings from `builder`.
pub(crate) fn add_pair_secrets(
    builder: ConfigBuilder,
    id: u8,
    peers: impl IntoIterator<Item = u8>,
) -> Config {
    const RANDOM: &str = "520c9a4f6d38e05c71a2f98b3d46c1e0a5927f4b8d63a0c5e9127b4f8d3e";

    let mut text = format!("pair secrets of replica {id}, app replink\n");
    for peer in peers.into_iter().filter(|&peer| peer != id) {
        writeln!(text, "{peer} {:02x}{:02x}{}", peer.min(id), peer.max(id), RANDOM).unwrap();
    }
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("pairs");
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    builder.node(ReplicaId(id), founder(id).address).pairwise(path).build().unwrap()
}
