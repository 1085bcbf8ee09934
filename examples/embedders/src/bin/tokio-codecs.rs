//! A replica that runs framed links over its own tokio sockets. It uses no `Node`, so it dials, accepts and
//! reconnects itself: one link per peer, on lane 0.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use embedders::{Arguments, Failure, PAUSE, answer, complain, look_up, operation, say_answers};
use replink_tokio::{Acceptor, FramedLink, LinkEnd, StreamEndpoint, connect_tcp, dial};
use replink_transport::frame::{Command, ReplicaId};
use replink_transport::{gate::Terms, incarnation};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::sleep;

type Link = FramedLink<TcpStream>;

/// The state shared by all link tasks.
struct Replica {
    /// How many Prepares to send to each peer, or `None` to only answer.
    prepares: Option<u32>,
    /// How many Prepares each peer has acknowledged. A new link resumes from there.
    answered: Mutex<BTreeMap<ReplicaId, u32>>,
    /// Reports each peer that has acknowledged every Prepare.
    finished: UnboundedSender<ReplicaId>,
}

fn main() -> Result<(), Failure> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(run(Arguments::parse()?))
}

async fn run(Arguments { config, replica: own, mut peers, prepares }: Arguments) -> Result<(), Failure> {
    // Apply the file's link settings and its limits on unauthenticated connections.
    let endpoint = StreamEndpoint::of(&config, own, None, incarnation()?)?;
    let (roster, listen) = look_up(&config, own)?;
    let addresses = roster.values().flatten().map(SocketAddr::ip);
    let acceptor = Acceptor::new(endpoint.clone(), Terms::from(&config.auth), addresses);
    let listener = TcpListener::bind(&listen[..]).await?;

    let (finished, mut ends) = unbounded_channel();
    let replica = Arc::new(Replica { prepares, answered: Mutex::default(), finished });
    tokio::spawn(accept(listener, acceptor, Arc::clone(&replica)));
    for (peer, addresses) in roster.into_iter().filter(|&(peer, _)| peer > own) {
        tokio::spawn(dial_loop(endpoint.clone(), peer, addresses, Arc::clone(&replica))); // the lower id dials (H-1)
    }
    let Some(prepares) = prepares else { return std::future::pending().await };
    let expected = peers.len() * prepares as usize;
    while !peers.is_empty() {
        let done = ends.recv().await.ok_or("all link tasks have exited")?;
        peers.retain(|&peer| peer != done);
    }
    say_answers(expected);
    Ok(())
}

/// Dials `peer`, and redials whenever the link ends.
async fn dial_loop(endpoint: StreamEndpoint, peer: ReplicaId, at: Vec<SocketAddr>, replica: Arc<Replica>) {
    loop {
        serve(dial(&endpoint, peer, at.clone(), |at| connect_tcp(&endpoint, at)).await, peer, &replica).await;
        sleep(PAUSE).await;
    }
}

/// Accepts connections. The acceptor limits how many of them can be unauthenticated at once.
async fn accept(listener: TcpListener, acceptor: Acceptor, replica: Arc<Replica>) {
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            sleep(PAUSE).await; // probably out of descriptors
            continue;
        };
        let Ok(admission) = acceptor.admit(from.ip()) else { continue }; // close it unread
        let replica = Arc::clone(&replica);
        tokio::spawn(async move { serve(admission.accept(stream).await, from, &replica).await });
    }
}

/// Runs the link if its handshake succeeded, and logs any failure.
async fn serve(link: Result<Link, impl Into<Failure>>, from: impl Display, replica: &Replica) {
    let end = match link {
        Ok(link) => exchange(link, replica).await,
        Err(failure) => Err(failure.into()),
    };
    end.unwrap_or_else(|failure| complain(from, &failure));
}

/// Answers the peer's Prepares, and sends this replica's as fast as the peer acknowledges them.
async fn exchange(mut link: Link, replica: &Replica) -> Result<(), Failure> {
    link.stream().set_nodelay(true)?; // small frames must not wait for Nagle's algorithm
    if link.peer().lane != 0 {
        return link.receive().await.map(drop).or(Ok(())); // a probe: only answer its ping
    }
    let (peer, cluster) = (link.peer().replica, link.cluster());
    let answered = || replica.answered.lock().unwrap_or_else(PoisonError::into_inner);
    let mut done = answered().get(&peer).copied().unwrap_or(0);
    let mut next = done;
    while replica.prepares.is_none_or(|all| done < all) {
        while replica.prepares.is_some_and(|all| next < all) && next - done < 100 {
            let (header, body) = operation(cluster, next);
            link.ready().await?; // waits for space in the send queue
            link.queue(&header, body)?; // written in a batch with the following frames
            next += 1;
        }
        let frame = match link.receive().await {
            Err(LinkEnd::Left(_)) => return Ok(()),
            frame => frame?,
        };
        if frame.header().command == Command::PREPARE_OK && frame.header().view.get() == done {
            done += 1;
            answered().insert(peer, done);
        } else if let Some(answer) = answer(frame.header(), frame.body()) {
            link.ready().await?;
            link.queue(&answer, Bytes::new())?;
        }
    }
    link.close().await?;
    let _ = replica.finished.send(peer);
    Ok(())
}
