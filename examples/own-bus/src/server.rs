//! One replica's two threads. The first accepts and dials, and passes each link to the second, which
//! replicates.

use std::net::TcpListener;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use compio::driver::{DriverType, ProactorBuilder};
use compio::runtime::{Runtime, spawn};
use compio::time::sleep;
use replink_compio::DetachedLink;
use replink_compio::transport::ReplicaId;
use replink_ops::Reloader;

use crate::bus::Bus;
use crate::replication::Replication;
use crate::{Failure, settings};

/// The wake-ups from other threads that a runtime can hold. It must exceed the number of tasks that other
/// threads may wake.
const SYNC_QUEUE_SIZE: usize = 1024;

/// The pause after each dial, and after a failed `accept`.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Runs `replica` until `is_stopping` is set, or it has sent all of its entries.
pub(crate) fn run(file: PathBuf, replica: ReplicaId, is_stopping: Arc<AtomicBool>) -> Result<(), Failure> {
    // This comes first, so that it notices a change during startup. Leave out `on_sighup` if your server has
    // another use for that signal.
    let reloader = Reloader::new().on_file_change().on_sighup()?;
    let settings = settings::load(&file)?;
    let own = settings.nodes.iter().find(|node| node.id() == replica).ok_or("the file lacks this replica")?;
    let bus = Bus::new(&settings.cluster, replica)?;
    let _operations = bus.operate(reloader, file, *own)?;

    let listener = TcpListener::bind(own.replica_address())?;
    let (to_worker, new_links) = flume::unbounded();
    let connector = Connector { bus: bus.clone(), replica, to_worker };
    let uses_polling = settings.server.polling;
    thread::Builder::new().name("connector".to_owned()).spawn(move || {
        let connecting = || runtime(uses_polling)?.block_on(connector.run(listener));
        report(replica, connecting());
    })?;

    runtime(uses_polling)?.block_on(async {
        let replication = Rc::new(Replication::new(bus, &settings, replica, is_stopping));
        let _adopting = spawn(Rc::clone(&replication).adopt(new_links));
        replication.run().await
    })
}

fn runtime(uses_polling: bool) -> Result<Runtime, Failure> {
    let mut proactor = ProactorBuilder::new();
    if uses_polling {
        proactor.driver_type(DriverType::Poll);
    }
    Ok(Runtime::builder().with_proactor(proactor).sync_queue_size(SYNC_QUEUE_SIZE).build()?)
}

#[derive(Clone)]
struct Connector {
    bus: Bus,
    replica: ReplicaId,
    to_worker: flume::Sender<DetachedLink>,
}

impl Connector {
    async fn run(self, listener: TcpListener) -> Result<(), Failure> {
        let dialer = self.clone();
        let _dialing =
            spawn(self.bus.clone().for_each_peer(move |peer| spawn(dialer.clone().keep_dialing(peer))));
        let listener = compio::net::TcpListener::from_std(listener)?;
        loop {
            let Ok((socket, _from)) = listener.accept().await else {
                // The process is probably out of descriptors, so an immediate retry would fail too.
                sleep(RETRY_DELAY).await;
                continue;
            };
            // Each connection has a task of its own, so that a silent client delays no other.
            let connector = self.clone();
            spawn(async move { connector.pass_on(connector.bus.accept(socket).await) }).detach();
        }
    }

    async fn keep_dialing(self, peer: ReplicaId) {
        // The replica with the lower id dials.
        while self.replica < peer && !self.to_worker.is_disconnected() {
            self.pass_on(self.bus.dial(peer).await.map(Some));
            sleep(RETRY_DELAY).await;
        }
    }

    fn pass_on(&self, link: Result<Option<DetachedLink>, Failure>) {
        match link {
            // This fails only once the worker has stopped.
            Ok(Some(link)) => drop(self.to_worker.send(link)),
            Ok(None) => {}
            // The metrics have the cause. Anyone can make a handshake fail, so a line for each could flood
            // the log.
            Err(failure) => tracing::debug!(replica = %self.replica, "no link: {failure}"),
        }
    }
}

pub(crate) fn report(replica: ReplicaId, result: Result<(), Failure>) {
    if let Err(failure) = result {
        tracing::warn!(%replica, "{failure}");
    }
}
