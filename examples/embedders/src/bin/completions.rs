//! A replica on a completion-based runtime (compio, with `io_uring` where available), whose operations own
//! their buffers. It uses no `Node` and manages the links itself: one per peer, on lane 0.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Instant;

use compio::net::{TcpListener, TcpStream};
use compio::runtime::{Runtime, spawn};
use compio::time::sleep;
use embedders::compio_handshakes::{accept, dial};
use embedders::compio_link::{Bell, Link};
use embedders::protocol::{Window, answer_to, prepare};
use embedders::{Addresses, Arguments, Failure, RETRY_DELAY, log_problem, print_answers};
use replink_transport::config::Config;
use replink_transport::frame::{GoodbyeReason, ReplicaId};
use replink_transport::gate::{Gate, Slot, Terms};
use replink_transport::handshake::Authenticated;
use replink_transport::{Endpoint, incarnation};

/// The state shared by all link tasks.
struct Replica {
    endpoint: Endpoint,
    /// Limits how many connections can be unauthenticated at once.
    gate: RefCell<Gate>,
    config: Config,
    /// How many Prepares to send to each peer, or `None` to only answer.
    prepares: Option<u32>,
    /// The peers that have answered every Prepare and closed their link.
    finished_peers: RefCell<BTreeSet<ReplicaId>>,
    /// Rings when a peer is added to `finished_peers`.
    peer_finished: Bell,
}

impl Replica {
    async fn wait_for_finished_peers(&self, count: usize) {
        let check = || {
            let finished = self.finished_peers.borrow().len();
            (finished == count).then_some(())
        };
        self.peer_finished.until(check).await;
    }
}

fn main() -> Result<(), Failure> {
    let runtime = Runtime::new()?;
    let arguments = Arguments::parse()?;
    runtime.block_on(run(arguments))
}

async fn run(arguments: Arguments) -> Result<(), Failure> {
    let Arguments { config, replica: own_id, peers, prepares } = arguments;
    let addresses = Addresses::resolve(&config, own_id)?;
    let listener = TcpListener::bind(addresses.listen.as_slice()).await?;
    // Apply the file's link settings and its limits on unauthenticated connections.
    let endpoint = config.endpoint(own_id, None, incarnation()?)?;
    let gate = Gate::new(Terms::from(&config.auth), addresses.roster_ips());
    let replica = Rc::new(Replica {
        endpoint,
        gate: RefCell::new(gate),
        config,
        prepares,
        finished_peers: RefCell::default(),
        peer_finished: Bell::default(),
    });

    for (peer, peer_addresses) in addresses.roster {
        // Of two replicas, the one with the lower ID dials (H-1).
        if own_id < peer {
            spawn(dial_loop(peer, peer_addresses, Rc::clone(&replica))).detach();
        }
    }
    let Some(prepares) = prepares else {
        // Answer until the process is killed.
        accept_loop(listener, replica).await;
        return Ok(());
    };
    spawn(accept_loop(listener, Rc::clone(&replica))).detach();
    replica.wait_for_finished_peers(peers.len()).await;
    print_answers(peers.len() * prepares as usize);
    Ok(())
}

/// Dials `peer`, and redials whenever the link ends.
async fn dial_loop(peer: ReplicaId, addresses: Vec<SocketAddr>, replica: Rc<Replica>) {
    loop {
        if let Err(failure) = dial_and_serve(peer, &addresses, &replica).await {
            log_problem(peer, &failure);
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn dial_and_serve(peer: ReplicaId, addresses: &[SocketAddr], replica: &Replica) -> Result<(), Failure> {
    let timeout = replica.config.auth.handshake_timeout;
    let authenticated = dial(&replica.endpoint, peer, addresses.to_vec(), timeout).await?;
    serve(authenticated, replica).await
}

/// Accepts the connections that the gate admits.
async fn accept_loop(listener: TcpListener, replica: Rc<Replica>) {
    loop {
        let Ok((stream, address)) = listener.accept().await else {
            // The process is probably out of descriptors, so an immediate retry would fail too.
            sleep(RETRY_DELAY).await;
            continue;
        };
        let Ok(slot) = replica.gate.borrow_mut().admit(address.ip(), Instant::now()) else {
            // Dropping the stream closes it unread.
            continue;
        };
        let replica = Rc::clone(&replica);
        let task = spawn(async move {
            if let Err(failure) = accept_and_serve(stream, slot, &replica).await {
                log_problem(address, &failure);
            }
        });
        task.detach();
    }
}

async fn accept_and_serve(stream: TcpStream, slot: Slot, replica: &Replica) -> Result<(), Failure> {
    let authenticated = accept(&replica.endpoint, stream, &replica.gate, slot).await?;
    serve(authenticated, replica).await
}

/// Runs an authenticated link until it ends.
async fn serve(authenticated: Authenticated<TcpStream>, replica: &Replica) -> Result<(), Failure> {
    let peer = authenticated.peer().replica;
    let mut link = Link::open(authenticated, &replica.endpoint, &replica.config.link)?;
    // A peer that did not finish on an earlier link gets every Prepare again.
    let has_finished = replica.finished_peers.borrow().contains(&peer);
    let answered_earlier = if has_finished { replica.prepares.unwrap_or(0) } else { 0 };
    let mut window = Window::new(replica.prepares, answered_earlier);

    replicate(&mut link, &mut window, replica).await?;

    link.close().await?;
    if window.is_finished() {
        replica.finished_peers.borrow_mut().insert(peer);
        replica.peer_finished.ring();
    }
    Ok(())
}

/// Answers the peer's Prepares, and sends this replica's as fast as the peer answers them. Returns when the peer
/// has closed the link.
async fn replicate(link: &mut Link, window: &mut Window, replica: &Replica) -> Result<(), Failure> {
    let cluster = replica.endpoint.local().cluster;
    let sending = link.sending();
    loop {
        while let Some(view) = window.next_to_send() {
            let is_queued = sending.try_queue(&prepare(cluster, view))?;
            if !is_queued {
                // The send queue is full. Read instead of waiting, since the peer may be waiting too.
                break;
            }
            window.mark_sent();
        }
        if window.is_finished() {
            sending.leave(GoodbyeReason::SHUTDOWN);
        }
        let Some(frame) = link.receive().await? else {
            return Ok(());
        };
        if window.is_next_answer(frame.header()) {
            window.mark_answered();
        } else if let Some(answer) = answer_to(frame.header(), frame.body()) {
            sending.queue(&answer).await?;
        }
    }
}
