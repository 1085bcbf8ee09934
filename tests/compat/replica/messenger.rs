//! One of two replicas on a `Messenger`, driven by `test_cluster_messenger.py`. It must also build against
//! the release.
//!
//! ```text
//! compat-messenger CONFIG REPLICA_ID
//! ```
//!
//! Its commands and its output are a subset of those of `main.rs`, so either program can be the other's peer.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::unwrap_used,
    reason = "the test reads the output, and notices a panic"
)]

mod payload;
mod script;

use std::collections::HashMap;
use std::env;

use replink_requests::{Class, Messenger, OpenRequest, Received, RequestId};
use replink_tokio::transport::{Event, Node, NodeOptions};
use replink_tokio::{Bytes, Config, PeerError, ReplicaId};

use crate::payload::{is_numbered, label, numbered_payload, outcome, report_sent};
use crate::script::{Command, FOREVER};

struct Replica {
    messenger: Messenger,
    peer: ReplicaId,
    /// While this is true, the replica does not call `recv`.
    is_stalled: bool,
    /// The labels of the requests that the peer has yet to echo.
    echoes: HashMap<RequestId, String>,
    /// The `ask` commands that wait for their reply.
    asks: HashMap<RequestId, Command>,
}

impl Replica {
    fn execute(&mut self, command: Command) {
        let mut result = Ok(());
        match command.name() {
            "send" => result = command.arguments().into_iter().try_for_each(|item| self.send(item)),
            "ask" => {
                let request = command.arguments().join(" ").into();
                let id = self.messenger.request(self.peer, Class::Ordered, request, FOREVER).unwrap();
                self.asks.insert(id, command);
                return;
            }
            "stall" => self.is_stalled = true,
            "unstall" => self.is_stalled = false,
            "shutdown" => self.messenger.shutdown(FOREVER),
            name => panic!("unknown command {name}"),
        }
        command.finish(&outcome(result));
    }

    /// Queues an item given as `KIND:SIZE`. The output `echoed` follows when the reply to a request arrives.
    fn send(&mut self, item: &str) -> Result<(), PeerError> {
        let (kind, size) = item.split_once(':').unwrap();
        let (class, kind) = match kind.split_once('-') {
            Some(("bulk", kind)) => (Class::Bulk, kind),
            Some(("urgent", kind)) => (Class::Urgent, kind),
            _ => (Class::Ordered, kind),
        };
        let payload = numbered_payload(size);
        let label = label(&payload);
        match kind {
            "message" => self.messenger.send(self.peer, class, payload)?,
            "broadcast" => self.messenger.broadcast(class, &payload).pop().map_or(Ok(()), Err)?,
            "request" => {
                let id = self.messenger.request(self.peer, class, payload, FOREVER)?;
                self.echoes.insert(id, label.clone());
            }
            _ => panic!("unknown kind {kind}"),
        }
        report_sent(item, &label);
        Ok(())
    }

    fn receive(&mut self) {
        while !self.is_stalled
            && let Some(received) = self.messenger.recv()
        {
            match received {
                Received::PeerUp(_) => println!("peer up"),
                Received::PeerDown(_) => println!("peer down"),
                Received::Message(_, message) => println!("received {}", label(&message)),
                Received::Request(payload, request) => self.handle_request(payload, request),
                Received::Reply(id, reply) => self.handle_reply(id, reply),
                _ => {}
            }
        }
    }

    /// Echoes a numbered payload, and refuses any other request.
    fn handle_request(&mut self, payload: Bytes, request: OpenRequest) {
        if is_numbered(&payload) {
            println!("received {}", label(&payload));
            self.messenger.reply(request, payload).unwrap();
        } else {
            self.messenger.refuse(request);
        }
    }

    fn handle_reply(&mut self, id: RequestId, reply: Result<Bytes, PeerError>) {
        if let Some(command) = self.asks.remove(&id) {
            command.finish(&outcome(reply.map(drop)));
        } else {
            let sent = self.echoes.remove(&id).unwrap();
            assert_eq!(label(&reply.unwrap()), sent);
            println!("echoed {sent}");
        }
    }
}

fn main() {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let config = Config::load(&arguments[0]).unwrap();
    let id = arguments[1].parse().unwrap();
    let node = Node::bind(config, NodeOptions::new(ReplicaId(id))).unwrap();
    let mut shard = node.into_shards(1).unwrap().remove(0);
    let waker = shard.waker();
    let mut commands = script::start(move || waker());
    let mut replica = Replica {
        messenger: Messenger::new(&mut shard),
        peer: ReplicaId(1 - id),
        is_stalled: false,
        echoes: HashMap::new(),
        asks: HashMap::new(),
    };
    while !shard.is_stopped() {
        let mut events = shard.poll(replica.messenger.flush()).unwrap();
        while let Some(event) = events.next() {
            if let Some(Event::Up(up)) = replica.messenger.handle_event(event) {
                println!("link {}", up.peer.lane);
            }
        }
        while let Ok(command) = commands.try_recv() {
            replica.execute(command);
        }
        replica.receive();
    }
    println!("stopped");
    // Only the end of the input ends the program.
    while commands.blocking_recv().is_some() {}
}
