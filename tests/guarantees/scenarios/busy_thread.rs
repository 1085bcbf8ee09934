//! Tasks that compute between their calls, and wait for nothing but their links, share one thread.

use std::cell::Cell;
use std::rc::Rc;
use std::thread;
use std::time::{Duration, Instant};

use futures_lite::future::{or, zip};
use replink_tests::timeouts::timed_out;

use crate::support::frames::{BULK, frame, frames};
use crate::support::peer::{Act, Habits, Peer};
use crate::support::settings::{Settings, TIGHT};
use crate::support::stage::Stage;
use crate::support::traffic::{Inbox, Stream, expect_at};
use crate::ways::{Link, Refusal};

/// The number of links that share the thread.
const LINKS: usize = 3;

const TIMEOUT: u32 = 500;

/// The work on one frame, in the scenarios that count frames.
const WORK: Duration = Duration::from_millis(1);

/// The most frames between two turns of a timer. A slower machine handles fewer in the same time.
const FRAMES_PER_TURN_MAX: u32 = 100;

async fn links(stage: &Stage, settings: &Settings) -> Vec<(Link, Peer)> {
    let mut links = Vec::new();
    for _ in 0..LINKS {
        links.push(stage.link(settings, Habits::HEALTHY).await);
    }
    links
}

/// Fails if `peer` would have ended the link.
fn assert_heard(stage: &Stage, peer: &Peer) {
    let silence = peer.seen().longest_silence();
    if silence >= stage.time(TIMEOUT) {
        timed_out(format_args!("the server was silent for {silence:?}"));
    }
}

/// Stands for a timer of the server's protocol. Runs until `progress` reaches `total`, and checks how far it
/// gets between turns.
async fn tick(stage: &Stage, total: u32, progress: impl Fn() -> u32 + 'static) {
    let runtime = stage.runtime();
    let mut before = progress();
    let ticking = stage.spawn(async move {
        while before < total {
            runtime.sleep(Duration::from_millis(1)).await;
            let frames = progress() - before;
            assert!(frames <= FRAMES_PER_TURN_MAX, "{frames} frames between two turns of a timer");
            before += frames;
        }
    });
    ticking.await;
}

pub(crate) async fn tasks_that_compute_between_sends_keep_their_links(stage: &Stage) {
    let mut running = Vec::new();
    for (link, peer) in links(stage, &stage.heartbeats(100, TIMEOUT)).await {
        let inbox = Inbox::start(stage, link.receiver);
        running.push((Stream::start(stage, &link.sender, 0, 64, stage.time(5)), inbox, peer));
    }
    stage.pause(3 * TIMEOUT).await;
    for (stream, inbox, peer) in running {
        inbox.assert_open();
        assert_heard(stage, &peer);
        let sent = stream.stop().await;
        expect_at(stage, &peer, &frames(sent, 64)).await;
    }
}

pub(crate) async fn tasks_that_compute_between_receives_keep_their_links(stage: &Stage) {
    let work = stage.time(10);
    let links = links(stage, &stage.heartbeats(100, TIMEOUT)).await;
    let until = Instant::now() + stage.time(3 * TIMEOUT);
    let mut running = Vec::new();
    for (link, peer) in links {
        peer.act(Act::Burst(frames(100, 64)));
        let work = move || thread::sleep(if Instant::now() < until { work } else { Duration::ZERO });
        running.push((Inbox::start_working(stage, link.receiver, work), peer));
    }
    for (inbox, peer) in running {
        inbox.expect(stage, &frames(100, 64)).await;
        inbox.assert_open();
        assert_heard(stage, &peer);
    }
}

/// Four frames take longer than the timeout, so the link must notice from the first ones that they are slow.
pub(crate) async fn a_receiver_that_takes_long_for_each_frame_keeps_its_link(stage: &Stage) {
    let (link, peer) = stage.link(&stage.heartbeats(100, TIMEOUT), Habits::HEALTHY).await;
    let work = stage.time(TIMEOUT * 3 / 10);
    let inbox = Inbox::start_working(stage, link.receiver, move || thread::sleep(work));
    stage.pause(20).await; // The first frame ends a wait.
    peer.act(Act::Burst(frames(8, 64)));
    inbox.expect(stage, &frames(8, 64)).await;
    inbox.assert_open();
    assert_heard(stage, &peer);
}

/// A task computes in every turn of the runtime, and meanwhile more of one frame arrives. So whenever the
/// runtime finds the socket writable, it is readable too.
pub(crate) async fn input_that_arrives_in_every_turn_does_not_hold_up_a_write(stage: &Stage) {
    const FRAMES: u32 = 16;
    const TURNS_MAX: u32 = 8 * FRAMES;
    let (link, peer) = stage.link(&Settings::patient().and_link(TIGHT), Habits::STALLED).await;
    let inbox = Inbox::start(stage, link.receiver);
    peer.act(Act::Drip { frame: frame(0, 1 << 20), len: 32, pause: stage.time(1) });
    let runtime = stage.runtime();
    let work = stage.time(20);
    let computing = stage.spawn(async move {
        for _ in 0..TURNS_MAX {
            // The timer expires during the work, so the next turn runs this task again.
            zip(runtime.sleep(work / 2), async { thread::sleep(work) }).await;
        }
        timed_out(format_args!("{FRAMES} frames have not left in {TURNS_MAX} turns"));
    });
    let sending =
        stage.spawn(async move { link.sender.send_all(Box::new(frames(FRAMES, BULK).into_iter())).await });
    stage.pause(300).await; // The socket fills up, so a write has to wait for the runtime.
    peer.adopt(Habits { work: stage.time(5), ..Habits::HEALTHY });
    or(expect_at(stage, &peer, &frames(FRAMES, BULK)), computing).await;
    inbox.assert_open();
    assert_eq!(sending.await, Ok(()));
}

pub(crate) async fn a_backlog_of_frames_lets_the_threads_timers_run(stage: &Stage) {
    const BACKLOG: u32 = 200;
    let links = links(stage, &Settings::link("heartbeat_timeout = '1h'")).await;
    for (_, peer) in &links {
        peer.act(Act::Burst(frames(BACKLOG, 0)));
    }
    stage.pause(100).await;
    let handled = Rc::new(Cell::new(0));
    let mut running = Vec::new();
    for (link, peer) in links {
        let handled = Rc::clone(&handled);
        let work = move || {
            thread::sleep(WORK);
            handled.set(handled.get() + 1);
        };
        running.push((Inbox::start_working(stage, link.receiver, work), peer));
    }
    let receiving = async {
        for (inbox, _) in &running {
            inbox.expect(stage, &frames(BACKLOG, 0)).await;
        }
    };
    zip(tick(stage, BACKLOG * u32::try_from(LINKS).unwrap(), move || handled.get()), receiving).await;
}

pub(crate) async fn sends_that_always_find_room_let_the_threads_timers_run(stage: &Stage) {
    let mut streams = Vec::new();
    let mut kept = Vec::new();
    for (link, peer) in links(stage, &Settings::link("heartbeat_timeout = '1h'")).await {
        streams.push(Stream::start(stage, &link.sender, 0, 0, WORK));
        kept.push((Inbox::start(stage, link.receiver), peer));
    }
    tick(stage, 500, move || streams.iter().map(Stream::begun).sum()).await;
}

/// Each receive is pending and each send finds room, so only the link can make this loop yield.
pub(crate) async fn a_loop_that_races_a_receive_against_a_send_lets_the_threads_timers_run(stage: &Stage) {
    const FRAMES: u32 = 400;
    let settings = Settings::link("heartbeat_timeout = '1h'");
    let (mut link, _peer) = stage.link(&settings, Habits { pings: false, ..Habits::HEALTHY }).await;
    let rounds = Rc::new(Cell::new(0));
    let counted = Rc::clone(&rounds);
    let racing = stage.spawn(async move {
        for number in 0..FRAMES {
            let receiving = async { panic!("{:?}", link.receiver.receive().await) };
            or(receiving, link.sender.send(frame(number, 0))).await.unwrap();
            thread::sleep(WORK);
            counted.set(number + 1);
        }
    });
    tick(stage, FRAMES, move || rounds.get()).await;
    racing.await;
}

/// A task retries until another task of its thread has made a new link, or until a timeout around the loop
/// expires.
pub(crate) async fn retrying_a_send_on_an_ended_link_lets_the_threads_timers_run(stage: &Stage) {
    let (link, peer) = stage.link(&Settings::patient(), Habits::HEALTHY).await;
    let inbox = Inbox::start(stage, link.receiver);
    peer.act(Act::EndStream);
    inbox.end(stage).await;
    let timer = stage.sleep(Duration::from_millis(20));
    let until = Instant::now() + stage.time(500);
    let retrying = async move {
        while Instant::now() < until {
            assert_eq!(link.sender.send(frame(0, 0)).await, Err(Refusal::Gone));
        }
        timed_out("the retries have kept the thread");
    };
    stage.spawn(or(timer, retrying)).await;
}
