//! Links that change threads.

use std::assert_matches;
use std::thread;
use std::time::Duration;

use compio::driver::DriverType;
use compio::runtime::spawn;
use compio::time::sleep;
use futures_lite::future::{poll_once, yield_now};
use replink_compio::{AsyncLink, DetachedLink, LinkEnd};
use replink_transport::SendCause;
use replink_transport::frame::GoodbyeReason;

use crate::support::{PATIENT, join, numbered, on_each_driver, pair, pair_by_hand, runtime, send, sized};

/// Attaches `link` to a runtime on a new thread, and runs `work` there.
async fn elsewhere<T: Send + 'static>(
    driver: DriverType,
    link: DetachedLink,
    work: impl AsyncFnOnce(AsyncLink) -> T + Send + 'static,
) -> T {
    join(thread::spawn(move || {
        runtime(driver).unwrap().block_on(async { work(link.attach().unwrap()).await })
    }))
    .await
}

#[test]
fn a_link_moves_under_traffic_in_both_directions() {
    on_each_driver(async |driver| {
        const MOVES: u32 = 20;
        const FRAMES_PER_MOVE: u32 = 13;
        const FRAMES: u32 = MOVES * FRAMES_PER_MOVE;
        for sealed in ["required", "off"] {
            // With small socket buffers, a write is nearly always in flight.
            let settings = format!("{PATIENT}sealed = \"{sealed}\"\nsend_buffer_size = \"64KiB\"");
            let (mut staying, moving) = pair(&settings).await;
            let sender = staying.sender();
            let peer = spawn(async move {
                for number in 0..FRAMES {
                    send(&sender, numbered(number)).await;
                }
                for number in 0..FRAMES {
                    assert!(staying.receive().await.unwrap() == numbered(number), "frame {number}");
                }
                assert_matches!(staying.receive().await, Err(LinkEnd::Left(_)));
            });
            let mut link = moving.detach().await.unwrap();
            for round in 0..MOVES {
                // Every other thread has the polling driver, so the link also changes drivers.
                let driver = if round % 2 == 0 { driver } else { DriverType::Poll };
                link = elsewhere(driver, link, async move |mut link| {
                    let sender = link.sender();
                    for number in round * FRAMES_PER_MOVE..(round + 1) * FRAMES_PER_MOVE {
                        assert!(link.receive().await.unwrap() == numbered(number), "frame {number}");
                        send(&sender, numbered(number)).await;
                    }
                    for _ in 0..round % 4 {
                        yield_now().await;
                    }
                    let detached = link.detach().await.unwrap();
                    assert_eq!(
                        sender.queue(&numbered(0).header, "").unwrap_err().cause(),
                        SendCause::HandedOff
                    );
                    detached
                })
                .await;
            }
            elsewhere(driver, link, async |link| link.close().await.unwrap()).await;
            peer.await.unwrap();
        }
    });
}

#[test]
fn a_link_moves_while_its_read_and_its_write_wait() {
    on_each_driver(async |driver| {
        let (mut staying, mut moving) = pair("heartbeat_interval = \"1h\"\nheartbeat_timeout = \"5h\"").await;
        // The peer reads ahead only one frame, and the sockets do not hold the others.
        for number in 0..8 {
            send(&moving.sender(), sized(number, 4 << 20)).await;
        }
        for _ in 0..100 {
            assert!(poll_once(moving.receive()).await.is_none());
            yield_now().await;
        }
        let moved = spawn(elsewhere(driver, moving.detach().await.unwrap(), async |mut link| {
            assert_eq!(link.receive().await.unwrap(), numbered(1));
            link.close().await.unwrap();
        }));
        send(&staying.sender(), numbered(1)).await;
        for number in 0..8 {
            assert!(staying.receive().await.unwrap() == sized(number, 4 << 20));
        }
        moved.await.unwrap();
    });
}

#[test]
fn a_closing_link_moves_with_its_last_frames() {
    on_each_driver(async |driver| {
        let (staying, moving) = pair(PATIENT).await;
        send(&staying.sender(), numbered(6)).await;
        staying.sender().leave(GoodbyeReason::OPERATOR);
        moving.sender().leave(GoodbyeReason::OPERATOR);
        yield_now().await;
        elsewhere(driver, moving.detach().await.unwrap(), async |mut link| {
            assert!(link.receive().await.unwrap() == numbered(6));
            assert_matches!(link.receive().await, Err(LinkEnd::Left(GoodbyeReason::OPERATOR)));
        })
        .await;
    });
}

#[test]
fn a_dropped_detached_link_closes_without_the_help_of_its_old_runtime() {
    on_each_driver(async |_| {
        let (mut link, _peer_sender, mut peer) = pair_by_hand("heartbeat_interval = \"0s\"").await;
        assert!(poll_once(link.receive()).await.is_none());
        sleep(Duration::from_millis(1)).await; // The driver takes the link's wait for input.
        drop(link.detach().await.unwrap());
        // This blocks the runtime.
        let end = loop {
            if let Err(end) = peer.receive() {
                break end;
            }
        };
        assert_matches!(end, LinkEnd::Closed);
    });
}
