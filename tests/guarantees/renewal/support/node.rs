//! An application on a node. `Event::Down` tells it of a loss.

use std::thread;

use replink_tests::drivers;
use replink_transport::ReplicaId;
use replink_transport::mesh::DownReason;
use replink_transport::node::{Event, Handle, Node, Shard, Warning};

use super::application::{Application, TRICKLE_INTERVAL};
use crate::support::threads::{Stop, Workers};

pub(super) fn start(node: Node, shards: usize, application: &Application, workers: &mut Workers) -> Handle {
    let shards = drivers::shards(node, shards);
    let handle = shards[0].handle();
    for shard in shards {
        let application = application.clone();
        workers.spawn(move |stop| run(shard, &application, &stop));
    }
    handle
}

fn run(mut shard: Shard, application: &Application, stop: &Stop) {
    let handle = shard.handle();
    let peer = ReplicaId(1 - handle.replica().0);
    while !stop.is_requested() && !shard.is_stopped() {
        application.state().send(|frame| handle.queue(peer, &frame.header, frame.body));
        let mut events = shard.poll(Some(TRICKLE_INTERVAL)).unwrap();
        while !stop.is_requested()
            && let Some(event) = events.next()
        {
            let mut state = application.state();
            match event {
                Event::Up(up) => state.handle_up(up.link.0, &up.peer),
                Event::Frame { link, frame, .. } => {
                    let work = state.handle_frame(link.0, &frame.into_owned());
                    drop(state);
                    thread::sleep(work);
                }
                Event::Renewed { link, .. } => state.handle_end(link.0, "renewed"),
                Event::Down(down) => {
                    state.handle_end(down.link.0, format_args!("{:?}", down.reason));
                    match down.reason {
                        DownReason::HandedOver => {}
                        DownReason::Left(_) | DownReason::Ended(_) => state.handle_report(),
                        _ => state.handle_loss(),
                    }
                }
                Event::Warning(Warning::Undelivered { .. }) => state.losses += 1,
                Event::Warning(warning) => state.note(warning),
                Event::Rejected(refusal) => state.note(refusal.explanation),
                _ => {}
            }
        }
    }
}
