//! All that the server has to say about links: it accepts, dials, renews, sends, receives and closes them,
//! and lets an operator see and reload them.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use compio::net::TcpStream;
use compio::runtime::{JoinHandle, spawn};
use compio::time::{sleep, timeout};
use replink_compio::transport::config::Address;
use replink_compio::transport::frame::GoodbyeReason;
use replink_compio::transport::memory::{OwnBuffer, OwnMemory};
use replink_compio::transport::{Config, OwnedFrame, ReplicaId, incarnation};
use replink_compio::{AsyncLink, AsyncSender, DetachedLink, LinkEndpoint};
use replink_ops::{MetricsServer, Monitor, Reloader, RunningReloader, RunningServer};

use crate::Failure;
use crate::message::Message;
use crate::settings::{self, Node};

/// How long a message waits before it looks for a newer link again.
const RESEND_DELAY: Duration = Duration::from_millis(2);

/// How often the server looks for a change of the roster.
const ROSTER_INTERVAL: Duration = Duration::from_millis(100);

impl OwnBuffer for Message {
    fn truncate(&mut self, len: usize) {
        self.shorten(len);
    }
}

/// Each thread of the server has a clone.
#[derive(Clone)]
pub(crate) struct Bus {
    endpoint: LinkEndpoint,
    memory: Arc<OwnMemory<Message>>,
}

impl Bus {
    pub(crate) fn new(config: &Config, replica: ReplicaId) -> Result<Self, Failure> {
        let memory = Arc::new(OwnMemory::new(Message::zeroed));
        let endpoint = LinkEndpoint::new(config, replica, incarnation()?)?;
        Ok(Self { endpoint: endpoint.with_memory(memory.clone()).with_renewal(), memory })
    }

    /// Serves the metrics, and lets `reloader` reload `file`, until the results are dropped.
    pub(crate) fn operate(
        &self,
        reloader: Reloader,
        file: PathBuf,
        own: Node,
    ) -> Result<(RunningReloader, RunningServer), Failure> {
        let monitor = Monitor::for_endpoint(self.endpoint.handle());
        let endpoint = self.endpoint.clone();
        let reload = move || {
            let settings = settings::load(&file)?;
            if !settings.nodes.contains(&own) {
                return Err("this replica's own entry in the roster has changed; restart it".into());
            }
            Ok(endpoint.reload(&settings.cluster)?)
        };
        let reloader = reloader.start_for_endpoint(&monitor, reload)?;
        Ok((reloader, MetricsServer::bind(own.metrics_address())?.start(&monitor)?))
    }

    /// Returns the other replicas in the roster of the last reload.
    pub(crate) fn peers(&self) -> Vec<ReplicaId> {
        let handle = self.endpoint.handle();
        handle.config().nodes.iter().map(|node| node.id).filter(|&id| id != handle.replica()).collect()
    }

    /// Starts a task for each peer that the roster has or gains, and cancels it when a reload removes that
    /// peer.
    pub(crate) async fn for_each_peer(self, start: impl Fn(ReplicaId) -> JoinHandle<()>) {
        let mut tasks = HashMap::new();
        loop {
            let peers = self.peers();
            tasks.retain(|peer, _| peers.contains(peer));
            for peer in peers {
                tasks.entry(peer).or_insert_with(|| start(peer));
            }
            sleep(ROSTER_INTERVAL).await;
        }
    }

    /// Authenticates an accepted socket. The link can then go to any thread. A probe yields none.
    pub(crate) async fn accept(&self, socket: TcpStream) -> Result<Option<DetachedLink>, Failure> {
        let Some(link) = self.endpoint.accept(socket).await? else { return Ok(None) };
        Ok(Some(link.detach().await.map_err(io::Error::from)?))
    }

    /// Dials `peer` once its link has ended or is due for renewal. Call this in a loop, with a pause.
    pub(crate) async fn dial(&self, peer: ReplicaId) -> Result<DetachedLink, Failure> {
        self.endpoint.link_needed(peer).await;
        // A reload may have moved the peer during the wait.
        let config = self.endpoint.handle().config();
        let Some(&Address::Ip(address)) = config.node(peer).map(|node| &node.address) else {
            return Err("the peer has left the roster".into());
        };
        let link = self.endpoint.dial(peer, [address]).await?;
        Ok(link.detach().await.map_err(io::Error::from)?)
    }

    /// Returns the next message, or `None` once the link has closed gracefully.
    pub(crate) async fn receive(&self, link: &mut AsyncLink) -> Result<Option<Message>, Failure> {
        match link.receive_with(|frame| frame.into_own(&self.memory)).await {
            Ok(message) => Ok(Some(message)),
            Err(end) if end.is_graceful() => Ok(None),
            Err(end) => Err(end.into()),
        }
    }
}

/// The newest link to each peer, with the task that receives it and owns those of older links. All are on one
/// thread.
#[derive(Default)]
pub(crate) struct Links(RefCell<HashMap<ReplicaId, (AsyncSender, JoinHandle<()>)>>);

impl Links {
    /// Sends on `link` from now on, and starts the task that `receives` it to its end.
    pub(crate) fn adopt(&self, link: AsyncLink, receives: impl AsyncFnOnce(AsyncLink) + 'static) {
        let peer = link.peer().replica;
        let sender = link.sender();
        // A renewal holds its frames back until the older task has taken its own. Dropping that task closes
        // its link.
        let older = self.0.borrow_mut().remove(&peer).filter(|_| link.is_renewal()).map(|(_, task)| task);
        let task = spawn(async move {
            receives(link).await;
            if let Some(older) = older {
                let _ = older.await;
            }
        });
        self.0.borrow_mut().insert(peer, (sender, task));
    }

    /// Queues a message without copying its body. It waits for room, and up to `link_wait` for a link.
    /// Returns `false` if none has come, which means that the peer is lost.
    pub(crate) async fn send(
        &self,
        peer: ReplicaId,
        message: Message,
        link_wait: Duration,
    ) -> Result<bool, Failure> {
        let frame = OwnedFrame::from_buffer(message)?;
        let mut waited = Duration::ZERO;
        loop {
            let newest = self.0.borrow().get(&peer).map(|(sender, _)| sender.clone());
            if let Some(sender) = newest {
                match sender.send(&frame.header, frame.body.clone()).await {
                    // The link is closing, and has not taken the frame. Its replacement will.
                    Err(refused) if refused.is_gone() => {}
                    Err(misuse) => return Err(misuse.into()),
                    Ok(()) => return Ok(true),
                }
            }
            sleep(RESEND_DELAY).await;
            waited += RESEND_DELAY;
            if waited >= link_wait {
                return Ok(false);
            }
        }
    }

    /// Closes all links. A slow or hung peer gets only `grace`, where the link itself would wait for up to a
    /// minute.
    pub(crate) async fn close(&self, grace: Duration) {
        let links = self.0.take();
        for (sender, _) in links.values() {
            sender.leave(GoodbyeReason::SHUTDOWN);
        }
        let closing = async {
            for (_, receiving) in links.into_values() {
                let _ = receiving.await;
            }
        };
        let _ = timeout(grace, closing).await;
    }
}
