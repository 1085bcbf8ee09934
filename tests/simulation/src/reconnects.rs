//! The scenario of reconnects: two to five idle nodes with the default timeouts, which must recover from a
//! minute of faults without dialing too often.
//!
//! A run has 60 resets, restarts and changes of the secret. The nodes must reconnect (rule 7), and dial each
//! peer at most 20 times per lane in ten seconds (rule 9).
//!
//! Then one node at a time crashes or shuts down, and stays away for a while. It must have its links within
//! 400 ms of its start (rule 7). Dials that cost the peer no handshake have a higher limit (rule 9).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use replink_frame::ReplicaId;
use replink_sim::Random;
use replink_sim::internals::hooks::Hooks;
use replink_sim::internals::network::{
    HostId, Identity, MILLISECOND, Network, ProcessId, SECOND, address_of,
};
use replink_sim::internals::scheduler::Scheduler;
use replink_sim::internals::thread::{ShardThread, Site, nanos, no_names};
use replink_transport::config::Config;
use replink_transport::mesh::RETIRE_SPREAD;
use replink_transport::node::NodeOptions;

use crate::defects::Defect;
use crate::faults::{cut, record};
use crate::keys;
use crate::rules::{Broken, broken};

/// The most dials per lane that reach a peer in [`DIAL_PERIOD`]. A link that stays up for two seconds resets
/// the backoff, which allows about six short waits in a row.
const DIALS_MAX: usize = 20;
const DIAL_PERIOD: u64 = 10 * SECOND;

/// Like [`DIALS_MAX`], but includes the dials that fail on their own machine, and those of a peer that is not
/// running. It allows one dial in 100 ms, and some shorter waits (D-16).
const ABSENT_DIALS_MAX: usize = 120;

/// How long a node that starts may wait for its links.
const START_TIME_MAX: u64 = 400 * MILLISECOND;

/// The longest wait that a rejection asks for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct Script {
    network: Network,
    random: Random,
    /// A task is the index of a node.
    scheduler: Scheduler<usize>,
    replicas: u8,
    lanes: u16,
    /// The number of the current secret.
    secret: u32,
    defect: Option<Defect>,
    nodes: Vec<Node>,
    last_process: u32,
    /// The address of the node that is shutting down or not running.
    absent: Option<SocketAddr>,
    dialed: DialedAddresses,
    /// The recent dials, by process and destination.
    dials: BTreeMap<(ProcessId, SocketAddr), Vec<Dial>>,
}

#[derive(Debug)]
struct Node {
    id: ProcessId,
    thread: ShardThread,
}

#[derive(Clone, Copy, Debug)]
struct Dial {
    at: u64,
    reaches_peer: bool,
}

/// Collects the destination of each dial, and whether its connect has started.
#[derive(Clone, Default, Debug)]
struct DialedAddresses(Arc<Mutex<Vec<(SocketAddr, bool)>>>);

impl Hooks for DialedAddresses {
    fn observe_dial(&mut self, address: SocketAddr, has_started: bool) {
        self.0.lock().unwrap().push((address, has_started));
    }
}

impl Script {
    pub(super) fn new(network: &Network, seed: u64, defect: Option<Defect>) -> Self {
        let dialed = DialedAddresses::default();
        network.lock().hooks = Box::new(dialed.clone());
        Self {
            network: network.clone(),
            random: Random::new(seed ^ 0xd1a1),
            scheduler: Scheduler::new(network),
            replicas: 2 + u8::try_from(seed % 4).unwrap(),
            lanes: 1 + u16::try_from(seed / 4 % 2).unwrap(),
            secret: 0,
            defect,
            nodes: Vec::new(),
            last_process: 0,
            absent: None,
            dialed,
            dials: BTreeMap::new(),
        }
    }

    pub(super) fn run(&mut self) -> Result<(), Broken> {
        self.nodes = (0..self.replicas).map(|replica| self.start(ReplicaId(replica))).collect();
        self.network.lock().conditions.connect_errors = 4;
        for _ in 0..60 {
            let pause = self.random.below(1_500) as u64 * MILLISECOND;
            self.wait(pause)?;
            match self.random.below(8) {
                0..=4 => cut(&self.network, &mut self.random),
                5 | 6 => self.restart_one(),
                _ => self.replace_secret(),
            }
        }
        self.network.lock().conditions.connect_errors = 0;

        // Allow for the silence timeout, the longest `retry_after`, a retired key, and refusals by a peer
        // that has not yet noticed the silence.
        let link = self.config().link;
        self.wait(nanos(link.heartbeat_timeout + RETRY_AFTER_MAX + RETIRE_SPREAD + 3 * link.reconnect_max))?;
        self.check_connected()?;
        self.wait(30 * SECOND)?;
        self.check_connected()?;

        self.network.lock().conditions.delay = (MILLISECOND, 5 * MILLISECOND);
        for is_graceful in [false, true, false, true] {
            self.restart_after_absence(is_graceful)?;
        }

        self.nodes.iter().for_each(|node| node.thread.shard.handle().shutdown());
        self.wait(nanos(self.nodes[0].thread.shard.handle().leave_max()))?;
        match self.nodes.iter().find(|node| !node.thread.shard.is_stopped()) {
            Some(node) => Err(broken!(Termination, "{:?} did not stop in time", node.id)),
            None => Ok(()),
        }
    }

    fn config(&self) -> Config {
        let mut builder =
            Config::builder("orders").shared_secret(keys::shared(self.secret)).lanes(self.lanes);
        for replica in 0..self.replicas {
            builder = builder.node(ReplicaId(replica), address_of(HostId(replica)));
        }
        if self.defect == Some(Defect::AbsentPeerDialedLate) {
            builder = builder.reconnect_min(Duration::from_secs(1));
        }
        builder.build().unwrap()
    }

    fn start(&mut self, replica: ReplicaId) -> Node {
        self.last_process += 1;
        let id = ProcessId(self.last_process);
        let site = Site { network: &self.network, host: HostId(replica.0), process: id, shards: 1 };
        let threads =
            site.start(Identity::new(replica, id), self.config(), NodeOptions::new(replica), no_names());
        Node { id, thread: threads.unwrap().remove(0) }
    }

    /// Kills a process, sometimes without closing its connections, and starts the next one at once.
    fn restart_one(&mut self) {
        let index = self.random.below(self.nodes.len());
        let silently = self.random.once_in(2);
        record(&self.network, if silently { "machine vanishes" } else { "process dies" });
        self.network.lock().kill(self.nodes[index].id, silently);
        let replica = self.nodes.remove(index).thread.shard.handle().replica();
        let node = self.start(replica);
        self.nodes.insert(index, node);
    }

    /// Stops a node that others dial, starts it again after up to twelve seconds, and checks how soon it has
    /// its links.
    fn restart_after_absence(&mut self, is_graceful: bool) -> Result<(), Broken> {
        let index = 1 + self.random.below(self.nodes.len() - 1);
        let handle = self.nodes[index].thread.shard.handle();
        let address = address_of(HostId(handle.replica().0));
        self.absent = Some(address);
        if is_graceful {
            handle.shutdown();
            self.wait(50 * MILLISECOND)?;
        }
        self.network.lock().kill(self.nodes[index].id, false);
        self.nodes.remove(index);
        let absence_ms = if self.random.once_in(2) { 0 } else { self.random.below(12_000) };
        self.wait(absence_ms as u64 * MILLISECOND)?;

        self.absent = None;
        let node = self.start(handle.replica());
        self.nodes.insert(index, node);
        self.wait(START_TIME_MAX)?;
        self.check_connected()?;
        self.wait(nanos(self.config().link.reconnect_max)) // The links count as stable after this time.
    }

    /// Gives all nodes a new secret at the same moment.
    fn replace_secret(&mut self) {
        record(&self.network, "the secret is replaced");
        self.secret += 1;
        for node in &self.nodes {
            node.thread.shard.handle().reload(self.config()).unwrap();
        }
    }

    fn wait(&mut self, time: u64) -> Result<(), Broken> {
        let deadline = self.network.lock().now() + time;
        while let Some(index) = self.next_task(deadline) {
            let Node { id, thread } = &mut self.nodes[index];
            let mut events = thread.shard.poll(Some(Duration::ZERO)).unwrap();
            while events.next().is_some() {}
            thread.wait(None);
            let id = *id;
            self.check_dials(id)?;
        }
        Ok(())
    }

    fn next_task(&mut self, deadline: u64) -> Option<usize> {
        self.scheduler.next(deadline, |agenda| {
            for (index, Node { thread, .. }) in self.nodes.iter().enumerate() {
                if !thread.shard.is_stopped() {
                    agenda.add(index, thread.poll_at());
                }
            }
        })
    }

    /// Checks the dials of the last poll, which was of `process`.
    fn check_dials(&mut self, process: ProcessId) -> Result<(), Broken> {
        let now = self.network.lock().now();
        let addresses = std::mem::take(&mut *self.dialed.0.lock().unwrap());
        let repeats = if self.defect == Some(Defect::DialsRepeated) { 10 } else { 1 };
        for (address, has_started) in addresses {
            self.network.lock().note(format_args!("process {} dials {address}", process.0));
            let reaches_peer = has_started && self.absent != Some(address);
            let dials = self.dials.entry((process, address)).or_default();
            dials.retain(|dial| dial.at + DIAL_PERIOD > now);
            dials.extend(std::iter::repeat_n(Dial { at: now, reaches_peer }, repeats));
            let reached = dials.iter().filter(|dial| dial.reaches_peer).count();
            let lanes = usize::from(self.lanes);
            if reached > DIALS_MAX * lanes || dials.len() > ABSENT_DIALS_MAX * lanes {
                return Err(broken!(
                    Limits,
                    "{process:?} dialed {address} {} times in ten seconds, and reached it {reached} times",
                    dials.len()
                ));
            }
        }
        Ok(())
    }

    fn check_connected(&self) -> Result<(), Broken> {
        for node in &self.nodes {
            let handle = node.thread.shard.handle();
            for peer in (0..self.replicas).map(ReplicaId).filter(|&peer| peer != handle.replica()) {
                if let Some(lane) = (0..self.lanes).find(|&lane| handle.link(peer, lane).is_none()) {
                    return Err(broken!(Connected, "{:?} has no link to {peer} on lane {lane}", node.id));
                }
            }
        }
        Ok(())
    }
}
