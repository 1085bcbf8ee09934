//! [`Endpoint`]: one interface to the two shells of the message layer, so that both get the same load.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use replink_frame::ReplicaId;
use replink_requests::internals::{CallOptions, Delivery, Mode, Options, Phase, Token, Waiter};
use replink_requests::{Class, Messenger, OpenRequest, PeerError, Received};
use replink_sim::internals::thread::{ShardThread, Site};

use crate::messages::shell::Shell;

/// Longer than any run.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(100);

pub(crate) enum Input<R> {
    Message(Bytes),
    Request(Bytes, R),
    Result(Result<Bytes, PeerError>),
    PeerDown(ReplicaId),
    Other,
}

/// The message layer of one shard. `now` is the virtual time.
pub(crate) trait Endpoint: Debug {
    type Request: Debug;

    const SHARDS_MAX: u16;

    fn new(site: Site<'_>, thread: ShardThread, is_successor: bool) -> Self;
    fn thread(&mut self) -> &mut ShardThread;

    /// Returns when [`Endpoint::poll`] must be called next.
    fn due(&self) -> u64;
    fn poll(&mut self, now: u64);
    /// Ends a round of the application's loop.
    fn wait(&mut self, now: u64);

    fn recv(&mut self) -> Option<Input<Self::Request>>;
    fn send(&mut self, peer: ReplicaId, class: Class, payload: Bytes) -> Result<(), PeerError>;
    fn request(&mut self, peer: ReplicaId, class: Class, payload: Bytes) -> Result<(), PeerError>;
    /// If this fails, the caller gets the error.
    fn reply(&mut self, request: Self::Request, payload: Bytes);

    fn shut_down(&mut self, grace: Duration);
    /// Advances the steps that precede the node's hand-off. Returns whether that may begin.
    fn prepare_hand_off(&mut self, grace: Duration) -> bool;
}

/// A layer that is driven as `replink_tokio::Cluster` drives it.
#[derive(Debug)]
pub(crate) struct ClusterEndpoint {
    shell: Shell,
    /// The replies that wait for capacity, as the tasks of their responders would.
    replies: VecDeque<(Token, Bytes, Waiter)>,
}

impl Endpoint for ClusterEndpoint {
    type Request = Token;

    const SHARDS_MAX: u16 = 1;

    fn new(site: Site<'_>, thread: ShardThread, is_successor: bool) -> Self {
        let options = Options { is_successor, ..Options::default() };
        Self { shell: Shell::new(site, vec![thread], options), replies: VecDeque::new() }
    }

    fn thread(&mut self) -> &mut ShardThread {
        &mut self.shell.thread
    }

    fn due(&self) -> u64 {
        self.shell.due()
    }

    fn poll(&mut self, now: u64) {
        self.shell.poll(now);
    }

    fn wait(&mut self, now: u64) {
        self.shell.layer.check_invariants();
        self.shell.schedule(now);
    }

    fn recv(&mut self) -> Option<Input<Token>> {
        let layer = &mut self.shell.layer;
        let ready = layer.take_ready().next();
        if let Some(token) = ready {
            self.replies.retain_mut(|(request, payload, waiter)| {
                waiter.token() != Some(token)
                    || layer.poll_send_reply(*request, payload, Some(waiter)).is_pending()
            });
            return Some(layer.take_result(token).map_or(Input::Other, Input::Result));
        }
        Some(match layer.take_delivery()? {
            Delivery::Message(_, payload) => Input::Message(payload),
            Delivery::Request(request, _, payload) => Input::Request(payload, request),
            Delivery::Down(peer) => Input::PeerDown(peer),
            Delivery::Up(_) => Input::Other,
        })
    }

    fn send(&mut self, peer: ReplicaId, class: Class, payload: Bytes) -> Result<(), PeerError> {
        self.shell.layer.try_send(peer, class, payload)
    }

    fn request(&mut self, peer: ReplicaId, class: Class, payload: Bytes) -> Result<(), PeerError> {
        let options =
            CallOptions { class, mode: Mode::Single, timeout: REQUEST_TIMEOUT, waits: false, notifies: None };
        let layer = &mut self.shell.layer;
        layer.request(peer, payload, &options, layer.node_time()).map(drop)
    }

    fn reply(&mut self, request: Token, mut payload: Bytes) {
        let mut waiter = Waiter::default();
        if matches!(self.shell.layer.poll_send_reply(request, &mut payload, Some(&mut waiter)), Poll::Pending)
        {
            self.replies.push_back((request, payload, waiter));
        }
    }

    fn shut_down(&mut self, grace: Duration) {
        let now = self.shell.layer.node_time();
        self.shell.layer.shutdown(now + grace, now);
    }

    fn prepare_hand_off(&mut self, grace: Duration) -> bool {
        let layer = &mut self.shell.layer;
        let now = layer.node_time();
        layer.pause_for_hand_off(now + grace, now);
        layer.begin_hand_off(now);
        matches!(layer.phase(), Phase::HandingOff { .. }) && !layer.is_writing()
    }
}

#[derive(Debug)]
pub(crate) struct MessengerEndpoint {
    thread: ShardThread,
    messenger: Messenger,
}

impl Endpoint for MessengerEndpoint {
    type Request = OpenRequest;

    const SHARDS_MAX: u16 = 2;

    fn new(_: Site<'_>, mut thread: ShardThread, _: bool) -> Self {
        Self { messenger: Messenger::new(&mut thread.shard), thread }
    }

    fn thread(&mut self) -> &mut ShardThread {
        &mut self.thread
    }

    fn due(&self) -> u64 {
        self.thread.poll_at()
    }

    fn poll(&mut self, _: u64) {
        let events = self.thread.shard.poll(Some(Duration::ZERO)).unwrap();
        self.messenger.handle_events(events, |_| {});
    }

    fn wait(&mut self, _: u64) {
        self.thread.wait(self.messenger.flush());
    }

    fn recv(&mut self) -> Option<Input<OpenRequest>> {
        Some(match self.messenger.recv()? {
            Received::Message(_, payload) => Input::Message(payload),
            Received::Request(payload, request) => Input::Request(payload, request),
            Received::Reply(_, result) => Input::Result(result),
            Received::PeerDown(peer) => Input::PeerDown(peer),
            _ => Input::Other,
        })
    }

    fn send(&mut self, peer: ReplicaId, class: Class, payload: Bytes) -> Result<(), PeerError> {
        self.messenger.send(peer, class, payload)
    }

    fn request(&mut self, peer: ReplicaId, class: Class, payload: Bytes) -> Result<(), PeerError> {
        self.messenger.request(peer, class, payload, REQUEST_TIMEOUT).map(drop)
    }

    fn reply(&mut self, request: OpenRequest, payload: Bytes) {
        let _ = self.messenger.reply(request, payload);
    }

    fn shut_down(&mut self, grace: Duration) {
        self.messenger.shutdown(grace);
    }

    fn prepare_hand_off(&mut self, _: Duration) -> bool {
        true // The node's hand-off makes the messengers drain.
    }
}
