//! The receiving side of a replica in the seeded test. It stalls, answers late, abandons requests, and
//! refuses messages.

use std::rc::Rc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;
use replink_tokio::{Body, Cluster, Incoming, PeerError, Received, Responder};
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::ledger::{ItemId, Method, SharedLedger, payload};

/// The longest time for which a receiver takes no item. Its peers' windows and queues fill meanwhile.
pub(super) const STALL_MAX: Duration = Duration::from_millis(500);

/// Takes items until the cluster has stopped. Refuses up to `refusals` messages, and disconnects their
/// senders. Such a message counts as lost, so both ends must get a `PeerDown`.
pub(super) async fn receive(
    cluster: Cluster,
    mut incoming: Incoming,
    mut refusals: usize,
    ledger: SharedLedger,
    mut random: Xoshiro256PlusPlus,
) {
    let replica = cluster.replica();
    while let Some(received) = incoming.recv().await {
        match received {
            Received::Message(peer, _) if refusals > 0 && random.random_ratio(1, 20) => {
                refusals -= 1;
                cluster.disconnect(peer);
                ledger.borrow_mut().disconnected(replica, peer);
            }
            Received::Message(peer, bytes) => {
                ledger.borrow_mut().arrived(peer, replica, &bytes);
            }
            Received::Request(bytes, responder) => {
                let id = ledger.borrow_mut().arrived(responder.peer(), replica, &bytes);
                ledger.borrow_mut().open(id);
                let ledger = Rc::clone(&ledger);
                spawn_local(async move {
                    // The requester may have gone at any time, so an error here proves nothing.
                    let _ = answer(id, responder, &ledger).await;
                    ledger.borrow_mut().close(id);
                });
            }
            Received::PeerDown(peer) => ledger.borrow_mut().peer_down(replica, peer),
            Received::PeerUp(peer) => ledger.borrow_mut().peer_up(replica, peer),
            other => panic!("replica {replica} received {other:?}"),
        }
        if random.random_ratio(1, 60) {
            sleep(random.random_range(Duration::ZERO..STALL_MAX)).await;
        }
    }
}

async fn answer(id: ItemId, mut responder: Responder, ledger: &SharedLedger) -> Result<(), PeerError> {
    let item = ledger.borrow().item(id);
    sleep(item.delay).await;
    if item.method == Method::Stream {
        let mut sender = responder.stream()?;
        for part in 1..=item.parts {
            sender.send(&payload(id, part, item.part_len)).await?;
        }
        return if item.is_abandoned { Ok(()) } else { sender.finish().await };
    }
    if item.is_abandoned {
        return Ok(());
    }
    if item.method == Method::Push {
        read_body(id, responder.body().unwrap(), ledger).await?;
    }
    responder.reply(&payload(id, 1, item.part_len)).await
}

async fn read_body(id: ItemId, mut body: Body, ledger: &SharedLedger) -> Result<(), PeerError> {
    let mut parts = 0;
    while let Some(part) = body.next().await {
        parts += 1;
        ledger.borrow_mut().check_part(id, parts, &part?);
    }
    ledger.borrow_mut().check_complete(id, parts);
    Ok(())
}
