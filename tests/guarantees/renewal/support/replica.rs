//! [`Replica`]: an application and the library beneath it, on threads of their own.

use std::net::{SocketAddr, TcpListener};
use std::sync::MutexGuard;

use ::compio::driver::DriverType;
use replink_compio::LinkEndpoint;
use replink_transport::node::{Handle, Node, NodeOptions, NodeStats};
use replink_transport::{ReplicaId, incarnation};

use super::application::{Application, State};
use super::{compio, node};
use crate::support::settings::Settings;
use crate::support::threads::Workers;
use crate::ways::Place;

/// How a replica holds its links.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Node,
    NodeWithTwoShards,
    /// On `io_uring` if it dials, and on the polling driver if it accepts.
    Compio,
    /// Like `Compio`, but it claims this incarnation, which belongs to another process.
    Impostor(u64),
}

/// Dropping it closes its connections without a goodbye.
pub(crate) struct Replica {
    kind: Kind,
    id: u8,
    listener: TcpListener,
    roster: [SocketAddr; 2],
    application: Application,
    process: Option<Process>,
}

struct Process {
    library: Library,
    _workers: Workers,
}

enum Library {
    Node(Handle),
    Compio(LinkEndpoint),
}

impl Replica {
    /// Starts replica `id`. Replica 0 dials the second address of `roster`.
    pub(crate) fn start(
        kind: Kind,
        id: u8,
        listener: TcpListener,
        roster: [SocketAddr; 2],
        settings: &Settings,
    ) -> Self {
        let mut replica =
            Self { kind, id, listener, roster, application: Application::default(), process: None };
        replica.process = Some(replica.launch(settings));
        replica
    }

    fn launch(&self, settings: &Settings) -> Process {
        let config = settings.config(self.id, self.roster);
        let replica = ReplicaId(self.id);
        let listener = self.listener.try_clone().unwrap();
        let application = self.application.clone();
        let mut workers = Workers::default();
        let library = match self.kind {
            Kind::Node | Kind::NodeWithTwoShards => {
                let shards = if self.kind == Kind::Node { 1 } else { 2 };
                let node = Node::with_listener(config, NodeOptions::new(replica), listener).unwrap();
                Library::Node(node::start(node, shards, &application, &mut workers))
            }
            Kind::Compio | Kind::Impostor(_) => {
                let incarnation =
                    if let Kind::Impostor(claimed) = self.kind { claimed } else { incarnation().unwrap() };
                let endpoint = LinkEndpoint::new(&config, replica, incarnation).unwrap().with_renewal();
                let place = Place { replica, listener, dials: self.dials().then_some(self.roster[1]) };
                let driver = if self.dials() { DriverType::IoUring } else { DriverType::Poll };
                let library = Library::Compio(endpoint.clone());
                workers.spawn(move |stop| compio::run(driver, endpoint, place, application, &stop));
                library
            }
        };
        Process { library, _workers: workers }
    }

    /// Stops as a killed process does, and starts with a new incarnation.
    pub(crate) fn restart(&mut self, settings: &Settings) {
        self.process = None;
        let open = self.state().open.clone();
        for link in open {
            self.state().handle_end(link, "restart");
        }
        self.state().handle_loss();
        self.process = Some(self.launch(settings));
    }

    /// Passes the links of a node to a successor, which starts when the node has delivered its last frame.
    #[cfg(target_os = "linux")]
    pub(crate) fn hand_off(&mut self) {
        use std::os::unix::net::UnixStream;
        use std::thread;
        use std::time::{Duration, Instant};

        let Library::Node(handle) = self.library() else { panic!("only a node hands off") };
        let (giving, taking) = UnixStream::pair().unwrap();
        // A drain gets half of this, which is too little for the longest backlogs.
        let deadline = Instant::now() + Duration::from_secs(12);
        let (successor, result) = thread::scope(|scope| {
            let result = scope.spawn(|| handle.hand_over(&giving, deadline).unwrap());
            let successor =
                Node::take_over(handle.config(), NodeOptions::new(handle.replica()), &taking, deadline);
            (successor.unwrap(), result.join().unwrap())
        });
        while !handle.is_stopped() || !self.state().open.is_empty() {
            thread::sleep(Duration::from_millis(10));
        }
        self.process = None;
        self.state().handle_hand_off(!result.lost.is_empty());
        let mut workers = Workers::default();
        let library = Library::Node(node::start(successor, 1, &self.application, &mut workers));
        self.process = Some(Process { library, _workers: workers });
    }

    pub(crate) fn is_node(&self) -> bool {
        matches!(self.library(), Library::Node(_))
    }

    pub(crate) fn reload(&self, settings: &Settings) {
        self.state().note("reload");
        let config = settings.config(self.id, self.roster);
        match self.library() {
            Library::Node(handle) => handle.reload(config).unwrap(),
            Library::Compio(endpoint) => endpoint.reload(&config).unwrap(),
        }
    }

    pub(crate) fn stats(&self) -> NodeStats {
        match self.library() {
            Library::Node(handle) => handle.stats(),
            Library::Compio(endpoint) => endpoint.handle().stats(),
        }
    }

    fn library(&self) -> &Library {
        &self.process.as_ref().unwrap().library
    }

    pub(crate) fn dials(&self) -> bool {
        self.id == 0
    }

    /// Returns the address on which it listens.
    pub(crate) fn address(&self) -> SocketAddr {
        self.listener.local_addr().unwrap()
    }

    /// Returns the number of links that have ever come up.
    pub(crate) fn links(&self) -> usize {
        self.state().links.len()
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.application.state()
    }
}
