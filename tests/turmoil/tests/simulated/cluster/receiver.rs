//! The receiving side of a replica in the seeded test. It stalls, answers late and abandons requests.

use std::rc::Rc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;
use replink_tokio::{Body, Incoming, PeerError, Received, ReplicaId, Responder};
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::ledger::{ItemId, Method, SharedLedger, payload};

/// The longest time for which a receiver takes no item. Its peers' windows and queues fill meanwhile.
pub(super) const STALL_MAX: Duration = Duration::from_millis(500);

/// Takes items until the cluster has stopped.
pub(super) async fn receive(
    replica: ReplicaId,
    mut incoming: Incoming,
    ledger: SharedLedger,
    mut random: Xoshiro256PlusPlus,
) {
    while let Some(received) = incoming.recv().await {
        match received {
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
            Received::PeerUp(_) => {}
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
