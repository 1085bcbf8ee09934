//! [`PacedPair`]: two nodes and their servers.

use std::cell::{RefCell, RefMut};
use std::rc::Rc;

use replink_sim::internals::network::{
    HostId, Identity, MILLISECOND, Network, ProcessId, SECOND, address_of,
};
use replink_sim::internals::scheduler::Scheduler;
use replink_sim::internals::thread::{Site, no_names};
use replink_sim::{Handle, Random};
use replink_transport::{Config, NodeOptions, ReplicaId};

use super::embedder::{Embedder, Pace};
use super::server::Server;
use super::thread::Thread;
use crate::hand_off::{Export, faithfully};
use crate::keys;
use crate::rules::{Broken, broken};

pub(crate) const DIALER: ReplicaId = ReplicaId(0);
pub(crate) const ACCEPTOR: ReplicaId = ReplicaId(1);
pub(crate) const ENDS: [ReplicaId; 2] = [DIALER, ACCEPTOR];

/// Returns the default settings with the numbered `keys`, of which the first is offered.
pub(crate) fn config(keys: &[u32]) -> Config {
    let mut builder = Config::builder("orders").shared_secret(keys::shared(keys[0]));
    for &key in &keys[1..] {
        builder = builder.accept_secret(keys::shared(key));
    }
    ENDS.into_iter().fold(builder, |builder, id| builder.node(id, address_of(HostId(id.0)))).build().unwrap()
}

/// Returns the options with which a process of a replica starts.
type NewOptions = Box<dyn Fn(&Network, ReplicaId) -> NodeOptions>;

pub(crate) fn default_options(_: &Network, id: ReplicaId) -> NodeOptions {
    NodeOptions::new(id)
}

pub(crate) struct PacedPair<S: Embedder = Server> {
    pub(crate) network: Network,
    /// A task is the index of a thread.
    scheduler: Scheduler<usize>,
    threads: Vec<Thread>,
    servers: Vec<Rc<RefCell<S>>>,
    new_options: NewOptions,
    /// The newest process of each replica.
    processes: [ProcessId; 2],
    /// The number of the current key.
    key: u32,
}

impl<S: Embedder> PacedPair<S> {
    /// Starts both nodes. `config` must have key 0.
    pub(crate) fn start(
        network: &Network,
        config: &Config,
        shards: usize,
        new_options: impl Fn(&Network, ReplicaId) -> NodeOptions + 'static,
        new_server: impl Fn(Handle) -> S,
    ) -> Self {
        // An operation that is late by a millisecond would cost a whole tick. A kernel completes it at once
        // if its data is there.
        network.lock().conditions.lateness = (0, 0);
        network.lock().conditions.drivers_pause = false;
        network.lock().set_capacity(256 * 1024);
        let mut threads = Vec::new();
        let mut servers = Vec::new();
        let processes = [ProcessId(1), ProcessId(2)];
        for (id, process) in ENDS.into_iter().zip(processes) {
            let site = Site { network, host: HostId(id.0), process, shards };
            let shards = site
                .start(Identity::new(id, process), config.clone(), new_options(network, id), no_names())
                .unwrap();
            let server = Rc::new(RefCell::new(new_server(shards[0].shard.handle())));
            threads.extend(shards.into_iter().map(|shard| Thread::new(shard, &server, network)));
            servers.push(server);
        }
        Self {
            network: network.clone(),
            scheduler: Scheduler::new(network),
            threads,
            servers,
            new_options: Box::new(new_options),
            processes,
            key: 0,
        }
    }

    pub(crate) fn server(&self, id: ReplicaId) -> RefMut<'_, S> {
        self.servers[usize::from(id.0)].borrow_mut()
    }

    pub(crate) fn wait(&mut self, time: u64) -> Result<(), Broken> {
        let deadline = self.network.lock().now() + time;
        loop {
            ENDS.into_iter().try_for_each(|id| self.server(id).run_tasks())?;
            let Some(index) = self.next_task(deadline) else { return Ok(()) };
            self.threads[index].run();
        }
    }

    fn next_task(&mut self, deadline: u64) -> Option<usize> {
        self.scheduler.next(deadline, |agenda| {
            for (index, thread) in self.threads.iter_mut().enumerate() {
                agenda.add(index, thread.due_at());
            }
        })
    }

    /// Keeps all threads of a replica from running for `time`.
    pub(super) fn suspend(&mut self, id: ReplicaId, time: u64) {
        let until = self.network.lock().now() + time;
        for thread in self.threads.iter_mut().filter(|thread| thread.replica == id) {
            thread.suspended_until = until;
        }
    }

    pub(super) fn reload(&self, id: ReplicaId, change: impl FnOnce(&mut Config)) {
        let handle = self.server(id).handle().clone();
        let mut config = handle.config();
        change(&mut config);
        handle.reload(config).unwrap();
    }

    pub(super) fn set_keys(&self, id: ReplicaId, keys: &[u32]) {
        self.reload(id, |present| present.auth = config(keys).auth);
    }

    /// Takes the steps of a rotation. `first` drops the old key, and its peer does so after `gap`.
    pub(crate) fn rotate(&mut self, first: ReplicaId, gap: u64) -> Result<(), Broken> {
        self.begin_rotation()?;
        self.drop_old_key(first);
        self.wait(gap)?;
        self.drop_old_key(ReplicaId(1 - first.0));
        Ok(())
    }

    /// Makes both ends accept the next key, and then offer it. That renews no link yet.
    pub(super) fn begin_rotation(&mut self) -> Result<(), Broken> {
        let old = self.key;
        self.key += 1;
        for keys in [[old, self.key], [self.key, old]] {
            for id in ENDS {
                self.set_keys(id, &keys);
            }
            self.wait(2 * SECOND)?;
        }
        Ok(())
    }

    pub(super) fn drop_old_key(&self, id: ReplicaId) {
        self.set_keys(id, &[self.key]);
    }

    /// Hands the links of a replica to a successor with one shard, which starts once the old process has
    /// stopped. Returns whether the hand-off has reported a loss.
    pub(crate) fn hand_off(&mut self, id: ReplicaId, random: &mut Random) -> Result<bool, Broken> {
        let network = self.network.clone();
        let handle = self.server(id).handle().clone();
        let export =
            Export::begin(&network, HostId(id.0), self.processes[usize::from(id.0)], &handle).unwrap();
        self.wait_until(|_| export.is_complete())?;
        let site = Site { network: &network, host: HostId(id.0), process: self.new_process(id), shards: 1 };
        let options = (self.new_options)(&network, id);
        let successor = export.give(site, handle.config(), options, random, faithfully);
        let has_reported_loss = !successor.lost.is_empty();
        self.wait_until(|pair| {
            pair.threads.iter().all(|thread| thread.replica != id || thread.is_stopped())
        })?;
        let shard = successor.start(no_names()).remove(0);
        self.server(id).take_over(shard.shard.handle(), has_reported_loss)?;
        self.threads.push(Thread::new(shard, &self.servers[usize::from(id.0)], &network));
        Ok(has_reported_loss)
    }

    fn new_process(&mut self, id: ReplicaId) -> ProcessId {
        let process = &mut self.processes[usize::from(id.0)];
        process.0 += 2; // The other replica has the numbers in between.
        *process
    }

    fn wait_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<(), Broken> {
        for _ in 0..500 {
            if is_done(self) {
                return Ok(());
            }
            self.wait(10 * MILLISECOND)?;
        }
        Err(broken!(Termination, "a step of a hand-off has taken five seconds"))
    }
}

impl PacedPair {
    /// Starts both nodes with the plain [`Server`].
    pub(super) fn new(network: &Network, config: &Config, shards: usize) -> Self {
        Self::start(network, config, shards, default_options, |handle| Server::new(handle, network))
    }

    /// Waits for `seconds`, while each server produces `rate` frames a second on each lane.
    pub(super) fn exchange(&mut self, seconds: usize, rate: u32) -> Result<(), Broken> {
        for _ in 0..seconds {
            for id in ENDS {
                self.server(id).produce(rate);
            }
            self.wait(SECOND)?;
        }
        Ok(())
    }

    pub(super) fn check_linked(&self) -> Result<(), Broken> {
        for id in ENDS {
            let server = self.server(id);
            if server.handle.stats().links.len() != server.lanes.len() {
                return Err(broken!(Pace, "replica {id} lacks a link at {:?}", server.pace));
            }
        }
        Ok(())
    }

    /// Makes both servers prompt, and gives them time for all that waits.
    pub(super) fn settle(&mut self) -> Result<(), Broken> {
        for id in ENDS {
            self.server(id).pace = Pace::PROMPT;
        }
        self.wait(10 * SECOND)
    }

    /// Settles, and checks that each rotation has renewed each lane, and that nothing was lost.
    pub(super) fn catch_up(&mut self) -> Result<(), Broken> {
        self.settle()?;
        for id in ENDS {
            let server = self.server(id);
            if let Some(reason) = server.downs.first() {
                return Err(broken!(Pace, "a link of replica {id} went down: {reason}"));
            }
            for (own, peers) in server.lanes.iter().zip(&self.server(server.peer()).lanes) {
                if own.sent < own.produced {
                    return Err(broken!(Drained, "replica {id} still waits to send: {own:?}"));
                }
                if own.received != peers.sent || own.renewals != self.key {
                    return Err(broken!(
                        Pace,
                        "after {} rotations, replica {id} has {own:?}, and its peer {peers:?}",
                        self.key
                    ));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
impl PacedPair {
    /// Keeps one thread of a replica's first process from running for `time`.
    pub(super) fn suspend_shard(&mut self, id: ReplicaId, shard: usize, time: u64) {
        let until = self.network.lock().now() + time;
        let mut threads = self.threads.iter_mut().filter(|thread| thread.replica == id);
        threads.nth(shard).unwrap().suspended_until = until;
    }

    /// Ends the process of a replica, whose host closes its sockets.
    pub(super) fn kill(&mut self, id: ReplicaId) {
        self.suspend(id, 3600 * SECOND);
        self.network.lock().kill(self.processes[usize::from(id.0)], false);
    }

    /// Freezes a replica for good, and starts it again on another host, with a new server.
    pub(super) fn replace(&mut self, id: ReplicaId) {
        self.suspend(id, 3600 * SECOND);
        let host = HostId(2);
        let move_it = |config: &mut Config| config.nodes[usize::from(id.0)].address = address_of(host).into();
        let mut config = self.server(id).handle.config();
        move_it(&mut config);
        let peer = self.server(id).peer();
        self.reload(peer, move_it);
        self.start_again(id, host, config);
    }

    /// Kills a replica, and starts it again with a new server.
    pub(super) fn restart(&mut self, id: ReplicaId) {
        self.kill(id);
        let config = self.server(id).handle.config();
        self.start_again(id, HostId(id.0), config);
    }

    fn start_again(&mut self, id: ReplicaId, host: HostId, config: Config) {
        let process = self.new_process(id);
        self.server(id).handle.shutdown(); // This only keeps its shards from logging an error when they are dropped.
        let site = Site { network: &self.network, host, process, shards: 1 };
        let options = (self.new_options)(&self.network, id);
        let shard = site.start(Identity::new(id, process), config, options, no_names()).unwrap().remove(0);
        let server = Rc::new(RefCell::new(Server::new(shard.shard.handle(), &self.network)));
        self.threads.push(Thread::new(shard, &server, &self.network));
        self.servers[usize::from(id.0)] = server;
    }
}

impl<S: Embedder> Drop for PacedPair<S> {
    /// The shards are not polled again. This only keeps them from logging an error.
    fn drop(&mut self) {
        for id in ENDS {
            self.server(id).handle().shutdown();
        }
    }
}
