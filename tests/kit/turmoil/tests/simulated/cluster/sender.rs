//! [`Sender`]: one task of the seeded test. It sends in every way, polls its futures late and drops them.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all, maybe_done, ready};
use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::{IndexedRandom, SliceRandom};
use replink_tokio::{Bytes, Call, Cluster, PeerError, ReplicaId, Replies};
use tokio::task::coop::consume_budget;
use tokio::time::{sleep, timeout};

use super::ledger::{Item, ItemId, Method, SharedLedger, payload};

/// The number of batches of calls that a task makes. It starts a batch when the previous one has ended.
const BATCHES: usize = 5;

const BATCH_LEN_MAX: usize = 10;

/// The longest time for which a task leaves a future unpolled.
const LATE_MAX: Duration = Duration::from_millis(600);

/// The methods, repeated in proportion to their use.
const METHODS: [Method; 16] = [
    Method::Send,
    Method::Send,
    Method::Send,
    Method::Send,
    Method::SendUrgent,
    Method::SendBulk,
    Method::TrySend,
    Method::Broadcast,
    Method::Request,
    Method::Request,
    Method::RequestUrgent,
    Method::RequestBulk,
    Method::Majority,
    Method::AllReplies,
    Method::Stream,
    Method::Push,
];

/// What a task does with a call that it has started.
#[derive(Clone, Copy)]
enum Handling {
    Await,
    AwaitAfter(Duration),
    /// Drops the future after this time, without polling it meanwhile.
    DropAfter(Duration),
    /// Polls the future for this time, and then drops it.
    CancelAfter(Duration),
}

pub(super) struct Sender {
    pub(super) cluster: Cluster,
    pub(super) ledger: SharedLedger,
    pub(super) random: Xoshiro256PlusPlus,
}

/// One call, and the ledger in which it records its results.
#[derive(Clone, Copy)]
struct Operation<'a> {
    id: ItemId,
    item: Item,
    /// The recipient, unless the method sends to all peers.
    peer: ReplicaId,
    ledger: &'a SharedLedger,
}

impl Sender {
    pub(super) async fn run(self) {
        let Self { cluster, ledger, mut random } = self;
        let peers: Vec<_> = cluster.peers().iter().map(|peer| peer.id).collect();
        for _ in 0..BATCHES {
            sleep(random.random_range(Duration::ZERO..Duration::from_millis(50))).await;
            let peer = *peers.choose(&mut random).unwrap();
            let mut calls = Vec::new();
            for _ in 0..random.random_range(1..=BATCH_LEN_MAX) {
                if random.random_ratio(1, 20) {
                    exhaust_budget();
                }
                let item = random_item(cluster.replica(), &mut random);
                let is_for_all =
                    matches!(item.method, Method::Broadcast | Method::Majority | Method::AllReplies);
                let recipients = if is_for_all { &peers } else { std::slice::from_ref(&peer) };
                let id = ledger.borrow_mut().add(item, recipients);
                let operation = Operation { id, item, peer, ledger: &ledger };
                let mut call = Box::pin(maybe_done(operation.start(&cluster)));
                call.as_mut().now_or_never(); // The item takes its place.
                calls.push(operation.handle(call, random_handling(&mut random)));
            }
            calls.shuffle(&mut random);
            join_all(calls).await;
        }
    }
}

/// Uses up the task's cooperative budget without yielding.
fn exhaust_budget() {
    while consume_budget().now_or_never().is_some() {}
}

fn random_item(from: ReplicaId, random: &mut Xoshiro256PlusPlus) -> Item {
    let method = *METHODS.choose(random).unwrap();
    let is_urgent = matches!(method, Method::SendUrgent | Method::RequestUrgent);
    let len_max = if is_urgent { 16 * 1024 } else { usize::MAX };
    let short_timeout = Duration::from_millis(random.random_range(0..300));
    Item {
        from,
        method,
        len: random_len(random).min(len_max),
        part_len: random_len(random),
        parts: random.random_range(0..6),
        timeout: random.random_ratio(1, 6).then_some(short_timeout),
        delay: Duration::from_millis(*[0, 0, 10, 100].choose(random).unwrap()),
        is_abandoned: random.random_ratio(1, 10),
    }
}

/// Returns the length of a payload that is packed, has a frame of its own, or may be sent in pieces.
fn random_len(random: &mut Xoshiro256PlusPlus) -> usize {
    match random.random_range(0..4) {
        0 | 1 => random.random_range(8..200),
        2 => random.random_range(200..10_000),
        _ => random.random_range(10_000..200_000),
    }
}

fn random_handling(random: &mut Xoshiro256PlusPlus) -> Handling {
    let time = random.random_range(Duration::ZERO..LATE_MAX);
    match random.random_range(0..10) {
        0 | 1 => Handling::AwaitAfter(time),
        2 => Handling::DropAfter(time),
        3 => Handling::DropAfter(Duration::ZERO),
        4 => Handling::CancelAfter(time / 8),
        _ => Handling::Await,
    }
}

impl<'a> Operation<'a> {
    /// Calls the cluster. The first poll of the result is the first poll of the cluster's future.
    fn start(self, cluster: &'a Cluster) -> LocalBoxFuture<'a, ()> {
        let bytes = payload(self.id, 0, self.item.len);
        let sent = move |result| self.record_sent(result);
        let request =
            || self.item.timeout.into_iter().fold(cluster.request(self.peer, &bytes), Call::timeout);
        let request_all =
            || self.item.timeout.into_iter().fold(cluster.request_all(&bytes), Replies::timeout);
        match self.item.method {
            Method::Send => cluster.send(self.peer, &bytes).map(sent).boxed_local(),
            Method::SendUrgent => cluster.send_urgent(self.peer, &bytes).map(sent).boxed_local(),
            Method::SendBulk => cluster.send_bulk(self.peer, &bytes).map(sent).boxed_local(),
            Method::TrySend => {
                self.record_sent(cluster.try_send(self.peer, &bytes));
                ready(()).boxed_local()
            }
            Method::Broadcast => {
                self.broadcast(cluster, &bytes);
                ready(()).boxed_local()
            }
            Method::Request => self.request(request()).boxed_local(),
            Method::RequestUrgent => self.request(request().urgent()).boxed_local(),
            Method::RequestBulk => self.request(request().bulk()).boxed_local(),
            Method::Majority => self.majority(request_all()).boxed_local(),
            Method::AllReplies => self.all_replies(request_all()).boxed_local(),
            Method::Stream => self.stream(request()).boxed_local(),
            Method::Push => self.push(request()).boxed_local(),
        }
    }

    async fn handle(self, call: impl Future<Output = ()>, handling: Handling) {
        self.ledger.borrow_mut().open(self.id);
        match handling {
            Handling::Await => call.await,
            Handling::AwaitAfter(time) => {
                sleep(time).await;
                call.await;
            }
            Handling::DropAfter(Duration::ZERO) => drop(call),
            Handling::DropAfter(time) => {
                sleep(time).await;
                drop(call);
            }
            Handling::CancelAfter(time) => {
                let _ = timeout(time, call).await;
            }
        }
        self.ledger.borrow_mut().close(self.id);
    }

    fn broadcast(self, cluster: &Cluster, bytes: &Bytes) {
        let errors = cluster.broadcast(bytes);
        for peer in cluster.peers() {
            match errors.iter().find(|error| error.peer() == peer.id) {
                Some(error) => self.ledger.borrow_mut().failed(self.id, error),
                None => self.ledger.borrow_mut().succeeded(self.id, peer.id),
            }
        }
    }

    async fn request(self, call: Call) {
        self.record_reply(self.peer, call.await);
    }

    async fn majority(self, replies: Replies) {
        let accepts = |peer, reply: &Bytes| {
            self.record_reply(peer, Ok(reply.clone()));
            true
        };
        if let Err(no_majority) = replies.majority(accepts).await {
            for error in &no_majority.errors {
                self.ledger.borrow_mut().failed(self.id, error);
            }
        }
    }

    async fn all_replies(self, mut replies: Replies) {
        while let Some((peer, result)) = replies.next().await {
            self.record_reply(peer, result);
        }
    }

    async fn stream(self, call: Call) {
        let mut stream = match call.stream().await {
            Ok(stream) => stream,
            Err(error) => return self.ledger.borrow_mut().failed(self.id, &error),
        };
        let mut parts = 0;
        while let Some(part) = stream.next().await {
            parts += 1;
            match part {
                Ok(part) => self.ledger.borrow_mut().check_part(self.id, parts, &part),
                Err(error) => return self.ledger.borrow_mut().failed(self.id, &error),
            }
        }
        self.ledger.borrow_mut().check_complete(self.id, parts);
    }

    async fn push(self, call: Call) {
        let mut body = match call.push().await {
            Ok(body) => body,
            Err(error) => return self.ledger.borrow_mut().failed(self.id, &error),
        };
        for part in 1..=self.item.parts {
            if let Err(error) = body.send(&payload(self.id, part, self.item.part_len)).await {
                // `may_have_arrived` is about the part here, and not about the request.
                return self.ledger.borrow_mut().check_cause(self.id, &error);
            }
        }
        match body.finish().await {
            Ok(reply) => self.record_reply(self.peer, Ok(reply)),
            Err(error) => self.ledger.borrow_mut().check_cause(self.id, &error),
        }
    }

    fn record_sent(self, result: Result<(), PeerError>) {
        match result {
            Ok(()) => self.ledger.borrow_mut().succeeded(self.id, self.peer),
            Err(error) => self.ledger.borrow_mut().failed(self.id, &error),
        }
    }

    fn record_reply(self, peer: ReplicaId, result: Result<Bytes, PeerError>) {
        let mut ledger = self.ledger.borrow_mut();
        match result {
            Ok(reply) => {
                ledger.check_part(self.id, 1, &reply);
                ledger.succeeded(self.id, peer);
            }
            Err(error) => ledger.failed(self.id, &error),
        }
    }
}
