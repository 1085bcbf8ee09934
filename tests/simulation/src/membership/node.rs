//! [`Node`]: one process, with one shard.

use std::net::SocketAddr;
use std::time::Duration;

use replink_frame::{Command, GenericHeader, ReplicaId};
use replink_handshake::Peer;
use replink_sim::Random;
use replink_sim::internals::driver::SimSocket;
use replink_sim::internals::network::{EndId, HostId, Identity, Network, ProcessId};
use replink_sim::internals::thread::{ShardThread, Site, no_names};
use replink_transport::config::Config;
use replink_transport::driver::Token;
use replink_transport::internals::testing::check_shard;
use replink_transport::membership::{JoinRequest, MembershipEvent};
use replink_transport::node::{Event, Handle, NodeOptions};

use crate::hand_off::{EXPORT_MAX, Export, faithfully};

/// An event that matters to the embedder or to a rule.
#[derive(Debug)]
pub(super) enum Input {
    Up(Peer),
    /// A link to this replica has gone down, or was renewed.
    Ended(ReplicaId),
    /// A peer has sent the first entries of the log, this many.
    Entries(usize),
    Join(JoinRequest),
    Membership(MembershipEvent),
    Rejected(SocketAddr),
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: ProcessId,
    pub(super) host: HostId,
    pub(super) handle: Handle<SimSocket>,
    pub(super) thread: ShardThread,
    network: Network,
    /// The links and the listener on their way to a successor, and when it stops waiting for them.
    export: Option<(Export, u64)>,
}

impl Node {
    /// Starts a process that has no predecessor.
    pub(super) fn start(
        network: &Network,
        (id, host): (ProcessId, HostId),
        config: Config,
        options: NodeOptions,
    ) -> Self {
        let identity = Identity::new(options.replica, id);
        let site = Site { network, host, process: id, shards: 1 };
        Self::new(site, site.start(identity, config, options, no_names()).unwrap())
    }

    fn new(site: Site<'_>, mut threads: Vec<ShardThread>) -> Self {
        let thread = threads.remove(0);
        let handle = thread.shard.handle();
        Self {
            id: site.process,
            host: site.host,
            handle,
            thread,
            network: site.network.clone(),
            export: None,
        }
    }

    /// Polls the shard once, and logs its events.
    pub(super) fn poll(&mut self) -> Vec<Input> {
        let mut inputs = Vec::new();
        let note = |what: std::fmt::Arguments<'_>| {
            self.network.lock().note(format_args!(
                "{:?}, replica {}: {what}",
                self.host,
                self.handle.replica()
            ));
        };
        let mut events = self.thread.shard.poll(Some(Duration::ZERO)).unwrap();
        while let Some(event) = events.next() {
            inputs.push(match event {
                Event::Up(up) => {
                    note(format_args!("{} up: {} at {}", up.link, up.peer.replica, up.address));
                    Input::Up(up.peer)
                }
                Event::Down(down) => {
                    note(format_args!("{} down: {} -- {}", down.link, down.peer.replica, down.reason));
                    Input::Ended(down.peer.replica)
                }
                Event::Renewed { link, peer, by, .. } => {
                    note(format_args!("{link} renewed by {by}"));
                    Input::Ended(peer)
                }
                Event::Frame { frame, .. } => Input::Entries(frame.header().reserved_command[0].into()),
                Event::Join(request) => {
                    note(format_args!(
                        "{} asks to join as {}",
                        request.member().address,
                        request.member().id
                    ));
                    Input::Join(request)
                }
                Event::Membership(event) => {
                    note(format_args!("{} -- {event}", event.kind()));
                    Input::Membership(event)
                }
                Event::Rejected(refusal) => Input::Rejected(refusal.address),
                _ => continue,
            });
        }
        inputs
    }

    /// Sets the time of the next poll. This must follow a poll, and any use of the handle.
    pub(super) fn schedule(&mut self) {
        self.thread.wait(None);
    }

    /// Sends the first `count` entries of the log. If the link fails, the next one to come up carries them.
    pub(super) fn send_entries(&self, peer: ReplicaId, count: usize) {
        let mut header = GenericHeader::new(self.handle.cluster(), Command::PREPARE, 0);
        header.reserved_command[0] = u8::try_from(count).unwrap();
        let _ = self.handle.send((peer, 0), &header, Vec::new());
    }

    /// Returns the peer and this node's end of each link.
    pub(super) fn links(&self) -> Vec<(ReplicaId, EndId)> {
        let (links, state) = (self.handle.stats().links, self.network.lock());
        links
            .iter()
            .filter_map(|link| Some((link.peer.replica, state.end_of(self.id, Token(link.link.0))?)))
            .collect()
    }

    pub(super) fn check_invariants(&self) {
        check_shard(&self.thread.shard);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.thread.shard.is_stopped()
    }

    pub(super) fn is_handing_off(&self) -> bool {
        self.export.is_some()
    }

    pub(super) fn begin_hand_off(&mut self) {
        let export = Export::begin(&self.network, self.host, self.id, &self.handle).unwrap();
        let until = self.network.lock().now() + EXPORT_MAX;
        self.export = Some((export, until));
    }

    /// Returns whether it is time for [`Node::transfer`].
    pub(super) fn is_exported(&self, now: u64) -> bool {
        self.export.as_ref().is_some_and(|(export, until)| export.is_complete() || *until <= now)
    }

    /// Passes the links and the listener to a new process, and returns it.
    pub(super) fn transfer(
        &mut self,
        id: ProcessId,
        config: Config,
        options: NodeOptions,
        random: &mut Random,
    ) -> Self {
        let (export, _) = self.export.take().unwrap();
        let site = Site { network: &self.network, host: self.host, process: id, shards: 1 };
        let successor = export.give(site, config, options, random, faithfully);
        self.thread.waits_until = 0; // A simulated export does not wake the shard when it ends.
        Self::new(site, successor.start(no_names()))
    }
}
