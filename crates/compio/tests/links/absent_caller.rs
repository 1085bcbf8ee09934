//! A link must read while its caller is away, and must not wake its thread to find out whether the caller is.
//!
//! A link also ticks once a second, which would hide both faults. So each test looks for one good attempt: a
//! slow machine spoils some, and a fault all.

use std::thread;
use std::time::{Duration, Instant};

use compio::io::compat::AsyncStream;
use compio::runtime::{CancelToken, FutureExt, Runtime, spawn};
use compio::time::sleep;
use futures_lite::future::{or, poll_once};
use replink_compio::{AsyncLink, Duplex};
use replink_tests::alone::alone;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, prepare};
use replink_tests::process::open_files;
use replink_tests::shard_threads::wait_until;
use replink_tests::watchdog::test_deadline;
use replink_transport::codec::Received;
use replink_transport::frame::GoodbyeReason;
use replink_transport::handshake::ControlMessage;
use replink_transport::{ReplicaId, blocking};

use crate::support::{endpoint, join, next_socket, on_each_driver, pair};

const NO_HEARTBEATS: &str = "heartbeat_interval = \"0s\"\nheartbeat_timeout = \"1h\"\n";

const ATTEMPTS: usize = 30;
const HALF_A_TICK: Duration = Duration::from_millis(500);

struct Peer {
    sender: blocking::Sender,
    receiver: blocking::Receiver,
}

impl Peer {
    /// Returns a link on a socket, or over a layer as for TLS, and its peer.
    async fn link(is_layered: bool) -> (AsyncLink, Self) {
        let fixture = ClusterFixture::new(2, "");
        let config = fixture.config(AUTH, NO_HEARTBEATS);
        let peer = config.endpoint(ReplicaId(0), None, 7).unwrap();
        let address = fixture.address(1);
        let dialer = thread::spawn(move || {
            let link = blocking::connect(&peer, ReplicaId(1).into(), &[address], test_deadline()).unwrap();
            let (sender, receiver) = blocking::open(link, peer.outbound_limits()).unwrap();
            Self { sender, receiver }
        });
        let endpoint = endpoint(&config, 1);
        let socket = next_socket(&fixture).await;
        let layer = async |socket| Ok(Duplex::polled(Box::pin(AsyncStream::new(socket))));
        let link = if is_layered {
            endpoint.accept_over(socket, layer).await
        } else {
            endpoint.accept(socket).await
        };
        (link.unwrap().unwrap(), join(dialer).await)
    }

    fn send_frame(&mut self) {
        self.sender.send(&prepare(0, 0), "").unwrap();
    }

    /// Sends a ping, and blocks until its pong arrives.
    fn ping(mut self) -> Self {
        self.sender.ping().unwrap();
        while !matches!(
            self.receiver.receive().unwrap(),
            Some(Received::Control(ControlMessage::Pong { .. }))
        ) {}
        self
    }
}

/// What the caller has done last.
#[derive(Clone, Copy, Debug)]
enum Departure {
    WaitedForAFrame,
    TookAFrameLate,
    DroppedAReceive,
    KeptAReceive,
    CancelledAReceive,
}

impl Departure {
    const ALL: [Self; 5] = [
        Self::WaitedForAFrame,
        Self::TookAFrameLate,
        Self::DroppedAReceive,
        Self::KeptAReceive,
        Self::CancelledAReceive,
    ];

    /// Leaves `link` in this way, and returns once `peer` has had a pong.
    async fn leave_until_pong(self, link: &mut AsyncLink, mut peer: Peer) -> Peer {
        let mut receive = Box::pin(link.receive());
        match self {
            Self::WaitedForAFrame => {
                peer.send_frame();
                receive.await.unwrap();
            }
            Self::TookAFrameLate => {
                peer.send_frame();
                sleep(Duration::from_millis(30)).await;
                receive.await.unwrap();
            }
            Self::DroppedAReceive => assert!(poll_once(receive).await.is_none()),
            Self::KeptAReceive => assert!(poll_once(&mut receive).await.is_none()),
            Self::CancelledAReceive => {
                let token = CancelToken::new();
                assert!(poll_once(receive.with_cancel(token.clone())).await.is_none());
                token.cancel();
            }
        }
        join(thread::spawn(|| peer.ping())).await
    }

    async fn expect_prompt_pongs(self, is_layered: bool) {
        let (mut link, mut peer) = Peer::link(is_layered).await;
        for _ in 0..ATTEMPTS {
            let began = Instant::now();
            // One pong may be lucky, and come just before a tick.
            for _ in 0..3 {
                peer = self.leave_until_pong(&mut link, peer).await;
            }
            if began.elapsed() < HALF_A_TICK {
                return;
            }
        }
        panic!("pongs wait for the link's tick after {self:?}; layered: {is_layered}");
    }
}

#[test]
fn pings_are_answered_at_once_however_the_caller_has_left() {
    on_each_driver(async |_| {
        for departure in Departure::ALL {
            for is_layered in [false, true] {
                spawn(departure.expect_prompt_pongs(is_layered)).await.unwrap();
            }
        }
    });
}

/// Returns whether the thread can sleep for long between the frames of a caller that keeps receiving.
async fn can_sleep_between_frames(is_layered: bool) -> bool {
    let (mut link, mut peer) = Peer::link(is_layered).await;
    let receive = async {
        loop {
            link.receive().await.unwrap();
            sleep(Duration::from_millis(1)).await; // As if it stored the frame.
        }
    };
    let watch_timers = async {
        for _ in 0..ATTEMPTS {
            sleep(Duration::from_millis(50)).await;
            peer.send_frame();
            sleep(Duration::from_millis(8)).await;
            if Runtime::with_current(Runtime::current_timeout).is_none_or(|next| next > HALF_A_TICK) {
                return true;
            }
        }
        false
    };
    or(watch_timers, receive).await
}

#[test]
fn a_frame_leaves_no_timer_while_the_caller_waits_for_the_next() {
    on_each_driver(async |_| {
        for is_layered in [false, true] {
            assert!(can_sleep_between_frames(is_layered).await, "layered: {is_layered}");
        }
    });
}

async fn can_answer_before_a_goodbye(is_layered: bool) -> bool {
    for _ in 0..ATTEMPTS {
        let (mut link, mut peer) = Peer::link(is_layered).await;
        sleep(Duration::from_millis(1)).await; // A tick takes the reads over, and the first is due at once.
        peer.sender.queue(&prepare(0, 0), "").unwrap();
        peer.sender.goodbye(GoodbyeReason::SHUTDOWN).unwrap();
        link.receive().await.unwrap();
        sleep(Duration::from_millis(1)).await;
        if link.sender().queue(&prepare(1, 0), "").is_ok() {
            return true;
        }
    }
    false
}

#[test]
fn a_caller_that_is_away_only_briefly_can_still_answer_the_last_frame() {
    on_each_driver(async |_| {
        for is_layered in [false, true] {
            assert!(can_answer_before_a_goodbye(is_layered).await, "layered: {is_layered}");
        }
    });
}

#[test]
fn the_waker_of_a_caller_does_not_keep_its_runtime_alive() {
    alone(None, || {
        let before = open_files();
        on_each_driver(async |_| {
            let (_peer, mut link) = pair(NO_HEARTBEATS).await;
            assert!(poll_once(link.receive().with_cancel(CancelToken::new())).await.is_none());
            std::mem::forget(link); // The runtime ends while the link is open.
        });
        // A thread of compio's pool can hold the polling driver for a moment longer.
        wait_until("the descriptors are closed", || open_files() == before);
    });
}
