//! [`Server`]: takes the events of each poll in some [`Shape`], and keeps a log of them.

use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use replink_transport::driver::Driver;
use replink_transport::mesh::DownReason;
use replink_transport::node::Events;
use replink_transport::{Event, Handle};

/// How a server spends its time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Shape {
    /// The number of shards, and of lanes.
    pub(super) shards: usize,
    /// The work on each frame within the poll.
    pub(super) frame_time: Duration,
    /// The wait for each frame after the poll.
    pub(super) store_time: Duration,
    /// The wait after each poll that had frames.
    pub(super) pause: Duration,
}

impl Shape {
    pub(super) const PROMPT: Self =
        Self { shards: 1, frame_time: Duration::ZERO, store_time: Duration::ZERO, pause: Duration::ZERO };
}

#[derive(Clone, Default)]
pub(super) struct Lane {
    pub(super) ups: u32,
    pub(super) renewals: u32,
    pub(super) sent: u32,
    pub(super) received: u32,
}

pub(super) struct Log {
    pub(super) shape: Shape,
    pub(super) lanes: Vec<Lane>,
    /// The number of frames in each poll that had any.
    pub(super) polls: Vec<u32>,
    /// The first event that must not have happened.
    fault: Option<Fault>,
}

#[derive(Clone)]
enum Fault {
    Down(DownReason),
    Gap(String),
}

#[derive(Clone)]
pub(super) struct Server {
    pub(super) node: Handle,
    log: Arc<Mutex<Log>>,
}

impl Server {
    pub(super) fn new(node: Handle, shape: Shape) -> Self {
        let log = Log { shape, lanes: vec![Lane::default(); shape.shards], polls: Vec::new(), fault: None };
        Self { node, log: Arc::new(Mutex::new(log)) }
    }

    /// Locks the log. Fails the test if a frame was out of order, without a `Down` before it.
    pub(super) fn log(&self) -> MutexGuard<'_, Log> {
        let fault = self.lock().fault.clone();
        if let Some(Fault::Gap(gap)) = fault {
            panic!("at replica {}, {gap}", self.node.replica());
        }
        self.lock()
    }

    /// Returns why the first link has gone down, if any has.
    pub(super) fn down_reason(&self) -> Option<DownReason> {
        if let Some(Fault::Down(reason)) = self.log().fault { Some(reason) } else { None }
    }

    fn lock(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap()
    }

    /// Takes all `events`, and returns how long the caller must stay away.
    pub(super) fn take<D: Driver>(&self, mut events: Events<'_, D>) -> Duration {
        let mut frames = 0;
        while let Some(event) = events.next() {
            let mut log = self.lock();
            log.record(&event);
            let frame_time = log.shape.frame_time;
            drop(log);
            if let Event::Frame { .. } = event {
                frames += 1;
                thread::sleep(frame_time);
            }
        }
        if frames == 0 {
            return Duration::ZERO;
        }
        let mut log = self.lock();
        log.polls.push(frames);
        log.shape.pause + log.shape.store_time * frames
    }
}

impl Log {
    fn record(&mut self, event: &Event<'_>) {
        match *event {
            Event::Up(up) => self.lanes[usize::from(up.peer.lane)].ups += 1,
            Event::Renewed { lane, .. } => self.lanes[usize::from(lane)].renewals += 1,
            Event::Frame { lane, ref frame, .. } => {
                let expected = &mut self.lanes[usize::from(lane)].received;
                let number = frame.header().view.get();
                if number != *expected {
                    self.fault.get_or_insert(Fault::Gap(format!(
                        "lane {lane} has delivered frame {number} in place of {expected}"
                    )));
                }
                *expected += 1;
            }
            Event::Down(down) => _ = self.fault.get_or_insert(Fault::Down(down.reason)),
            _ => {}
        }
    }
}
