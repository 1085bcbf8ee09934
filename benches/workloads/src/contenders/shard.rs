//! replink's shard API, as the README uses it: one shard per replica, and `Handle::queue` with a new header.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use replink_transport::frame::{ClusterId, Command, GenericHeader};
use replink_transport::node::{Event, Handle, Shard};

use super::headers::{self, sequence};
use super::replicas::{self, FOLLOWERS, RECEIVER, Replica, follower_index};
use super::round_trips::RoundTrips;
use super::{payload, unsupported};
use crate::job::{BULK_SIZE, REQUEST_INTERVAL, REQUEST_SIZE, Tuning, Workload};
use crate::meter::METER;
use crate::quorum::Quorum;
use crate::testbed::{End, Testbed};

/// The next bulk frame is queued when fewer bytes than this wait in its lane's send queue.
const BULK_BACKLOG_MIN: u64 = 128 << 10;

/// When the leader proposes new entries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Proposals {
    AfterEachEvent,
    AfterEachPoll,
}

pub(super) fn start(
    testbed: &Testbed,
    workload: Workload,
    tuning: Tuning,
    proposals: Proposals,
) -> Result<()> {
    let (sender, receivers) = replicas::configure(testbed, workload, tuning)?;
    for receiver in receivers {
        testbed.spawn(End::Receiver, move || {
            let (shard, outbox) = open(receiver)?;
            match workload {
                Workload::Stream { size } => receive_stream(shard, size),
                Workload::Quorum { .. } | Workload::Bulk { .. } | Workload::Idle => {
                    follow(shard, &outbox, &Bytes::new())
                }
                Workload::RoundTrip { .. } => follow(shard, &outbox, &payload(REQUEST_SIZE)),
                _ => unsupported(workload),
            }
        });
    }
    testbed.spawn(End::Sender, move || {
        let (shard, outbox) = open(sender)?;
        match workload {
            Workload::Stream { size } => send_stream(shard, &outbox, size),
            Workload::Quorum { size, in_flight, .. } => lead(shard, &outbox, size, in_flight, proposals),
            Workload::RoundTrip { in_flight } => make_round_trips(shard, &outbox, in_flight),
            Workload::Bulk { lanes } => request_under_bulk(shard, &outbox, lanes),
            Workload::Idle => count_links(shard),
            _ => unsupported(workload),
        }
    });
    Ok(())
}

/// The sending side of a replica.
struct Outbox {
    handle: Handle,
    cluster: ClusterId,
}

impl Outbox {
    #[inline]
    fn header(&self, command: Command, sequence: u64, len: usize) -> GenericHeader {
        headers::numbered(self.cluster, command, sequence, len)
    }

    /// Queues a message for the receiver. Returns `false` if the send queue is full.
    #[inline]
    fn try_queue(&self, lane: u16, sequence: u64, body: &Bytes) -> Result<bool> {
        let header = self.header(Command::PREPARE, sequence, body.len());
        match self.handle.queue((RECEIVER, lane), &header, body.clone()) {
            Ok(()) => Ok(true),
            Err(error) if error.is_backpressure() => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn queued_bytes(&self, lane: u16) -> u64 {
        let stats = self.handle.stats();
        stats.links.iter().filter(|link| link.peer.lane == lane).map(|link| link.sent.queued_bytes).sum()
    }
}

fn open(replica: Replica) -> Result<(Shard, Outbox)> {
    let shard = replica.into_node()?.into_shards(1)?.remove(0);
    let handle = shard.handle();
    Ok((shard, Outbox { cluster: handle.cluster(), handle }))
}

/// Polls once and passes each event to `handle`. Fails if a link goes down.
#[inline]
fn poll(
    shard: &mut Shard,
    timeout: Option<Duration>,
    mut handle: impl FnMut(Event<'_>) -> Result<()>,
) -> Result<()> {
    let mut events = shard.poll(timeout)?;
    while let Some(event) = events.next() {
        if let Event::Down(down) = &event {
            bail!("a link went down: {}", down.reason);
        }
        handle(event)?;
    }
    Ok(())
}

/// Polls until `count` events have matched.
fn wait_for(shard: &mut Shard, count: usize, wanted: impl Fn(&Event<'_>) -> bool) -> Result<()> {
    let mut matched = 0;
    while matched < count {
        poll(shard, None, |event| {
            matched += usize::from(wanted(&event));
            Ok(())
        })?;
    }
    Ok(())
}

fn wait_for_links(shard: &mut Shard, count: usize) -> Result<()> {
    wait_for(shard, count, |event| matches!(event, Event::Up(_)))
}

fn send_stream(mut shard: Shard, outbox: &Outbox, size: usize) -> Result<()> {
    wait_for_links(&mut shard, 1)?;
    let (body, mut sequence) = (payload(size), 0);
    loop {
        while outbox.try_queue(0, sequence, &body)? {
            sequence += 1;
        }
        wait_for(&mut shard, 1, |event| matches!(event, Event::Drained { .. }))?;
    }
}

fn receive_stream(mut shard: Shard, size: usize) -> Result<()> {
    loop {
        poll(&mut shard, None, |event| match event {
            Event::Frame { frame, .. } => METER.receive(sequence(frame.header()), frame.body().len(), size),
            _ => Ok(()),
        })?;
    }
}

fn lead(
    mut shard: Shard,
    outbox: &Outbox,
    size: usize,
    in_flight: usize,
    proposals: Proposals,
) -> Result<()> {
    wait_for_links(&mut shard, FOLLOWERS.len())?;
    let (body, mut quorum) = (payload(size), Quorum::new(in_flight));
    let propose = |quorum: &mut Quorum| -> Result<()> {
        while let Some(sequence) = quorum.propose() {
            let header = outbox.header(Command::PREPARE, sequence, size);
            for follower in FOLLOWERS {
                outbox.handle.queue(follower, &header, body.clone())?;
            }
        }
        Ok(())
    };
    loop {
        propose(&mut quorum)?;
        poll(&mut shard, None, |event| {
            if let Event::Frame { peer, frame, .. } = event {
                quorum.acknowledge(follower_index(peer), sequence(frame.header()))?;
            }
            if proposals == Proposals::AfterEachEvent { propose(&mut quorum) } else { Ok(()) }
        })?;
    }
}

fn make_round_trips(mut shard: Shard, outbox: &Outbox, in_flight: usize) -> Result<()> {
    wait_for_links(&mut shard, 1)?;
    let body = payload(REQUEST_SIZE);
    let mut round_trips = RoundTrips::new(in_flight);
    loop {
        while let Some(sequence) = round_trips.begin() {
            let header = outbox.header(Command::PREPARE, sequence, body.len());
            outbox.handle.queue(RECEIVER, &header, body.clone())?;
        }
        poll(&mut shard, None, |event| match event {
            Event::Frame { frame, .. } => round_trips.answer(sequence(frame.header()), frame.body().len()),
            _ => Ok(()),
        })?;
    }
}

/// Answers entries and requests with `body`, and counts bulk messages.
fn follow(mut shard: Shard, outbox: &Outbox, body: &Bytes) -> Result<()> {
    loop {
        poll(&mut shard, None, |event| {
            match event {
                Event::Frame { frame, .. } if frame.body().len() == BULK_SIZE => METER.advance(),
                Event::Frame { peer, lane, frame, .. } => {
                    let header = outbox.header(Command::PREPARE_OK, sequence(frame.header()), body.len());
                    outbox.handle.queue((peer, lane), &header, body.clone())?;
                }
                _ => {}
            }
            Ok(())
        })?;
    }
}

/// Sends requests on the first lane, and bulk frames on the last.
fn request_under_bulk(mut shard: Shard, outbox: &Outbox, lanes: u16) -> Result<()> {
    let (request, bulk, bulk_lane) = (payload(REQUEST_SIZE), payload(BULK_SIZE), lanes - 1);
    wait_for_links(&mut shard, lanes.into())?;
    // Replies arrive in the order of their requests.
    let (mut unsent, mut unanswered) = (VecDeque::new(), VecDeque::new());
    let mut next_request = Instant::now();
    loop {
        while next_request <= Instant::now() {
            unsent.push_back(METER.start_request());
            next_request += REQUEST_INTERVAL;
        }
        while let Some(timer) = unsent.front_mut() {
            if !outbox.try_queue(0, 0, &request)? {
                timer.refuse();
                break;
            }
            unanswered.extend(unsent.pop_front());
        }
        if outbox.queued_bytes(bulk_lane) < BULK_BACKLOG_MIN {
            outbox.try_queue(bulk_lane, 0, &bulk)?;
        }
        poll(&mut shard, Some(next_request.saturating_duration_since(Instant::now())), |event| {
            if matches!(event, Event::Frame { .. }) {
                unanswered.pop_front().context("a reply has no request")?.finish();
            }
            Ok(())
        })?;
    }
}

fn count_links(mut shard: Shard) -> Result<()> {
    loop {
        poll(&mut shard, None, |event| {
            if matches!(event, Event::Up(_)) {
                METER.advance();
            }
            Ok(())
        })?;
    }
}
