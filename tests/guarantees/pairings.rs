//! Each way links with each other way. The scenarios of the contract all have the same peer, on blocking
//! threads.

use futures_lite::future::zip;
use replink_tests::nodes::ClusterFixture;
use replink_tests::watchdog::with_watchdog;
use replink_transport::ReplicaId;
use replink_transport::frame::Flags;
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::oneshot;

use crate::support::frames::{assorted, is_complete};
use crate::support::settings::Settings;
use crate::support::threads::spawn;
use crate::ways::{Place, Way};

#[test]
fn each_way_exchanges_frames_with_each_other_after_the_hybrid_handshake() {
    let ways: Vec<_> = Way::ALL.into_iter().filter(|&way| is_available(way)).collect();
    for &dialer in &ways {
        for &acceptor in &ways {
            with_watchdog(move || link_up([dialer, acceptor]));
        }
    }
}

fn is_available(way: Way) -> bool {
    let mut has_run = false;
    way.block_on(async |_| has_run = true);
    has_run
}

/// Runs replicas 0 and 1 in the given ways, each on a thread of its own.
fn link_up(ways: [Way; 2]) {
    let network = ClusterFixture::new(2, "");
    let roster = [0, 1].map(|replica| network.address(replica));
    let settings = Settings::patient().and_auth("handshake_timeout = '1h'");
    let (dialer_is_done, after_dialer) = oneshot::channel::<()>();
    let (acceptor_is_done, after_acceptor) = oneshot::channel::<()>();

    let start = |replica: u8, is_done: oneshot::Sender<()>, after_peer: oneshot::Receiver<()>| {
        let config = settings.config(replica, roster);
        let dials = (replica == 0).then_some(roster[1]);
        let place = Place { replica: ReplicaId(replica), listener: network.listener(replica), dials };
        spawn(move || {
            ways[usize::from(replica)].block_on(async |runtime| {
                let (publish, mut links) = unbounded_channel();
                let _server = runtime.serve(&config, place, publish);
                let mut link = links.recv().await.unwrap();
                assert!(link.peer.flags.contains(Flags::POST_QUANTUM), "{ways:?}: {}", link.peer.flags);

                let frames = assorted(16);
                let sending = link.sender.send_all(Box::new(frames.clone().into_iter()));
                let receiving = async {
                    let mut arrived = Vec::new();
                    while !is_complete(&arrived, &frames) {
                        let frame = link.receiver.receive().await;
                        arrived.push(frame.unwrap_or_else(|end| panic!("{ways:?}: {end:?}")));
                    }
                };
                zip(sending, receiving).await.0.unwrap();

                // This end may still have frames in its queue, so it keeps running until the peer has them
                // all.
                drop(is_done);
                let _ = after_peer.await;
            });
        })
    };
    let threads = [start(0, dialer_is_done, after_acceptor), start(1, acceptor_is_done, after_dialer)];
    for thread in threads {
        assert!(thread.join().is_ok(), "{ways:?} have failed");
    }
}
