//! Frames in the server's own buffers, and the memory of an idle link.

use std::assert_matches;
use std::sync::Arc;

use compio::runtime::spawn;
use replink_compio::LinkEnd;
use replink_tests::allocations::{CountingAllocator, HELD, PEAK};
use replink_tests::links::{AUTH, receive_control};
use replink_tests::nodes::{ClusterFixture, heartbeats};
use replink_tests::own_buffers::Ledger;
use replink_transport::OwnedFrame;
use replink_transport::internals::testing::copied_bytes;

use crate::support::{
    PATIENT, endpoint, link, link_by_hand, numbered, on_each_driver, pair, send, sized, wait_until,
};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

#[test]
fn an_idle_link_frees_the_buffers_of_its_traffic() {
    on_each_driver(async |_| {
        let before = HELD.get();
        PEAK.set(before);
        let (dialed, mut accepted) = pair(PATIENT).await;
        for number in 0..8 {
            send(&dialed.sender(), numbered(number)).await;
            assert!(accepted.receive().await.unwrap() == numbered(number));
        }
        assert!(PEAK.get() - before > 128 << 10, "the traffic has needed a receive buffer");
        let _waiting = spawn(async move { accepted.receive().await });
        // This covers all the memory of both ends, whose reads are in flight.
        wait_until(|| HELD.get() - before <= 2 * (16 << 10)).await;
    });
}

#[test]
fn a_heartbeat_allocates_no_large_buffer() {
    on_each_driver(async |_| {
        let fixture = ClusterFixture::new(2, "");
        let config = fixture.config(AUTH, PATIENT);
        let one = endpoint(&config, 1);
        let (_link, mut sender, mut receiver) = link_by_hand(&fixture, &config, &one).await;
        let before = HELD.get();
        PEAK.set(before);
        let pinging = std::thread::spawn(move || {
            for _ in 0..5 {
                sender.ping().unwrap();
                receive_control(&mut receiver);
            }
        });
        crate::support::join(pinging).await;
        assert!(PEAK.get() - before < 32 << 10, "{} bytes", PEAK.get() - before);
    });
}

#[test]
fn large_bodies_arrive_in_place() {
    on_each_driver(async |_| {
        const FRAMES: u32 = 40;
        for (sealed, len) in [("required", 1 << 20), ("required", 60_000), ("off", 1 << 20)] {
            let fixture = ClusterFixture::new(2, "");
            // Without pings, the stream holds only these frames.
            let config = fixture.config(AUTH, &format!("sealed = \"{sealed}\"\nheartbeat_interval = \"0s\""));
            let ledger = Ledger::default();
            let memory = ledger.memory();
            let one = endpoint(&config, 1).with_memory(Arc::clone(&memory) as _);
            let (dialed, mut accepted) = link(&fixture, &endpoint(&config, 0), &one).await;
            for number in 0..FRAMES {
                send(&dialed.sender(), sized(number, len)).await;
            }
            let mut copied = 0;
            for number in 0..FRAMES {
                let taking = accepted.receive_with(|frame| {
                    copied += copied_bytes(&frame);
                    (frame.body().as_ptr(), frame.into_own(&memory))
                });
                let (body, buffer) = taking.await.unwrap();
                assert_eq!(buffer.as_ref()[256..].as_ptr(), body);
                assert!(OwnedFrame::from_buffer(buffer).unwrap() == sized(number, len));
            }
            // A plaintext link reads up to 4 KiB of a body together with its header. After small frames, or
            // none, it reads up to 128 KiB.
            let copied_max = if sealed == "off" { (128 + 4 * FRAMES as usize) << 10 } else { 0 };
            assert!(copied <= copied_max, "sealed = {sealed}: {copied} bytes of bodies of {len} were copied");
            assert_eq!(ledger.allocated(), FRAMES as usize);
        }
    });
}

#[test]
fn a_frame_is_forwarded_from_the_buffer_that_it_arrived_in() {
    on_each_driver(async |_| {
        for sealed in ["required", "off"] {
            let fixture = ClusterFixture::new(2, "");
            let config = fixture.config(AUTH, &format!("{PATIENT}sealed = \"{sealed}\""));
            let ledger = Ledger::default();
            let memory = ledger.memory();
            let one = endpoint(&config, 1).with_memory(Arc::clone(&memory) as _);
            let (dialed, mut accepted) = link(&fixture, &endpoint(&config, 0), &one).await;
            let echo = spawn(async move {
                let sender = accepted.sender();
                while let Ok(buffer) = accepted.receive_with(|frame| frame.into_own(&memory)).await {
                    send(&sender, OwnedFrame::from_buffer(buffer).unwrap()).await;
                }
            });
            crate::support::check_echo(dialed).await;
            echo.await.unwrap();
            let mut returned = ledger.returned();
            returned.sort_by_key(|buffer| OwnedFrame::from_buffer(buffer.clone()).unwrap().header.view.get());
            let returned = returned.into_iter().map(|buffer| OwnedFrame::from_buffer(buffer).unwrap());
            assert!(returned.eq((0..8).map(numbered)), "sending has changed a buffer, or kept it");
        }
    });
}

#[test]
fn the_buffer_of_a_cut_frame_returns_zeroed() {
    on_each_driver(async |_| {
        for (sealed, is_closed_here) in [("required", false), ("off", false), ("off", true)] {
            let fixture = ClusterFixture::new(2, "");
            let config = fixture.config(AUTH, &format!("{PATIENT}sealed = \"{sealed}\""));
            let ledger = Ledger::default();
            let one = endpoint(&config, 1).with_memory(ledger.memory());
            let (mut link, sender, receiver) = link_by_hand(&fixture, &config, &one).await;
            let (socket, mut outbound) = sender.into_parts();
            outbound.push(&sized(1, 200_000).header, sized(1, 200_000).body).unwrap();
            let wire = outbound.lend().unwrap().iter().collect::<Vec<_>>().concat();
            let writer = std::thread::spawn(move || {
                std::io::Write::write_all(&mut socket.stream(), &wire[..100_000]).unwrap();
                socket
            });
            let socket = crate::support::join(writer).await;
            wait_until(|| ledger.allocated() == 1).await;
            if is_closed_here {
                // The link ends while the kernel has the buffer.
                one.reload(&fixture.config(AUTH, &format!("{}sealed = \"off\"", heartbeats(10, 50))))
                    .unwrap();
                assert_matches!(link.receive().await, Err(LinkEnd::Silent(_)));
            } else {
                socket.stream().shutdown(std::net::Shutdown::Write).unwrap();
                assert_matches!(link.receive().await, Err(LinkEnd::Truncated));
            }
            wait_until(|| ledger.returned().len() == 1).await;
            assert!(ledger.returned()[0].iter().all(|&byte| byte == 0));
            drop(receiver);
        }
    });
}
