//! [`Pair`]: two message layers without nodes, on a path that has a bandwidth.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::{ClusterId, Command, GenericHeader, HEADER_SIZE, ReplicaId};
use replink_requests::internals::{COMMAND, Layer, Options, PeerLink};
use replink_transport::SendCause;
use replink_transport::internals::{Host, HostSettings, LinkQueue, Waiting};
use replink_transport::mesh::{DownReason, LinkId, Loss, Role};

const PAYLOAD_MAX: usize = 16 << 20;

/// The layers of replicas 0 and 1 in virtual time. Their links share 1 Gbit/s in each direction, and take
/// every frame at once, like sockets with large buffers. A test plays the part of the nodes.
#[derive(Debug)]
pub struct Pair {
    layers: [Layer; 2],
    path: Shared,
    /// The current link of each lane.
    lanes: Vec<LinkId>,
    hides_pausing_flag: bool,
}

#[derive(Debug)]
struct Path {
    now: Instant,
    delay: Duration,
    /// The time that it takes to send one byte.
    byte_time: Duration,
    /// The lane of every link so far, indexed by the link's ID.
    links: Vec<u16>,
    ends: [End; 2],
    bulk_rate: Option<u64>,
    settings_version: u64,
    /// The last random number that a layer got.
    random: u64,
}

#[derive(Debug)]
struct End {
    /// The frames on their way to this end, each with its time of arrival and its lane.
    arriving: VecDeque<(Instant, u16, GenericHeader, Bytes)>,
    /// When the last of those has left the other end.
    busy_until: Instant,
    stalled_until: Instant,
    /// A lane whose link is up only at the other end, and the frames that wait on it.
    unseen: Option<(u16, Vec<(GenericHeader, Bytes)>)>,
    bulk_reserved_until: Instant,
    is_stopping: bool,
    /// The links that the layer lets a hand-off pass on.
    exported: Vec<LinkId>,
}

#[derive(Clone, Debug)]
struct Shared(Arc<Mutex<Path>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Path> {
        self.0.lock().unwrap()
    }

    fn start_layer(&self, replica: u8, main_lane: u16, options: Options) -> Layer {
        let mut path = self.lock();
        path.random += 1 << 32;
        let (random, now) = (path.random, path.now);
        drop(path);
        Layer::new(Box::new(Node { path: self.clone(), replica }), options, main_lane, random, now)
    }

    fn add_link(&self, lane: u16) -> LinkId {
        let links = &mut self.lock().links;
        links.push(lane);
        LinkId(links.len() as u64 - 1)
    }
}

impl Pair {
    /// Brings `lanes` links up, each with the one-way `delay`. No frame has been sent yet.
    pub fn new(lanes: u16, delay: Duration, options: Options) -> Self {
        let now = Instant::now();
        let ends = [(); 2].map(|()| End {
            arriving: VecDeque::new(),
            busy_until: now,
            stalled_until: now,
            unseen: None,
            bulk_reserved_until: now,
            is_stopping: false,
            exported: Vec::new(),
        });
        let path = Path {
            now,
            delay,
            byte_time: Duration::from_nanos(8),
            links: Vec::new(),
            ends,
            bulk_rate: None,
            settings_version: 0,
            random: 0,
        };
        let path = Shared(Arc::new(Mutex::new(path)));
        let layers = [0, 1].map(|replica| path.start_layer(replica, 0, options));
        let mut pair = Self {
            layers,
            lanes: (0..lanes).map(|lane| path.add_link(lane)).collect(),
            path,
            hides_pausing_flag: false,
        };
        pair.bring_up(0);
        pair.bring_up(1);
        pair
    }

    fn bring_up(&mut self, replica: u8) {
        for lane in (0..).take(self.lanes.len()) {
            self.report_up(replica, lane);
        }
    }

    /// Replaces the layer of a replica with one that has default options and another main lane.
    pub fn restart_on_lane(&mut self, replica: u8, main_lane: u16) {
        *self.layer(replica) = self.path.start_layer(replica, main_lane, Options::default());
        self.bring_up(replica);
    }

    /// Returns the layer of a replica.
    pub fn layer(&mut self, replica: u8) -> &mut Layer {
        &mut self.layers[usize::from(replica)]
    }

    /// Returns the virtual time.
    pub fn now(&self) -> Instant {
        self.path.lock().now
    }

    /// Reloads the `bulk_rate` of both replicas.
    pub fn set_bulk_rate(&mut self, rate: u64) {
        let mut path = self.path.lock();
        path.bulk_rate = Some(rate);
        path.settings_version += 1;
    }

    /// Changes the bandwidth of the path, in bytes per second.
    pub fn set_bandwidth(&mut self, rate: u32) {
        self.path.lock().byte_time = Duration::from_secs(1) / rate;
    }

    /// Keeps a replica from sending and receiving for `time`.
    pub fn stall(&mut self, replica: u8, time: Duration) {
        let mut path = self.path.lock();
        path.ends[usize::from(replica)].stalled_until = path.now + time;
    }

    /// Replaces the link of `lane`, as a key rotation does.
    pub fn renew(&mut self, lane: u16) {
        let (new, now) = (self.path.add_link(lane), self.now());
        let old = std::mem::replace(&mut self.lanes[usize::from(lane)], new);
        for (layer, peer) in self.layers.iter_mut().zip([1, 0].map(ReplicaId)) {
            layer.handle_up(PeerLink { peer, lane, link: new }, now);
            layer.handle_renewed(PeerLink { peer, lane, link: old }, new, now);
        }
    }

    /// Resets the link of `lane`, which loses the frames in flight, and brings another up.
    pub fn reconnect(&mut self, lane: u16) {
        self.reconnect_unseen_by(0, lane);
        self.finish_reconnect(0);
    }

    /// Like [`Pair::reconnect`], but `replica` gets the new link only in [`Pair::finish_reconnect`]. An
    /// acceptor that waits for the last message of a handshake is in that state.
    pub fn reconnect_unseen_by(&mut self, replica: u8, lane: u16) {
        for end in [0, 1] {
            self.end_link(end, lane, DownReason::Lost(Loss::Reset));
            self.path.lock().ends[usize::from(end)].arriving.retain(|&(_, on, ..)| on != lane);
        }
        self.lanes[usize::from(lane)] = self.path.add_link(lane);
        let earlier = self.path.lock().ends[usize::from(replica)].unseen.replace((lane, Vec::new()));
        assert!(earlier.is_none(), "only one link can be unseen");
        self.report_up(1 - replica, lane);
    }

    /// Gives `replica` the link that it has not seen, and then that link's frames.
    pub fn finish_reconnect(&mut self, replica: u8) {
        let mut path = self.path.lock();
        let (now, end) = (path.now, &mut path.ends[usize::from(replica)]);
        let (lane, frames) = end.unseen.take().expect("a link is unseen");
        end.arriving.extend(frames.into_iter().map(|(header, body)| (now, lane, header, body)));
        drop(path);
        self.report_up(replica, lane);
    }

    fn report_up(&mut self, replica: u8, lane: u16) {
        let (link, now) = (self.lanes[usize::from(lane)], self.now());
        self.layer(replica).handle_up(PeerLink { peer: ReplicaId(1 - replica), lane, link }, now);
    }

    /// Clears the flag *pausing* in every status from now on, as if its recipient did not know that flag.
    pub fn hide_pausing_flag(&mut self) {
        self.hides_pausing_flag = true;
    }

    /// Tells a replica that its link on `lane` has ended.
    pub fn end_link(&mut self, replica: u8, lane: u16, reason: DownReason) {
        let (link, now) = (self.lanes[usize::from(lane)], self.now());
        self.layer(replica).handle_down(ReplicaId(1 - replica), link, Some(reason), now);
    }

    /// Hands a replica's links off without a grace period, to a successor with `options`. Returns the old
    /// layer.
    pub fn hand_off(&mut self, replica: u8, options: Options) -> Layer {
        let (index, now) = (usize::from(replica), self.now());
        let layer = &mut self.layers[index];
        layer.pause(now, now);
        layer.flush(now);
        assert!(layer.begin_hand_off(now));
        self.path.lock().ends[index].is_stopping = true;
        layer.flush(now);
        let exported = std::mem::take(&mut self.path.lock().ends[index].exported);
        self.path.lock().ends[index].is_stopping = false;
        let mut successor = self.path.start_layer(replica, 0, Options { is_successor: true, ..options });
        for (lane, &link) in (0..).zip(&self.lanes) {
            let (peer, is_exported) = (ReplicaId(1 - replica), exported.contains(&link));
            layer.handle_down(peer, link, is_exported.then_some(DownReason::HandedOver), now);
            if is_exported {
                successor.handle_up(PeerLink { peer, lane, link }, now);
            }
        }
        layer.stop(now);
        std::mem::replace(layer, successor)
    }

    /// Runs for at most `time`. Calls `step` whenever a layer may have changed, and stops if it returns
    /// `true`. Returns whether it did.
    pub fn run(&mut self, time: Duration, mut step: impl FnMut(&mut Self) -> bool) -> bool {
        let deadline = self.now() + time;
        loop {
            if step(self) {
                return true;
            }
            let next = self.poll(0).into_iter().chain(self.poll(1)).chain(self.due(0)).min();
            let mut path = self.path.lock();
            if path.now >= deadline && next.is_none_or(|next| next > deadline) {
                return false;
            }
            path.now = next.map_or(deadline, |next| next.min(deadline));
        }
    }

    /// Gives a layer at most one frame, and flushes it. Returns when it or its application has work next.
    fn poll(&mut self, replica: u8) -> Option<Instant> {
        let mut path = self.path.lock();
        let (now, end) = (path.now, &mut path.ends[usize::from(replica)]);
        if end.stalled_until > now {
            return Some(end.stalled_until);
        }
        let is_reading = !self.layers[usize::from(replica)].phase().is_paused();
        let frame = end.arriving.pop_front_if(|(arrival, ..)| is_reading && *arrival <= now);
        let has_arrived = frame.is_some();
        drop(path);
        let layer = &mut self.layers[usize::from(replica)];
        if let Some((_, lane, mut header, body)) = frame {
            if self.hides_pausing_flag && header.command == COMMAND {
                header.reserved_command[3] &= !32; // Only a status uses this byte.
            }
            layer.handle_frame(
                PeerLink { peer: ReplicaId(1 - replica), lane, link: self.lanes[usize::from(lane)] },
                &header,
                body,
                now,
            );
        }
        layer.flush(now);
        layer.check_invariants();
        layer.take_unwritten().for_each(drop);
        layer.take_deferred().run();
        if layer.take_ready().count() > 0 || has_arrived { Some(now) } else { self.due(replica) }
    }

    /// Returns when a layer's next frame or timer is due.
    fn due(&self, replica: u8) -> Option<Instant> {
        let path = self.path.lock();
        let end = &path.ends[usize::from(replica)];
        let is_reading = !self.layers[usize::from(replica)].phase().is_paused();
        let arrival = end.arriving.front().filter(|_| is_reading).map(|&(arrival, ..)| arrival);
        let due = arrival.into_iter().chain(self.layers[usize::from(replica)].timeout()).min()?;
        Some(due.max(end.stalled_until).max(path.now))
    }
}

#[derive(Clone)]
struct Node {
    path: Shared,
    replica: u8,
}

impl Node {
    fn with_end<T>(&self, change: impl FnOnce(&mut End) -> T) -> T {
        change(&mut self.path.lock().ends[usize::from(self.replica)])
    }
}

impl Host for Node {
    fn replica(&self) -> ReplicaId {
        ReplicaId(self.replica)
    }

    fn cluster(&self) -> ClusterId {
        ClusterId([7; 16])
    }

    fn now(&self) -> Instant {
        self.path.lock().now
    }

    fn permits(&self, _: ReplicaId, _: Command) -> bool {
        true
    }

    fn link(&self, link: LinkId) -> Option<Arc<dyn LinkQueue>> {
        let lane = *self.path.lock().links.get(usize::try_from(link.0).ok()?)?;
        Some(Arc::new(Link { node: self.clone(), lane }))
    }

    fn has_links(&self) -> bool {
        true
    }

    fn settings(&self) -> HostSettings {
        let members = [0, 1].map(|id| (ReplicaId(id), Role::Voter)).into();
        HostSettings {
            members,
            payload_max: PAYLOAD_MAX,
            bulk_rate: self.path.lock().bulk_rate,
            shutdown_by: None,
            learned: Vec::new(),
            committed_voters: Vec::new(),
        }
    }

    fn settings_version(&self) -> u64 {
        self.path.lock().settings_version
    }

    fn reserve_bulk_slot(&self, earliest: Instant, length: Duration) -> Instant {
        self.with_end(|end| {
            let start = end.bulk_reserved_until.max(earliest);
            end.bulk_reserved_until = start + length;
            start
        })
    }

    fn count_backpressure(&self) {}

    fn release(&self, _: ReplicaId, _: u16) {
        unreachable!("the roster does not change");
    }

    fn restrict_hand_off(&self, links: Vec<LinkId>, _: u64) {
        self.with_end(|end| end.exported = links);
    }

    fn announce_shutdown(&self, _: Instant) {
        unreachable!("a replica has only one layer");
    }

    fn shutdown(&self) {
        self.with_end(|end| end.is_stopping = true);
    }

    fn is_stopping(&self) -> bool {
        self.with_end(|end| end.is_stopping)
    }
}

struct Link {
    node: Node,
    lane: u16,
}

impl LinkQueue for Link {
    fn lane(&self) -> u16 {
        self.lane
    }

    fn payload_max(&self) -> usize {
        PAYLOAD_MAX
    }

    fn round_trip(&self) -> Option<Duration> {
        None
    }

    fn append(&self, header: &GenericHeader, body: &mut Bytes) -> Result<(), SendCause> {
        let Path { now, delay, byte_time, ends, .. } = &mut *self.node.path.lock();
        let peer = &mut ends[usize::from(1 - self.node.replica)];
        if let Some((_, frames)) = peer.unseen.as_mut().filter(|(lane, _)| *lane == self.lane) {
            frames.push((*header, std::mem::take(body)));
            return Ok(());
        }
        peer.busy_until =
            peer.busy_until.max(*now) + *byte_time * u32::try_from(HEADER_SIZE + body.len()).unwrap();
        peer.arriving.push_back((peer.busy_until + *delay, self.lane, *header, std::mem::take(body)));
        Ok(())
    }

    fn backlog(&self) -> u64 {
        0
    }

    fn write(&self) {}

    fn request_write(&self) {}

    fn set_waiting(&self, _: Waiting) {}
}
