//! Shards that receive into the embedder's own buffer type. The sanitizer runs these tests on each driver.

use std::io::Write;
use std::time::Duration;

use replink_tests::frames::{plain, wire};
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, Replica, poll_until, poll_while};
use replink_tests::own_buffers::Ledger;
use replink_tests::watchdog::with_watchdog;
use replink_transport::{Event, NodeOptions, OwnedFrame, ReplicaId};

const PATIENT: &str = "heartbeat_timeout = \"1h\"\n";

#[test]
fn a_shard_receives_frames_in_place_and_sends_them_from_the_same_buffers() {
    with_watchdog(|| {
        for sealed in ["required", "off"] {
            let fixture = ClusterFixture::new(2, "");
            let config = fixture.config(AUTH, &format!("{PATIENT}sealed = \"{sealed}\""));
            let ledger = Ledger::default();
            let memory = ledger.memory();
            let options = NodeOptions::new(ReplicaId(1)).memory(memory.clone());
            let mut nodes = [
                Replica::start(&fixture, config.clone(), NodeOptions::new(ReplicaId(0)), 1),
                Replica::start(&fixture, config, options, 1),
            ];
            poll_until(&mut nodes, "the link is up", |nodes| nodes.iter().all(|node| node.links() == 1));
            let frames = [0, 100, 20_000, 1 << 20, 300_000, 1].map(|len| plain(len, 5));
            for (header, body) in &frames {
                nodes[0].handle().queue(ReplicaId(1), header, body.clone()).unwrap();
            }

            let [sender, echo] = &mut nodes;
            let handle = echo.handle();
            while sender.frames().count() < frames.len() {
                sender.poll(Duration::from_millis(1));
                let mut events = echo.shards[0].poll(Some(Duration::ZERO)).unwrap();
                while let Some(event) = events.next() {
                    let Event::Frame { peer, frame, .. } = event else { continue };
                    let arrived_at = frame.body().as_ptr();
                    let frame = OwnedFrame::from_buffer(frame.into_own(&memory)).unwrap();
                    assert!(frame.body.len() < 300_000 || frame.body.as_ptr() == arrived_at);
                    handle.queue(peer, &frame.header, frame.body).unwrap();
                }
            }
            assert!(
                sender.frames().map(|(_, _, frame)| (frame.header, frame.body.clone())).eq(frames.clone())
            );
            poll_until(&mut nodes, "the buffers are back", |_| ledger.returned().len() == frames.len());
            assert!(frames.iter().all(|frame| ledger.returned().contains(&wire(frame))));
        }
    });
}

/// The buffer is freed when it returns. If the kernel still had it, the peer's last bytes would be written
/// there.
#[test]
fn a_link_that_ends_inside_a_frame_returns_the_buffer_zeroed() {
    with_watchdog(|| {
        for stops_here in [false, true] {
            let fixture = ClusterFixture::new(2, "");
            let config = fixture.config(AUTH, &format!("{PATIENT}sealed = \"off\""));
            let ledger = Ledger::default();
            let options = NodeOptions::new(ReplicaId(1)).memory(ledger.memory());
            let mut nodes = vec![Replica::start(&fixture, config, options, 1)];
            let bytes = wire(&plain(200_000, 5));
            let link = poll_while(&mut nodes, || {
                let link = fixture.dial(&fixture.endpoint(0, 7), 1, 1).unwrap();
                link.0.link().stream().write_all(&bytes[..100_000]).unwrap();
                link
            });
            poll_until(&mut nodes, "the frame has begun", |_| ledger.allocated() == 1);
            if stops_here {
                nodes.clear();
                let _ = link.0.link().stream().write(&bytes[100_000..110_000]);
            }
            drop(link);
            poll_until(&mut nodes, "the buffer is back", |_| ledger.returned().len() == 1);
            assert!(ledger.returned()[0].iter().all(|&byte| byte == 0));
        }
    });
}
