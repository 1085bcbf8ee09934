//! A stand-in for a replication protocol. Each replica streams numbered entries to each peer, which checks
//! their order.
//!
//! A replica that stops sends the number of its last entry, and waits until its peers have acknowledged that
//! and have stopped too. A real protocol would also resend the entries that a failed link has lost.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use compio::runtime::spawn;
use compio::time::{sleep, timeout};
use replink_compio::transport::ReplicaId;
use replink_compio::{AsyncLink, DetachedLink};

use crate::Failure;
use crate::bus::{Bus, Links};
use crate::message::{COMMIT, Message, PREPARE, PREPARE_OK};
use crate::server::report;
use crate::settings::{Server, Settings};

/// How long a replica that stops waits for its peers to do so.
const STOP_TIMEOUT: Duration = Duration::from_mins(1);

/// How long it then waits for their goodbyes.
const CLOSE_GRACE: Duration = Duration::from_secs(1);

/// The least time that a renewal gets, even without heartbeats.
const LINK_WAIT_MIN: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) struct Replication {
    bus: Bus,
    links: Links,
    /// How long a peer may be without a link before it counts as lost.
    link_wait: Duration,
    replica: ReplicaId,
    cluster: [u8; 16],
    settings: Server,
    peers: RefCell<BTreeMap<ReplicaId, Progress>>,
    is_stopping: Arc<AtomicBool>,
}

#[derive(Default)]
struct Progress {
    /// The peer's last entry that has arrived.
    received: u64,
    /// How often an entry did not follow the one before it.
    gaps: u64,
    has_stopped: bool,
    has_acknowledged: bool,
}

impl Replication {
    pub(crate) fn new(
        bus: Bus,
        settings: &Settings,
        replica: ReplicaId,
        is_stopping: Arc<AtomicBool>,
    ) -> Self {
        Self {
            bus,
            links: Links::default(),
            link_wait: settings.cluster.link.heartbeat_timeout.max(LINK_WAIT_MIN),
            replica,
            cluster: settings.cluster.cluster.0,
            settings: settings.server,
            peers: RefCell::default(),
            is_stopping,
        }
    }

    /// Receives on each link that the other thread passes on.
    pub(crate) async fn adopt(self: Rc<Self>, new_links: flume::Receiver<DetachedLink>) {
        while let Ok(link) = new_links.recv_async().await {
            let this = Rc::clone(&self);
            match link.attach() {
                Ok(link) => {
                    self.links.adopt(link, async move |link| report(this.replica, this.receive(link).await));
                }
                Err(error) => report(self.replica, Err(error.into())),
            }
        }
    }

    /// Streams to all peers until the replica stops.
    pub(crate) async fn run(self: Rc<Self>) -> Result<(), Failure> {
        let this = Rc::clone(&self);
        let _streaming = spawn(self.bus.clone().for_each_peer(move |peer| {
            let this = Rc::clone(&this);
            spawn(async move { report(this.replica, this.stream_to(peer).await) })
        }));
        let is_done = || self.bus.peers().into_iter().all(|peer| self.is_done_with(peer));
        // A replica without a limit keeps running even if it has no peers, because a reload may add some.
        let has_sent_all = || self.settings.entries.is_some() && is_done();
        wait_until(|| has_sent_all() || self.is_stopping.load(Ordering::Relaxed)).await;
        let stopped = timeout(STOP_TIMEOUT, wait_until(is_done)).await;
        self.links.close(CLOSE_GRACE).await;
        Ok(stopped.map_err(|_| "a peer has not stopped in time")?)
    }

    async fn stream_to(&self, peer: ReplicaId) -> Result<(), Failure> {
        let mut op = 0;
        while self.settings.entries.is_none_or(|entries| op < entries)
            && !self.is_stopping.load(Ordering::Relaxed)
        {
            let entry = Message::new(self.cluster, PREPARE, op + 1, self.settings.entry_bytes);
            // A lost peer gets the same entry when it returns.
            if self.links.send(peer, entry, self.link_wait).await? {
                op += 1;
            }
        }
        // Once the replica stops, `STOP_TIMEOUT` ends these attempts.
        while !self.links.send(peer, Message::new(self.cluster, COMMIT, op, 0), self.link_wait).await? {}
        Ok(())
    }

    async fn receive(&self, mut link: AsyncLink) -> Result<(), Failure> {
        let peer = link.peer().replica;
        while let Some(message) = self.bus.receive(&mut link).await? {
            let op = message.header().op.get();
            match message.header().command {
                PREPARE => {
                    self.update(peer, |progress| {
                        progress.gaps += u64::from(op != progress.received + 1);
                        progress.received = op;
                    });
                    // This stands for a write to the disk, for which the message is aligned.
                    sleep(Duration::from_millis(self.settings.store_millis)).await;
                }
                COMMIT => {
                    let answer = Message::new(self.cluster, PREPARE_OK, op, 0);
                    if !self.links.send(peer, answer, self.link_wait).await? {
                        return Err(format!("replica {peer} is lost, and gets no answer").into());
                    }
                    self.update(peer, |progress| {
                        let gaps = progress.gaps + u64::from(op != progress.received);
                        println!(
                            "replica {}: {op} entries from replica {peer}, with {gaps} gaps",
                            self.replica
                        );
                        progress.has_stopped = true;
                    });
                }
                PREPARE_OK => self.update(peer, |progress| progress.has_acknowledged = true),
                command => {
                    return Err(format!("replica {peer} has sent the unknown command {command}").into());
                }
            }
        }
        Ok(())
    }

    fn is_done_with(&self, peer: ReplicaId) -> bool {
        self.peers
            .borrow()
            .get(&peer)
            .is_some_and(|progress| progress.has_stopped && progress.has_acknowledged)
    }

    fn update(&self, peer: ReplicaId, change: impl FnOnce(&mut Progress)) {
        change(self.peers.borrow_mut().entry(peer).or_default());
    }
}

async fn wait_until(is_done: impl Fn() -> bool) {
    while !is_done() {
        sleep(POLL_INTERVAL).await;
    }
}
