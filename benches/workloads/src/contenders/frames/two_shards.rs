//! The traffic of the [workload on two shards](crate::scaling).

use std::future::poll_fn;
use std::mem;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use bytes::Bytes;
use futures_util::future::try_join;
use replink_transport::frame::ReplicaId;
use replink_transport::node::{Event, Handle, Placement};

use super::crashed_peer::CrashedPeer;
use super::header;
use super::poller::Poller;
use super::sockets::Socket;
use crate::contenders::replicas::{self, FOLLOWERS, RECEIVER, Replica, SENDER};
use crate::contenders::{headers, payload};
use crate::job::{Job, Tuning};
use crate::meter::METER;
use crate::scaling::{Layout, Load, Traffic};
use crate::testbed::{End, Testbed};

/// The threads that have finished a burst. Frames count only once both have.
static BUSY_THREADS: AtomicUsize = AtomicUsize::new(0);

/// The shards at both ends of one thread's link.
struct Pair<P: Poller> {
    leader: P::Unattached,
    follower: P::Unattached,
    follower_id: ReplicaId,
    crashed: Option<CrashedPeer>,
}

/// The replicas of one cluster.
struct Members {
    leader: Replica,
    followers: Vec<Replica>,
    /// One more replica, if the load has a peer that is down.
    crashed: Option<CrashedPeer>,
}

impl Members {
    fn new(testbed: &Testbed, followers: u8, lanes: u16, job: Job, load: Load) -> Result<Self> {
        let tuning = Tuning { is_plaintext: load.is_plaintext, ..job.tuning };
        let receivers = followers + u8::from(load.has_peer_down);
        let (leader, mut followers) = replicas::configure_cluster(testbed, receivers, lanes, tuning)?;
        let crashed = followers.pop_if(|_| load.has_peer_down);
        let crashed = crashed.map(|replica| CrashedPeer::start(replica, lanes)).transpose()?;
        Ok(Self { leader, followers, crashed })
    }
}

pub(super) fn start<P: Poller>(testbed: &Testbed, job: Job, load: Load) -> Result<()> {
    // Here, an `End` only selects the core.
    for (core, pair) in [End::Sender, End::Receiver].into_iter().zip(pairs::<P>(testbed, job, load)?) {
        P::Socket::spawn_thread(testbed, core, async move || {
            let leader = LinkEnd::<P>::new(pair.leader, pair.follower_id, load)?;
            let follower = LinkEnd::<P>::new(pair.follower, SENDER, load)?;
            try_join(leader.lead(pair.crashed), follower.follow()).await.map(drop)
        });
    }
    Ok(())
}

/// Starts the nodes of the job's layout.
fn pairs<P: Poller>(testbed: &Testbed, job: Job, load: Load) -> Result<[Pair<P>; 2]> {
    let pair = |leader, follower, follower_id, crashed| Pair { leader, follower, follower_id, crashed };
    match job.layout {
        Layout::Separate => {
            let separate = || -> Result<_> {
                let Members { leader, mut followers, crashed } = Members::new(testbed, 1, 1, job, load)?;
                let [leader] = shards::<P, 1>(leader)?;
                let [follower] = shards::<P, 1>(followers.remove(0))?;
                Ok(pair(leader, follower, RECEIVER, crashed))
            };
            Ok([separate()?, separate()?])
        }
        Layout::Lanes => {
            let Members { leader, mut followers, crashed } = Members::new(testbed, 1, 2, job, load)?;
            let [leader_0, leader_1] = shards::<P, 2>(leader)?;
            let [follower_0, follower_1] = shards::<P, 2>(followers.remove(0))?;
            Ok([
                pair(leader_0, follower_0, RECEIVER, crashed.clone()),
                pair(leader_1, follower_1, RECEIVER, crashed),
            ])
        }
        Layout::Peers => {
            let Members { leader, mut followers, crashed } = Members::new(testbed, 2, 1, job, load)?;
            let [for_even_ids, for_odd_ids] = shards::<P, 2>(leader)?;
            let [replica_1] = shards::<P, 1>(followers.remove(0))?;
            let [replica_2] = shards::<P, 1>(followers.remove(0))?;
            Ok([
                pair(for_odd_ids, replica_1, FOLLOWERS[0], crashed.clone()),
                pair(for_even_ids, replica_2, FOLLOWERS[1], crashed),
            ])
        }
    }
}

fn shards<P: Poller, const COUNT: usize>(replica: Replica) -> Result<[P::Unattached; COUNT]> {
    let node = replica.into_node_with(|options| options.placement(Placement::ByPeer))?;
    P::split(node, COUNT)?.try_into().map_err(|_| anyhow!("the node does not have {COUNT} shards"))
}

/// The shape of the traffic between two answers that the leader waits for.
struct Burst {
    frames: u64,
    frames_per_answer: u64,
    body_len: usize,
}

impl From<Traffic> for Burst {
    fn from(traffic: Traffic) -> Self {
        match traffic {
            Traffic::Headers => Self { frames: 256, frames_per_answer: 256, body_len: 0 },
            Traffic::Commits => Self { frames: 64, frames_per_answer: 1, body_len: 128 },
        }
    }
}

/// One end of a link.
struct LinkEnd<P> {
    shard: P,
    handle: Handle,
    peer: ReplicaId,
    burst: Burst,
    awaits: bool,
    /// Whether the link to `peer` is up on this shard.
    is_up: bool,
    /// A replica for which this end also queues each frame.
    crashed: Option<CrashedPeer>,
    sent: u64,
    received: u64,
}

impl<P: Poller> LinkEnd<P> {
    fn new(shard: P::Unattached, peer: ReplicaId, load: Load) -> Result<Self> {
        let shard = P::attach(shard)?;
        let (handle, burst) = (shard.handle(), load.traffic.into());
        Ok(Self {
            shard,
            handle,
            peer,
            burst,
            awaits: load.awaits,
            is_up: false,
            crashed: None,
            sent: 0,
            received: 0,
        })
    }

    async fn lead(mut self, crashed: Option<CrashedPeer>) -> Result<()> {
        let body = payload(self.burst.body_len);
        while !self.is_up {
            self.poll().await?;
        }
        self.exchange_burst(&body).await?;
        while crashed.as_ref().is_some_and(|crashed| !crashed.poll_crash(&self.handle)) {
            self.exchange_burst(&body).await?;
        }
        self.crashed = crashed;
        BUSY_THREADS.fetch_add(1, Ordering::Relaxed);
        loop {
            self.exchange_burst(&body).await?;
            if BUSY_THREADS.load(Ordering::Relaxed) == 2 {
                METER.advance_by(self.burst.frames);
            }
        }
    }

    async fn exchange_burst(&mut self, body: &Bytes) -> Result<()> {
        self.send_until(self.sent + self.burst.frames, body).await?;
        while self.received < self.sent / self.burst.frames_per_answer {
            self.poll().await?;
        }
        Ok(())
    }

    async fn follow(mut self) -> Result<()> {
        loop {
            self.poll().await?;
            self.send_until(self.received / self.burst.frames_per_answer, &Bytes::new()).await?;
        }
    }

    /// Queues frames until this end has sent `total`.
    async fn send_until(&mut self, total: u64, body: &Bytes) -> Result<()> {
        while self.sent < total {
            let header = header(self.handle.cluster(), self.sent, body.len());
            if let Some(crashed) = &self.crashed {
                crashed.queue(&self.handle, &header, body.clone())?;
            }
            if self.awaits {
                self.handle.queue_async(self.peer, &header, body.clone()).await?;
            } else {
                self.handle.queue(self.peer, &header, body.clone())?;
            }
            self.sent += 1;
        }
        Ok(())
    }

    /// Polls once, and checks the order of the frames.
    async fn poll(&mut self) -> Result<()> {
        // The other end needs this thread too.
        let wait_max = P::BLOCKS_THREAD.then_some(Duration::ZERO);
        if P::BLOCKS_THREAD {
            yield_now().await;
        }
        let Some(mut events) = self.shard.poll(wait_max).await? else { return Ok(()) };
        while let Some(event) = events.next() {
            match event {
                Event::Frame { frame, .. } => {
                    let sequence = headers::sequence(frame.header());
                    ensure!(
                        sequence == self.received,
                        "expected frame {}, but received {sequence}",
                        self.received
                    );
                    self.received += 1;
                }
                Event::Up(up) => self.is_up |= up.peer.replica == self.peer,
                Event::Down(down) if down.peer.replica == self.peer => {
                    bail!("a link went down: {}", down.reason)
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Lets the other end of the link run, on any runtime.
async fn yield_now() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
