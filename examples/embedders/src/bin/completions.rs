//! A replica on a completion-based runtime (compio, with `io_uring` where available). It uses no `Node`, and decides
//! itself which links exist: one per peer, on lane 0.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;

use compio::net::TcpListener;
use compio::runtime::{Runtime, spawn};
use compio::time::sleep;
use embedders::protocol::{Window, answer_to, prepare};
use embedders::{Addresses, Arguments, Failure, RETRY_DELAY, log_problem, print_answers};
use replink_compio::{AsyncLink, LinkEndpoint};
use replink_transport::frame::ReplicaId;
use replink_transport::incarnation;

/// The state shared by all link tasks.
struct Replica {
    endpoint: LinkEndpoint,
    /// How many Prepares to send to each peer, or `None` to only answer.
    prepares: Option<u32>,
    /// The peers that have answered every Prepare and closed their link.
    finished_peers: RefCell<BTreeSet<ReplicaId>>,
    /// Gets one message for each entry of `finished_peers`.
    peer_finished: flume::Sender<()>,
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
    let endpoint = LinkEndpoint::new(&config, own_id, incarnation()?)?;
    let (peer_finished, finished) = flume::unbounded();
    let replica = Rc::new(Replica { endpoint, prepares, finished_peers: RefCell::default(), peer_finished });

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
    spawn(accept_loop(listener, replica)).detach();
    for _ in &peers {
        finished.recv_async().await?;
    }
    print_answers(peers.len() * prepares as usize);
    Ok(())
}

/// Dials `peer`, and redials whenever the link ends.
async fn dial_loop(peer: ReplicaId, addresses: Vec<SocketAddr>, replica: Rc<Replica>) {
    loop {
        match replica.endpoint.dial(peer, addresses.clone()).await {
            Ok(link) => serve(link, &replica).await,
            Err(failure) => log_problem(peer, &failure),
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn accept_loop(listener: TcpListener, replica: Rc<Replica>) {
    loop {
        let Ok((socket, address)) = listener.accept().await else {
            // The process is probably out of descriptors, so an immediate retry would fail too.
            sleep(RETRY_DELAY).await;
            continue;
        };
        let replica = Rc::clone(&replica);
        let task = spawn(async move {
            match replica.endpoint.accept(socket).await {
                Ok(Some(link)) => serve(link, &replica).await,
                Ok(None) => {} // a probe
                Err(failure) => log_problem(address, &failure),
            }
        });
        task.detach();
    }
}

/// Runs a link until it ends.
async fn serve(link: AsyncLink, replica: &Replica) {
    let peer = link.peer().replica;
    // A peer that did not finish on an earlier link gets every Prepare again.
    let has_finished = replica.finished_peers.borrow().contains(&peer);
    let answered_earlier = if has_finished { replica.prepares.unwrap_or(0) } else { 0 };
    let mut window = Window::new(replica.prepares, answered_earlier);

    if let Err(failure) = replicate(link, &mut window).await {
        return log_problem(peer, &failure);
    }
    if window.is_finished() && replica.finished_peers.borrow_mut().insert(peer) {
        let _ = replica.peer_finished.send(()); // This fails only while the program exits.
    }
}

/// Answers the peer's Prepares, and sends this replica's as fast as the peer answers them. Returns when the link has
/// closed gracefully.
async fn replicate(mut link: AsyncLink, window: &mut Window) -> Result<(), Failure> {
    let sender = link.sender();
    while !window.is_finished() {
        while let Some(view) = window.next_to_send() {
            let frame = prepare(link.cluster(), view);
            match sender.queue(&frame.header, frame.body) {
                Ok(()) => window.mark_sent(),
                // Read instead of waiting for room, since the peer may be waiting too.
                Err(full) if full.is_backpressure() => break,
                Err(error) => return Err(error.into()),
            }
        }
        let frame = match link.receive().await {
            Ok(frame) => frame,
            Err(end) if end.is_graceful() => return Ok(()),
            Err(end) => return Err(end.into()),
        };
        if window.is_next_answer(&frame.header) {
            window.mark_answered();
        } else if let Some(answer) = answer_to(&frame.header, &frame.body) {
            sender.send(&answer.header, answer.body).await?;
        }
    }
    Ok(link.close().await?)
}
