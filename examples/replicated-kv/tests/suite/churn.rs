//! Kills, wipes and replaces replicas and rotates the key, in random order, and checks the clients' history.

use std::collections::BTreeMap;

use replink_tests::random::Random;
use rustix::process::Signal;

use super::membership::remove;
use super::{Cluster, Load, TIMEOUT, exclusive, wait_for};

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    /// The replica restarts with its usual command and an empty directory.
    Wipe,
    /// Like `Wipe`, while the other replicas restart too.
    WipeInOutage,
    /// The replica is removed, and a new one joins at its address.
    Replace,
    Rotate,
}

/// A cluster of three under load.
struct Churn {
    cluster: Cluster,
    load: Load,
    /// For each member, the founder whose address it has.
    members: BTreeMap<u8, u8>,
    next_id: u8,
    /// The lines of `[cluster.auth]` that name the keys.
    secrets: String,
    /// The file of the present key, and then the file for the next one.
    key_files: [&'static str; 2],
    random: Random,
}

impl Churn {
    fn start(seed: u64) -> Self {
        let cluster = Cluster::start(3);
        cluster.write_key("next.key", 'b');
        Self {
            load: Load::start(&cluster),
            cluster,
            members: (0..3).map(|id| (id, id)).collect(),
            next_id: 3,
            secrets: super::membership::KEY.to_owned(),
            key_files: ["cluster.key", "next.key"],
            random: Random::new(seed),
        }
    }

    fn ids(&self) -> Vec<u8> {
        self.members.keys().copied().collect()
    }

    /// Injects each fault once, in random order.
    fn run_round(&mut self) {
        let mut faults = vec![Fault::Kill, Fault::Wipe, Fault::WipeInOutage, Fault::Replace, Fault::Rotate];
        while !faults.is_empty() {
            let fault = faults.swap_remove(self.random.below(faults.len()));
            let id =
                if self.random.once_in(2) { self.cluster.leader() } else { self.ids()[self.random.below(3)] };
            println!("{fault:?} for replica {id}");
            self.inject(fault, id);
            self.load.update_addresses(&self.cluster);
            // Only one disk at a time may be lost.
            for id in self.ids() {
                self.cluster.wait_until_voting(id);
            }
            self.load.wait_for_writes(20);
        }
    }

    fn inject(&mut self, fault: Fault, id: u8) {
        match fault {
            Fault::Kill => {
                self.cluster.kill(id);
                self.load.wait_for_writes(10);
                self.launch(id);
            }
            Fault::Wipe => {
                self.cluster.wipe(id);
                self.launch(id);
            }
            Fault::WipeInOutage => {
                // One replica falls behind, and is the first to meet the empty one.
                let others: Vec<u8> = self.ids().into_iter().filter(|&other| other != id).collect();
                self.cluster.kill(others[0]);
                self.load.wait_for_writes(10);
                self.cluster.kill(others[1]);
                self.cluster.wipe(id);
                self.launch(others[0]);
                self.launch(id);
                self.load.update_addresses(&self.cluster);
                // The read gives those two the time to elect a leader, which they must not do.
                assert_eq!(self.cluster.send(others[0], "GET", "/kv", b"").status, 503);
                self.launch(others[1]);
            }
            Fault::Replace => self.replace(id),
            Fault::Rotate => self.rotate(),
        }
    }

    fn launch(&mut self, id: u8) {
        self.cluster.configure_with(id, &self.secrets, &self.ids());
        self.cluster.launch(id);
    }

    fn replace(&mut self, old: u8) {
        let slot = self.members.remove(&old).unwrap();
        let member = self.ids()[0];
        remove(&self.cluster, old, member);
        self.cluster.kill(old);
        self.cluster.replicas.retain(|replica| replica.id != old);
        let new = self.next_id;
        self.next_id += 1;
        self.members.insert(new, slot);
        self.cluster.reuse_address(new, slot);
        self.cluster.configure(new, &self.secrets, false);
        self.cluster.launch_joining(new, member);
        self.cluster.wait_until_healthy(&self.ids());
    }

    fn rotate(&mut self) {
        let [old, new] = self.key_files;
        self.key_files.reverse();
        for secrets in [
            format!("shared_secret_file = \"{old}\"\naccept_secret_files = [\"{new}\"]"),
            format!("shared_secret_file = \"{new}\"\naccept_secret_files = [\"{old}\"]"),
            format!("shared_secret_file = \"{new}\""),
        ] {
            for id in self.ids() {
                let reloads = |cluster: &Cluster| cluster.log(id).matches("configuration reloaded").count();
                let before = reloads(&self.cluster);
                self.cluster.configure_with(id, &secrets, &self.ids());
                self.cluster.signal(id, Signal::HUP);
                wait_for("a reload", TIMEOUT, || (reloads(&self.cluster) > before).then_some(()));
            }
            self.secrets = secrets;
            self.load.wait_for_writes(10);
        }
    }
}

/// `REPLICATED_KV_SEED` chooses another order, and `REPLICATED_KV_ROUNDS` makes the test longer.
#[test]
fn survives_kills_wipes_joins_and_rotations() {
    let _exclusive = exclusive();
    let setting = |name| std::env::var(name).map_or(1, |text| text.parse::<u64>().unwrap());
    let seed = setting("REPLICATED_KV_SEED");
    println!("REPLICATED_KV_SEED={seed}");
    let mut churn = Churn::start(seed);
    for _ in 0..setting("REPLICATED_KV_ROUNDS") {
        churn.run_round();
    }
    churn.load.finish(&churn.cluster);
}
