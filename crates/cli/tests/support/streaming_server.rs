//! [`StreamingServer`]: a replica in the test's own process, which puts traffic on all its links while an
//! operator works.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use replink_ops::{MetricsServer, Monitor, Reloader};
use replink_tests::shard_threads::wait_until;
use replink_transport::{Command, Config, Event, GenericHeader, Handle, Node, NodeOptions, ReplicaId, Shard};

use super::process::TEST_TIMEOUT;

/// The time between two Prepares on a lane.
const INTERVAL: Duration = Duration::from_millis(5);

/// A server with the metrics and reloads of `replink serve`. It fails if an acknowledgement is missing
/// without a `Down`.
///
/// It handles SIGHUP, so its test needs a process of its own.
pub struct StreamingServer {
    node: Handle,
    streams: Arc<Streams>,
    thread: JoinHandle<()>,
}

type Streams = Mutex<BTreeMap<(ReplicaId, u16), Stream>>;

/// The Prepares of one peer and lane, which are numbered from 1.
#[derive(Clone, Default)]
struct Stream {
    sent: u32,
    acknowledged: u32,
    has_lost_link: bool,
}

impl StreamingServer {
    pub fn start(file: PathBuf, replica: ReplicaId, metrics: SocketAddr) -> Self {
        let reloader = Reloader::new().on_sighup().unwrap();
        let node = Node::bind(Config::load(&file).unwrap(), NodeOptions::new(replica)).unwrap();
        let shard = node.into_shards(1).unwrap().remove(0);
        let node = shard.handle();
        let monitor = Monitor::new(node.clone());
        let reloader = reloader.start(&monitor, move |node| Ok(node.reload(Config::load(&file)?)?)).unwrap();
        let server =
            MetricsServer::bind_when_released(metrics, TEST_TIMEOUT).unwrap().start(&monitor).unwrap();
        let streams = Arc::<Streams>::default();
        let thread = thread::spawn({
            let streams = Arc::clone(&streams);
            move || {
                stream(shard, &streams);
                drop((reloader, server));
            }
        });
        Self { node, streams, thread }
    }

    /// Waits until each connected lane has acknowledged a new Prepare. That would reveal any earlier loss.
    pub fn expect_progress(&self) {
        let before = self.streams.lock().unwrap().clone();
        for ((peer, lane), Stream { sent, .. }) in before {
            wait_until("a new Prepare is acknowledged", || {
                self.streams.lock().unwrap()[&(peer, lane)].acknowledged > sent
                    || !self.node.is_connected(peer, lane)
            });
        }
    }

    pub fn stop(self) {
        self.node.shutdown();
        self.thread.join().unwrap();
    }
}

fn stream(mut shard: Shard, streams: &Streams) {
    let node = shard.handle();
    let mut last_round = Instant::now();
    while !shard.is_stopped() {
        let mut events = shard.poll(Some(INTERVAL)).unwrap();
        let mut streams = streams.lock().unwrap();
        while let Some(event) = events.next() {
            match event {
                Event::Up(up) => _ = streams.entry((up.peer.replica, up.peer.lane)).or_default(),
                Event::Down(down) => {
                    streams.get_mut(&(down.peer.replica, down.peer.lane)).unwrap().has_lost_link = true;
                }
                Event::Frame { peer, lane, frame, .. } => {
                    streams.get_mut(&(peer, lane)).unwrap().acknowledge(frame.header().view.get());
                }
                _ => {}
            }
        }
        if last_round.elapsed() < INTERVAL {
            continue;
        }
        last_round = Instant::now();
        for (&lane, stream) in streams.iter_mut() {
            let mut prepare = GenericHeader::new(node.cluster(), Command::PREPARE, 5);
            prepare.view = (stream.sent + 1).into();
            if node.queue(lane, &prepare, "entry").is_ok() {
                stream.sent += 1;
            }
        }
    }
}

impl Stream {
    fn acknowledge(&mut self, number: u32) {
        let expected = self.acknowledged + 1;
        assert!(
            number == expected || (number > expected && self.has_lost_link),
            "got {number} for {expected}"
        );
        self.acknowledged = number;
        self.has_lost_link = false;
    }
}
