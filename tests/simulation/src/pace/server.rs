//! [`Server`]: an embedder that exchanges numbered frames with one peer, at some [`Pace`].

use std::collections::BTreeSet;

use replink_sim::Handle;
use replink_sim::internals::network::Network;
use replink_transport::mesh::{DownReason, LinkId};
use replink_transport::node::Warning;
use replink_transport::{Bytes, Command, Event, GenericHeader, ReplicaId};

use super::delays::Delays;
use super::embedder::{Embedder, Pace};
use crate::rules::{Broken, broken};

static BODY: [u8; 1024] = [7; 1024];

/// The frames of one lane, in both directions.
#[derive(Clone, Default, Debug)]
pub(super) struct Lane {
    /// The number of frames that the server has produced. It keeps those that the node has not accepted.
    pub(super) produced: u32,
    pub(super) sent: u32,
    pub(super) received: u32,
    pub(super) has_gap: bool,
    pub(super) renewals: u32,
    /// The server retries a refused frame only after this event, so a missing event stops the lane.
    awaits: Option<Awaited>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Awaited {
    Drained,
    Up,
}

pub(crate) struct Server {
    pub(super) handle: Handle,
    pub(super) pace: Pace,
    pub(super) delays: Delays,
    pub(super) lanes: Vec<Lane>,
    pub(super) downs: Vec<DownReason>,
    /// The frames that `Down` events and warnings have reported as never written.
    pub(super) undelivered: u64,
    pub(super) longest_poll: u64,
    /// The first rule that an event has broken.
    broken: Option<Broken>,
    /// The links between their `Up` and their final event.
    links: BTreeSet<LinkId>,
    network: Network,
}

impl Server {
    pub(super) fn new(handle: Handle, network: &Network) -> Self {
        Self {
            lanes: vec![Lane::default(); handle.config().link.lanes.into()],
            handle,
            pace: Pace::PROMPT,
            delays: Delays::new(0, 0),
            downs: Vec::new(),
            undelivered: 0,
            longest_poll: 0,
            broken: None,
            links: BTreeSet::new(),
            network: network.clone(),
        }
    }

    pub(super) fn peer(&self) -> ReplicaId {
        ReplicaId(1 - self.handle.replica().0)
    }

    /// Produces `frames` more on each lane.
    pub(super) fn produce(&mut self, frames: u32) {
        for lane in &mut self.lanes {
            lane.produced += frames;
        }
        self.send();
    }

    fn send(&mut self) {
        let peer = self.peer();
        for (number, lane) in (0_u16..).zip(&mut self.lanes) {
            while lane.awaits.is_none() && lane.sent < lane.produced {
                let mut header = GenericHeader::new(self.handle.cluster(), Command::PREPARE, BODY.len());
                header.view = lane.sent.into();
                match self.handle.queue((peer, number), &header, Bytes::from_static(&BODY)) {
                    Ok(()) => lane.sent += 1,
                    Err(refused) if refused.is_backpressure() => lane.awaits = Some(Awaited::Drained),
                    Err(_) => lane.awaits = Some(Awaited::Up),
                }
            }
        }
    }

    fn retry(&mut self, lane: u16, event: Awaited) {
        self.lanes[usize::from(lane)].awaits.take_if(|awaited| *awaited == event);
        self.send();
    }

    pub(super) fn has_lost_a_link(&self) -> bool {
        self.downs.iter().any(|reason| matches!(reason, DownReason::Lost(_)))
    }

    fn receive(&mut self, lane: u16, number: u32) {
        let state = &mut self.lanes[usize::from(lane)];
        let expected = std::mem::replace(&mut state.received, number + 1);
        state.has_gap |= number > expected;
        if number < expected || (number > expected && !self.has_lost_a_link()) {
            self.broken.get_or_insert(broken!(
                Losses,
                "lane {lane} has delivered frame {number} in place of {expected}"
            ));
        }
    }

    fn check_open(&mut self, link: LinkId) {
        if !self.links.contains(&link) {
            self.broken.get_or_insert(broken!(Events, "an event names {link}, which is not up"));
        }
    }

    fn note(&self, what: std::fmt::Arguments<'_>) {
        self.network.lock().note(format_args!("replica {}: {what}", self.handle.replica()));
    }
}

impl Embedder for Server {
    fn handle(&self) -> &Handle {
        &self.handle
    }

    fn pace(&self) -> Pace {
        self.pace
    }

    fn handle_poll(&mut self, duration: u64) {
        self.longest_poll = self.longest_poll.max(duration);
    }

    fn next_delay(&mut self, frames: u64) -> u64 {
        self.delays.next(frames)
    }

    fn handle_event(&mut self, event: &Event<'_>) {
        match *event {
            Event::Up(up) => {
                self.note(format_args!("{} is up on lane {}", up.link, up.peer.lane));
                self.links.insert(up.link);
                self.retry(up.peer.lane, Awaited::Up);
            }
            Event::Frame { link, lane, ref frame, .. } => {
                self.check_open(link);
                self.receive(lane, frame.header().view.get());
            }
            Event::Drained { link, lane, .. } => {
                self.check_open(link);
                self.retry(lane, Awaited::Drained);
            }
            Event::Renewed { link, lane, by, .. } => {
                self.note(format_args!("{link} is renewed by {by}"));
                self.links.remove(&link);
                let lane = &mut self.lanes[usize::from(lane)];
                lane.renewals += 1;
                if lane.awaits == Some(Awaited::Drained) {
                    self.network.lock().trace.count("a full link is renewed");
                }
            }
            Event::Down(down) => {
                self.note(format_args!("{} is down: {}", down.link, down.reason));
                self.links.remove(&down.link);
                self.downs.push(down.reason);
                self.undelivered += down.undelivered;
                self.retry(down.peer.lane, Awaited::Drained);
            }
            Event::Adopted { link, .. } => {
                self.check_open(link);
                self.network.lock().trace.count("link moved");
            }
            Event::Warning(Warning::Undelivered { frames, .. }) => self.undelivered += frames,
            Event::Reloaded(_) => self.note(format_args!("reloaded")),
            _ => {}
        }
    }

    fn run_tasks(&mut self) -> Result<(), Broken> {
        self.broken.take().map_or(Ok(()), Err)
    }

    /// The successor keeps the server's counts, but knows of no earlier `Down`.
    fn take_over(&mut self, handle: Handle, has_reported_loss: bool) -> Result<(), Broken> {
        self.handle = handle;
        let downs = std::mem::take(&mut self.downs);
        if !has_reported_loss && downs.iter().any(|&reason| reason != DownReason::HandedOver) {
            return Err(broken!(Reasons, "a hand-off that has lost nothing has ended links with {downs:?}"));
        }
        Ok(())
    }
}
