//! A simulated cluster whose replicas run the recipe.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use replink_tokio::transport::config::Address;
use replink_tokio::transport::node::MembershipStats;
use replink_tokio::{CommittedRoster, Config, HistoryId, Member, ReplicaId, Role};
use turmoil::Sim;

use super::log::{Disk, Log};
use super::recipe;
use super::simulation::{AN_INQUIRY, Simulation, address, file, keys_only, network, voter};
use super::stored::StoredIdentity;

pub(crate) struct World {
    pub(crate) sim: Sim<'static>,
    hosts: BTreeMap<&'static str, Host>,
    /// The host that the test has last had elected.
    leader: &'static str,
}

struct Host {
    log: Log,
    service: Rc<RefCell<Service>>,
}

/// The arguments with which a host starts the recipe, and how its last run has ended.
struct Service {
    config: Config,
    contact: Option<Address>,
    outcome: Option<Result<(), String>>,
}

impl Simulation for World {
    fn sim(&mut self) -> &mut Sim<'static> {
        &mut self.sim
    }

    fn describe(&self) -> String {
        let describe = |host: &&str| {
            let stored = self.log(host).last_index();
            let committed = self.log(host).committed_roster().version();
            format!(
                "{host} has stored {stored}, committed {committed}, and ended with {:?}",
                self.outcome(host)
            )
        };
        self.hosts.keys().map(describe).collect::<Vec<_>>().join("\n")
    }
}

impl World {
    /// Runs `test` with several seeds, on a cluster whose first roster has these voters. They elect
    /// the first.
    pub(crate) fn test(founders: &[(u8, &'static str)], test: impl Fn(&mut Self)) {
        for seed in 0..3 {
            let sim = network(seed);
            let mut world = Self { sim, hosts: BTreeMap::new(), leader: founders[0].1 };
            let members = founders.iter().map(|&(id, host)| voter(id, host, 0));
            let roster = CommittedRoster::new(1, members).with_history(HistoryId::new(1));
            for &(id, host) in founders {
                let log = Log::default();
                log.commit_with_identity(roster.clone(), identity(id, &roster));
                world.start(host, log.disk(), file(roster.nodes()), None);
            }
            world.elect(founders[0].1);
            world.run_for(Duration::from_secs(1));
            test(&mut world);
        }
    }

    /// Starts the recipe on a new host, or in place of the host's process and disk.
    pub(crate) fn start(&mut self, host: &'static str, disk: Disk, config: Config, contact: Option<&str>) {
        let service = Service { config, contact: contact.map(address), outcome: None };
        if let Some(known) = self.hosts.get_mut(host) {
            self.sim.crash(host);
            known.log.replace_disk(disk);
            known.service.replace(service);
            self.sim.bounce(host);
        } else {
            let log = Log::default();
            log.replace_disk(disk);
            let service = Rc::new(RefCell::new(service));
            self.hosts.insert(host, Host { log: log.clone(), service: Rc::clone(&service) });
            self.sim.host(host, move || serve(log.clone(), Rc::clone(&service), address(host)));
        }
    }

    /// Starts a replica that has an empty disk, the key and the address of `member`.
    pub(crate) fn join(&mut self, host: &'static str, member: &str) {
        self.start(host, Disk::default(), keys_only(), Some(member));
    }

    /// Restarts a host with its usual arguments, on another disk.
    pub(crate) fn restart_on(&mut self, host: &str, disk: Disk) {
        self.sim.crash(host);
        self.log(host).replace_disk(disk);
        self.sim.bounce(host);
    }

    /// Begins a new history on `disk`, with `host` as its leader. All other hosts become leftovers.
    pub(crate) fn found(&mut self, id: u8, host: &'static str, disk: Disk) {
        let log = Log::default();
        log.replace_disk(disk);
        let command = if log.last_index() == 0 { recipe::found } else { recipe::restore };
        command(&log, ReplicaId(id), address(host)).unwrap();
        self.start(host, log.disk(), keys_only(), None);
        self.elect(host);
    }

    /// Has the leader commit the members that `change` leaves. It gets the version of the new roster.
    #[track_caller]
    pub(crate) fn commit(&mut self, change: impl FnOnce(&mut Vec<Member>, u64)) {
        self.log(self.leader).append(change);
        self.run_until(AN_INQUIRY, |world| world.log(world.leader).is_settled());
    }

    /// Adds a voter with a chosen id, and starts it as if it had joined.
    #[track_caller]
    pub(crate) fn add(&mut self, id: u8, host: &'static str) {
        self.commit(|members, version| members.push(voter(id, host, version)));
        let log = Log::default();
        log.store_identity(identity(id, &self.roster()));
        self.start(host, log.disk(), keys_only(), None);
        self.await_current(&[host]);
    }

    /// Has a replica with an empty disk join, and makes it a voter once it has caught up.
    #[track_caller]
    pub(crate) fn join_as_voter(&mut self, host: &'static str) {
        self.join(host, self.leader);
        self.await_current(&[host]);
        self.commit(|members, _| promote(members, host));
        self.await_current(&[host]);
    }

    #[track_caller]
    pub(crate) fn remove(&mut self, host: &str) {
        self.commit(|members, _| members.retain(|member| member.address != address(host)));
    }

    /// Lets `host` campaign before any other replica times out, and waits until it has won.
    #[track_caller]
    pub(crate) fn elect(&mut self, host: &'static str) {
        self.leader = host;
        self.log(host).favour();
        self.run_until(AN_INQUIRY, |world| !world.log(host).is_favourite());
    }

    /// Returns the id on the host's disk.
    pub(crate) fn id(&self, host: &str) -> Option<ReplicaId> {
        Some(self.log(host).load_identity()?.member().id)
    }

    /// Returns the leader's committed roster.
    pub(crate) fn roster(&self) -> CommittedRoster {
        self.log(self.leader).committed_roster()
    }

    pub(crate) fn log(&self, host: &str) -> &Log {
        &self.hosts[host].log
    }

    pub(crate) fn stats(&self, host: &str) -> MembershipStats {
        self.log(host).cluster().unwrap().stats().membership.unwrap()
    }

    /// Returns how the recipe has ended, or `None` while it runs.
    pub(crate) fn outcome(&self, host: &str) -> Option<Result<(), String>> {
        self.hosts[host].service.borrow().outcome.clone()
    }

    #[track_caller]
    pub(crate) fn await_outcome(&mut self, host: &str) -> Result<(), String> {
        self.run_until(AN_INQUIRY, |world| world.outcome(host).is_some());
        self.outcome(host).unwrap()
    }

    pub(crate) fn add_to_file(&self, host: &str, node: Member) {
        self.hosts[host].service.borrow_mut().config.nodes.push(node.into());
    }

    /// Whether the host runs, and has the leader's committed roster.
    pub(crate) fn is_current(&self, host: &str) -> bool {
        self.outcome(host).is_none() && self.log(host).committed_roster() == self.roster()
    }

    #[track_caller]
    pub(crate) fn await_current(&mut self, hosts: &[&str]) {
        self.run_until(AN_INQUIRY, |world| hosts.iter().all(|host| world.is_current(host)));
    }
}

pub(crate) fn promote(members: &mut [Member], host: &str) {
    members.iter_mut().find(|member| member.address == address(host)).unwrap().role = Role::Voter;
}

fn identity(id: u8, roster: &CommittedRoster) -> Vec<u8> {
    let member = roster.get(ReplicaId(id)).unwrap().clone();
    serde_json::to_vec(&StoredIdentity::Founder { member, roster: roster.clone() }).unwrap()
}

/// Runs the recipe, and records how it has ended.
async fn serve(log: Log, service: Rc<RefCell<Service>>, address: Address) -> turmoil::Result {
    service.borrow_mut().outcome = None;
    let config = service.borrow().config.clone();
    let contact = service.borrow().contact.clone();
    let outcome = recipe::run(&log, config, address, contact).await;
    service.borrow_mut().outcome = Some(outcome.map_err(|error| error.to_string()));
    Ok(())
}
