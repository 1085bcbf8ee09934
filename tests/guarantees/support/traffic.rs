//! The server's tasks that most scenarios need: one that receives, and one that sends.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use replink_tests::timeouts::timed_out;
use replink_transport::OwnedFrame;

use super::frames::{BULK, assert_same, frame, is_complete};
use super::peer::{Act, Peer};
use super::stage::Stage;
use crate::ways::{End, Receiver, Refusal, Sender};

/// What a task that keeps receiving has got so far.
#[derive(Default)]
pub(crate) struct Inbox {
    frames: RefCell<Vec<OwnedFrame>>,
    end: Cell<Option<End>>,
    /// The receiver outlives the link's end, so that it is not a drop that closes the connection.
    receiver: Cell<Option<Box<dyn Receiver>>>,
}

impl Inbox {
    pub(crate) fn start(stage: &Stage, receiver: Box<dyn Receiver>) -> Rc<Self> {
        Self::start_working(stage, receiver, || {})
    }

    /// Like [`Inbox::start`], and calls `work` after each frame.
    pub(crate) fn start_working(
        stage: &Stage,
        mut receiver: Box<dyn Receiver>,
        work: impl Fn() + 'static,
    ) -> Rc<Self> {
        let inbox = Rc::new(Self::default());
        let filled = Rc::clone(&inbox);
        drop(stage.spawn(async move {
            let end = loop {
                match receiver.receive().await {
                    Ok(frame) => filled.frames.borrow_mut().push(frame),
                    Err(end) => break end,
                }
                work();
            };
            filled.end.set(Some(end));
            filled.receiver.set(Some(receiver));
        }));
        inbox
    }

    pub(crate) fn frames(&self) -> Vec<OwnedFrame> {
        self.frames.borrow().clone()
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.end.get().is_some()
    }

    pub(crate) async fn end(&self, stage: &Stage) -> End {
        stage.until("the link has ended", || self.has_ended()).await;
        self.end.get().unwrap()
    }

    /// Fails if the link has ended. A pause of the machine can make a healthy peer seem silent, so that
    /// counts as a timeout.
    #[track_caller]
    pub(crate) fn assert_open(&self) {
        match self.end.get() {
            None => {}
            Some(End::Silent) => timed_out("the server has called a healthy peer silent"),
            Some(end) => panic!("the link has ended with {end:?}"),
        }
    }

    /// Waits until `expected` has arrived, and nothing else.
    pub(crate) async fn expect(&self, stage: &Stage, expected: &[OwnedFrame]) {
        let has_all = || is_complete(&self.frames.borrow(), expected);
        stage.until_delivered("the server has the peer's frames", || has_all() || self.has_ended()).await;
        if !has_all() {
            self.assert_open();
        }
    }

    /// Checks that one more frame gets through in each direction.
    pub(crate) async fn assert_link_works(&self, stage: &Stage, sender: &Rc<dyn Sender>, peer: &Peer) {
        let last = frame(u32::MAX, 100);
        peer.act(Act::Send(last.clone()));
        let sent = sender.send(last.clone()).await;
        let has_crossed = || {
            self.assert_open();
            self.frames.borrow().last() == Some(&last) && peer.seen().frames.last() == Some(&last)
        };
        stage.until_delivered("a frame has crossed in each direction", has_crossed).await;
        assert_eq!(sent, Ok(()));
    }
}

/// Waits until `peer` has `expected`, and nothing else.
pub(crate) async fn expect_at(stage: &Stage, peer: &Peer, expected: &[OwnedFrame]) {
    let is_done = || {
        let seen = peer.seen();
        is_complete(&seen.frames, expected) || seen.has_ended
    };
    stage.until_delivered("the peer has the server's frames", is_done).await;
    assert_same(&peer.seen().frames, expected);
}

/// A task that sends numbered frames until the link refuses one, or until the task is stopped.
pub(crate) struct Stream {
    /// How many frames it has begun to send.
    begun: Arc<AtomicU32>,
    /// How many it may begin.
    limit: Arc<AtomicU32>,
    task: LocalBoxFuture<'static, Result<(), Refusal>>,
}

impl Stream {
    /// Starts a stream whose frames have the numbers from `first` on. It holds its thread for `work` before
    /// each.
    pub(crate) fn start(
        stage: &Stage,
        sender: &Rc<dyn Sender>,
        first: u32,
        len: usize,
        work: Duration,
    ) -> Self {
        /// Bounds the memory and the time of a scenario whose link never pushes back.
        const FRAMES_MAX: u32 = 2000;
        let begun = Arc::new(AtomicU32::new(0));
        let limit = Arc::new(AtomicU32::new(FRAMES_MAX));
        let frames = {
            let begun = Arc::clone(&begun);
            let limit = Arc::clone(&limit);
            (0..).take_while(move |&index| index < limit.load(Ordering::SeqCst)).map(move |index| {
                thread::sleep(work);
                begun.fetch_add(1, Ordering::SeqCst);
                frame(first + index, len)
            })
        };
        let sender = Rc::clone(sender);
        Self { begun, limit, task: stage.spawn(async move { sender.send_all(Box::new(frames)).await }) }
    }

    /// Starts a stream of bulk frames to a peer that does not read, and returns once a send waits.
    pub(crate) async fn stalled(stage: &Stage, sender: &Rc<dyn Sender>, first: u32) -> Self {
        let stream = Self::start(stage, sender, first, BULK, Duration::ZERO);
        stage.until("the stream has begun", || stream.begun() > 0).await;
        let mut before = 0;
        while stream.begun() > before {
            before = stream.begun();
            stage.pause(100).await;
        }
        stream
    }

    pub(crate) fn begun(&self) -> u32 {
        self.begun.load(Ordering::SeqCst)
    }

    /// Lets the present send finish, and returns how many frames the link has accepted.
    pub(crate) async fn stop(self) -> u32 {
        self.limit.store(0, Ordering::SeqCst);
        assert_eq!(self.task.await, Ok(()));
        self.begun.load(Ordering::SeqCst)
    }

    /// Waits until the link refuses a frame because it is gone, and returns how many it has accepted.
    pub(crate) async fn refused(self) -> u32 {
        assert_eq!(self.task.await, Err(Refusal::Gone));
        self.begun.load(Ordering::SeqCst) - 1
    }
}
