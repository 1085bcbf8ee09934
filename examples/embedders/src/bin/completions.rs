//! A replica on a completion-based runtime (compio, with `io_uring` where available), whose operations own
//! their buffers. It uses no `Node` and manages the links itself: one per peer, on lane 0.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use compio::net::{TcpListener, TcpStream};
use compio::runtime::{Runtime, spawn};
use compio::time::sleep;
use embedders::compio_handshakes::{Proved, accept, dial};
use embedders::compio_link::{Bell, Link};
use embedders::{Arguments, Failure, PAUSE, answer, complain, look_up, operation, say_answers};
use replink_transport::frame::{Command, GoodbyeReason, ReplicaId};
use replink_transport::gate::{Gate, Terms};
use replink_transport::{Endpoint, config::Config, handshake::Authenticated, incarnation};

/// The state shared by all link tasks.
struct Replica {
    endpoint: Endpoint,
    gate: RefCell<Gate>, // limits unauthenticated connections
    config: Config,
    /// How many Prepares to send to each peer, or `None` to only answer.
    prepares: Option<u32>,
    /// The peers that have acknowledged every Prepare and closed their link.
    done: RefCell<BTreeSet<ReplicaId>>,
    peer_done: Bell,
}

fn main() -> Result<(), Failure> {
    Runtime::new()?.block_on(run(Arguments::parse()?))
}

async fn run(Arguments { config, replica: own, peers, prepares }: Arguments) -> Result<(), Failure> {
    let (roster, listen) = look_up(&config, own)?;
    let listener = TcpListener::bind(&listen[..]).await?;
    let addresses = roster.values().flatten().map(SocketAddr::ip);
    let replica = Rc::new(Replica {
        endpoint: config.endpoint(own, None, incarnation()?)?, // applies the file's link settings
        gate: RefCell::new(Gate::new(Terms::from(&config.auth), addresses)),
        config,
        prepares,
        done: RefCell::default(),
        peer_done: Bell::default(),
    });
    for (peer, addresses) in roster.into_iter().filter(|&(peer, _)| peer > own) {
        spawn(dial_loop(peer, addresses, Rc::clone(&replica))).detach(); // the lower id dials (H-1)
    }
    let Some(prepares) = prepares else { return accept_loop(listener, replica).await };
    spawn(accept_loop(listener, Rc::clone(&replica))).detach();
    replica.peer_done.until(|| (replica.done.borrow().len() == peers.len()).then_some(())).await;
    say_answers(peers.len() * prepares as usize);
    Ok(())
}

/// Dials `peer`, and redials whenever the link ends.
async fn dial_loop(peer: ReplicaId, addresses: Vec<SocketAddr>, replica: Rc<Replica>) {
    loop {
        let timeout = replica.config.auth.handshake_timeout;
        serve(dial(&replica.endpoint, peer, addresses.clone(), timeout), peer, &replica).await;
        sleep(PAUSE).await;
    }
}

/// Accepts connections. The gate limits how many of them can be unauthenticated at once.
async fn accept_loop(listener: TcpListener, replica: Rc<Replica>) -> Result<(), Failure> {
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            sleep(PAUSE).await; // probably out of descriptors
            continue;
        };
        let Ok(slot) = replica.gate.borrow_mut().admit(from.ip(), Instant::now()) else { continue }; // close it unread
        let replica = Rc::clone(&replica);
        spawn(async move {
            serve(accept(&replica.endpoint, stream, &replica.gate, slot), from, &replica).await;
        })
        .detach();
    }
}

/// Runs the handshake and then the link, and logs any failure.
async fn serve(link: impl Future<Output = Proved>, from: impl Display, replica: &Replica) {
    let end = async { exchange(link.await?, replica).await };
    end.await.unwrap_or_else(|failure| complain(from, &failure));
}

/// Answers the peer's Prepares, and sends this replica's as fast as the peer acknowledges them.
async fn exchange(link: Authenticated<TcpStream>, replica: &Replica) -> Result<(), Failure> {
    let (peer, all) = (link.peer().replica, replica.prepares.unwrap_or(0));
    let mut link = Link::open(link, &replica.endpoint, &replica.config.link)?;
    let (sending, cluster) = (link.sending(), replica.endpoint.local().cluster);
    // Resend whatever the peer did not acknowledge on an earlier link.
    let mut answered = if replica.done.borrow().contains(&peer) { all } else { 0 };
    let mut next = answered;
    loop {
        // Limit the window. With more in flight, both ends could wait for queue space and neither would read.
        while next < all && next - answered < 100 && sending.try_queue(&operation(cluster, next))? {
            next += 1;
        }
        if replica.prepares == Some(answered) {
            sending.leave(GoodbyeReason::SHUTDOWN);
        }
        let Some(frame) = link.receive().await? else { break };
        if frame.header().command == Command::PREPARE_OK && frame.header().view.get() == answered {
            answered += 1;
        } else if let Some(answer) = answer(frame.header(), frame.body()) {
            sending.queue(&(answer, Bytes::new())).await?;
        }
    }
    link.close().await?;
    if replica.prepares == Some(answered) {
        replica.done.borrow_mut().insert(peer);
        replica.peer_done.ring();
    }
    Ok(())
}
