//! Tests that a payload's destructor and a log subscriber may call the cluster. A deadlock fails by the
//! watchdog.

use std::assert_matches;
use std::sync::atomic::AtomicBool;
use std::sync::{Barrier, Mutex, OnceLock};

use replink_tests::alone::alone;
use replink_tests::warnings::Warnings;
use replink_tokio::Cbor;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::NoSubscriber;
use tracing::{Metadata, Subscriber};

use super::losses::fill;
use super::*;

/// Lends buffers that send a message through the cluster when they are released.
struct Pool {
    cluster: Cluster,
    lent: Arc<AtomicUsize>,
}

struct Lease {
    buffer: Vec<u8>,
    cluster: Cluster,
    lent: Arc<AtomicUsize>,
}

impl Pool {
    fn new(cluster: &Cluster) -> Self {
        Self { cluster: cluster.clone(), lent: Arc::default() }
    }

    /// Returns a payload. Pass it as a temporary, so that the cluster holds the last reference.
    fn lend(&self, len: usize) -> Bytes {
        self.lent.fetch_add(1, Ordering::SeqCst);
        let lease =
            Lease { buffer: vec![7; len], cluster: self.cluster.clone(), lent: Arc::clone(&self.lent) };
        Bytes::from_owner(lease)
    }

    async fn all_released(&self) {
        until(|| self.lent.load(Ordering::SeqCst) == 0).await;
    }
}

impl AsRef<[u8]> for Lease {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let _ = self.cluster.try_send(B, &"released".into()); // The queue may be full, or the cluster stopped.
        self.lent.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Sends lent payloads of `len` bytes as messages and as requests.
async fn send_lent_payloads(len: usize) {
    let [(a, _a), (_b, incoming)] = pair("").await;
    tokio::spawn(echo(incoming));
    let pool = Pool::new(&a);
    for _ in 0..10 {
        let ordered = a.send(B, &pool.lend(len));
        let bulk = a.send_bulk(B, &pool.lend(len));
        let call = a.request(B, &pool.lend(len));
        tokio::try_join!(biased; ordered, bulk, call.into_future()).unwrap();
    }
    pool.all_released().await;
}

#[test]
fn destructor_of_a_packed_payload_may_call_the_cluster() {
    run(|| send_lent_payloads(100));
}

#[test]
fn destructor_of_a_large_payload_may_call_the_cluster() {
    run(|| send_lent_payloads(100_000));
}

#[test]
fn destructor_of_a_discarded_payload_may_call_the_cluster() {
    run(|| async {
        let (_fixture, [(a, _a), _stalled]) =
            connected("", |options| options.receive_window(SMALL_WINDOW)).await;
        let pool = Pool::new(&a);
        let to_unknown_peer = a.request(C, &pool.lend(100));
        to_unknown_peer.await.unwrap_err();

        fill(&a, B, 100_000).await;
        let cancelled_send = a.send(B, &pool.lend(100));
        assert!(cancelled_send.now_or_never().is_none());
        let cancelled_request = a.request(B, &pool.lend(100));
        assert!(cancelled_request.into_future().now_or_never().is_none());
        let expired = a.request(B, &pool.lend(100)).timeout(Duration::from_millis(1));
        assert_eq!(expired.await.unwrap_err().kind(), ErrorKind::Timeout);

        let stopped = a.request(B, &pool.lend(100));
        tokio::join!(biased; stopped.into_future(), async { a.shutdown(Duration::ZERO).await })
            .0
            .unwrap_err();
        pool.all_released().await;
    });
}

/// A subscriber that asks the cluster for its peers before it records a warning.
struct CallsCluster(Cluster, Warnings);

impl Subscriber for CallsCluster {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.1.enabled(metadata)
    }

    fn event(&self, event: &tracing::Event<'_>) {
        self.0.peers();
        self.1.event(event);
    }

    fn new_span(&self, attributes: &Attributes<'_>) -> Id {
        self.1.new_span(attributes)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

#[test]
fn log_subscriber_may_call_the_cluster() {
    run(|| async {
        let (_fixture, [(a, _a), _stalled]) =
            connected("", |options| options.receive_window(SMALL_WINDOW)).await;
        fill(&a, B, 100_000).await;
        let warnings = Warnings::default();
        let _guard = tracing::subscriber::set_default(CallsCluster(a.clone(), warnings.clone()));
        a.shutdown(Duration::from_millis(10)).await;
        until(|| !warnings.all().is_empty()).await; // The drain has run out of time.
    });
}

#[test]
fn refusals_that_leave_a_gap_are_logged_without_a_lock() {
    run(|| async {
        for way in ["send", "try_send", "broadcast"] {
            let (_fixture, [(a, _a), _stalled]) =
                connected("max_frame_size = '1MiB'", |options| options.receive_window(SMALL_WINDOW)).await;
            let warnings = Warnings::default();
            let _guard = tracing::subscriber::set_default(CallsCluster(a.clone(), warnings.clone()));
            let count = |cause| warnings.all().iter().filter(|text| text.contains(cause)).count();

            let too_large = Bytes::from(vec![0; 2 << 20]);
            let message = too_large.slice(..100_000);
            while a.try_send(B, &message).is_ok() {}
            let error = match way {
                "send" => a.send(B, &too_large).await.unwrap_err(),
                "try_send" => a.try_send(B, &too_large).unwrap_err(),
                _ => a.broadcast(&too_large).remove(0),
            };
            assert_eq!(error.kind(), ErrorKind::TooLarge);
            until(|| count("max_frame_size") > 0).await;
            // A warning of `try_send` would come before the one that has just arrived.
            assert_eq!(unsent(&warnings).len(), 1, "{way}: a full queue in try_send must stay quiet");

            // The link may have taken messages from the queue during that wait.
            while a.try_send(B, &message).is_ok() {}
            for _ in 0..100 {
                assert_eq!(a.broadcast(&message)[0].kind(), ErrorKind::QueueFull);
            }
            until(|| count("queue is full") > 0).await;
            // A machine that stalls for ten seconds gets a further warning.
            assert!((1..10).contains(&count("queue is full")), "{:?}", warnings.all());
        }
    });
}

#[test]
fn a_request_to_all_that_one_peer_cannot_take_is_logged_without_a_lock() {
    run(|| async {
        // In the first round trip of a link, a request is queued before the peer's limit is known.
        for knows_limit in [true, false] {
            let fixture = ClusterFixture::new(3, "");
            let start = |id, link| Cluster::<Raw>::start(config(&fixture, link), options(&fixture, id));
            let (a, _a) = start(A, "").await.unwrap();
            let (_c, incoming) = start(C, "").await.unwrap();
            tokio::spawn(echo(incoming));
            a.wait_for_peer(C).await.unwrap();
            let (_b, incoming) = start(B, "max_frame_size = '64KiB'").await.unwrap();
            tokio::spawn(echo(incoming));
            a.wait_for_peer(B).await.unwrap();
            let warnings = Warnings::default();
            let _guard = tracing::subscriber::set_default(CallsCluster(a.clone(), warnings.clone()));

            let entry = numbered(0, 100_000);
            if knows_limit {
                a.request(B, &Bytes::new()).await.unwrap();
                // A single request must stay quiet. Its warning would come before the next one.
                let quiet = Warnings::default();
                let guard = tracing::subscriber::set_default(quiet.clone());
                assert_eq!(a.request(B, &entry).await.unwrap_err().kind(), ErrorKind::TooLarge);
                drop(guard);
                a.request_all(&entry).majority(|_, _| true).await.unwrap();
                until(|| !unsent(&warnings).is_empty()).await;
                assert_eq!(unsent(&quiet), [""; 0]);
            } else {
                let mut replies = a.request_all(&entry);
                while replies.next().await.is_some() {}
                until(|| !unsent(&warnings).is_empty()).await;
            }
            let unsent = unsent(&warnings);
            assert_matches!(&unsent[..], [text] if text.contains("replica 1: the payload"), "{unsent:?}");
        }
    });
}

#[test]
fn a_reply_that_is_too_large_is_logged_without_a_lock() {
    run(|| async {
        let [(a, _a), (b, mut incoming)] = pair("max_frame_size = '64KiB'").await;
        let warnings = Warnings::default();
        let _guard = tracing::subscriber::set_default(CallsCluster(b, warnings.clone()));

        let replying = async { request(&mut incoming).await.1.reply(&numbered(0, 100_000)).await };
        let (requested, replied) = tokio::join!(a.request(B, &Bytes::new()).into_future(), replying);
        assert_eq!(requested.unwrap_err().kind(), ErrorKind::Dropped);
        assert_eq!(replied.unwrap_err().kind(), ErrorKind::TooLarge);
        until(|| !unsent(&warnings).is_empty()).await;
        let unsent = unsent(&warnings);
        assert_matches!(&unsent[..], [text] if text.contains("replica 0: the payload"), "{unsent:?}");
    });
}

#[test]
fn a_log_that_blocks_holds_up_no_sender_and_no_link() {
    static UNBLOCK: Barrier = Barrier::new(2);
    run(|| async {
        let [(a, _a), (b, mut incoming)] = pair("max_frame_size = '64KiB'").await;
        let requesting = tokio::spawn(a.request(B, &Bytes::new()).into_future());
        let (_, responder) = request(&mut incoming).await;
        let blocking_log = Warnings::with_fault(|text| {
            if text.contains("was not sent") {
                UNBLOCK.wait();
            }
        });
        let _guard = tracing::subscriber::set_default(blocking_log.clone());

        let too_large = numbered(0, 100_000);
        assert_eq!(responder.reply(&too_large).await.unwrap_err().kind(), ErrorKind::TooLarge);
        until(|| !unsent(&blocking_log).is_empty()).await;
        assert_eq!(requesting.await.unwrap().unwrap_err().kind(), ErrorKind::Dropped);
        assert_eq!(b.broadcast(&too_large)[0].kind(), ErrorKind::TooLarge);
        a.send(B, &"entry".into()).await.unwrap();
        assert_eq!(message(&mut incoming).await, "entry");
        UNBLOCK.wait();
    });
}

#[test]
fn a_sender_may_hold_a_lock_that_the_subscriber_needs() {
    static STATE: Mutex<()> = Mutex::new(());
    run(|| async {
        let fixture = ClusterFixture::new(2, "");
        let config = config(&fixture, "max_frame_size = '64KiB'");
        let start =
            |id| Cluster::<Cbor<Option<Option<String>>>>::start(config.clone(), options(&fixture, id));
        let [(a, _a), _b] = [start(A).await.unwrap(), start(B).await.unwrap()];
        a.wait_for_peer(B).await.unwrap();
        let warnings = Warnings::with_fault(|_| drop(STATE.lock()));
        let _guard = tracing::subscriber::set_default(warnings.clone());

        {
            let _state = STATE.lock().unwrap();
            assert_eq!(a.broadcast(&Some(Some("x".repeat(100_000))))[0].kind(), ErrorKind::TooLarge);
            assert_eq!(a.broadcast(&Some(None))[0].kind(), ErrorKind::Encode);
        }
        until(|| unsent(&warnings).len() == 2).await;
    });
}

#[test]
fn a_sender_whose_flush_finds_a_loss_does_not_log_it() {
    static STATE: Mutex<()> = Mutex::new(());
    run(|| async {
        // The cluster's task may find the loss first, so the test has several rounds.
        let mut losses = 0;
        while losses < 5 {
            let fixture = ClusterFixture::new(2, "");
            let sender = Arc::new(OnceLock::<Cluster>::new());
            // The hook runs between the frame that grants credit and the task's own flush.
            let in_hook = Arc::downgrade(&sender);
            let sending_options = options(&fixture, A).on_event(move |_| {
                let Some(a) = in_hook.upgrade().and_then(|sender| sender.get().cloned()) else { return };
                let _state = STATE.lock().unwrap();
                for _ in 0..4 {
                    let _ = a.try_send(B, &numbered(0, 60_000)); // The queue may be full.
                }
            });
            let (a, _a) = Cluster::<Raw>::start(config(&fixture, ""), sending_options).await.unwrap();
            let small_frames = config(&fixture, "max_frame_size = '64KiB'");
            let small_window = options(&fixture, B).receive_window(SMALL_WINDOW);
            let (b, mut incoming) = Cluster::<Raw>::start(small_frames, small_window).await.unwrap();
            // With these answers, further frames follow a grant of credit.
            tokio::spawn(async move {
                while incoming.recv().await.is_some() {
                    let _ = b.try_send(A, &Bytes::new());
                }
            });
            a.wait_for_peer(B).await.unwrap();
            let warnings = Warnings::with_fault(|_| drop(STATE.lock()));
            let _guard = tracing::subscriber::set_default(warnings.clone());

            // In the first round trip of a link, a message is queued before the peer's limit is known.
            (0..4).for_each(|number| a.try_send(B, &numbered(number, 60_000)).unwrap());
            if a.try_send(B, &numbered(4, 100_000)).is_ok() {
                sender.get_or_init(|| a.clone());
                until(|| warnings.all().iter().any(|text| text.contains("messages were lost"))).await;
                losses += 1;
            }
        }
    });
}

#[test]
fn a_subscriber_may_use_the_runtime_of_the_sender() {
    static HAS_SPAWNED: AtomicBool = AtomicBool::new(false);
    run(|| async {
        let [(a, _a), _b] = pair("max_frame_size = '64KiB'").await;
        let spawning_log = Warnings::with_fault(|_| {
            tokio::spawn(async { HAS_SPAWNED.store(true, Ordering::SeqCst) });
        });
        let _guard = tracing::subscriber::set_default(spawning_log);
        assert_eq!(a.broadcast(&numbered(0, 100_000)).len(), 1);
        until(|| HAS_SPAWNED.load(Ordering::SeqCst)).await;
    });
}

#[test]
fn the_global_subscriber_gets_no_warning_of_a_sender_that_has_muted_it() {
    alone(None, || {
        run(|| async {
            let [(a, _a), _b] = pair("max_frame_size = '64KiB'").await;
            let warnings = Warnings::default();
            tracing::subscriber::set_global_default(warnings.clone()).unwrap();
            let too_large = numbered(0, 100_000);
            tracing::subscriber::with_default(NoSubscriber::new(), || a.try_send(B, &too_large)).unwrap_err();

            // The warning of the muted sender would come before that of the full queue.
            while a.broadcast(&too_large.slice(..60_000)).is_empty() {}
            until(|| !unsent(&warnings).is_empty()).await;
            assert!(unsent(&warnings)[0].contains("queue is full"), "{:?}", warnings.all());
        });
    });
}

#[test]
fn a_subscriber_that_panics_ends_neither_the_sender_nor_later_warnings() {
    run(|| async {
        let (_fixture, [(a, _a), _b, _c]) = connected("max_frame_size = '64KiB'", |options| options).await;
        let warnings =
            Warnings::with_fault(|text| assert!(!text.contains("was not sent"), "the log is broken"));
        let _guard = tracing::subscriber::set_default(warnings.clone());
        assert_eq!(a.broadcast(&numbered(0, 100_000)).len(), 2);
        until(|| unsent(&warnings).len() == 2).await;
    });
}

/// Returns the warnings of a refusal.
fn unsent(warnings: &Warnings) -> Vec<String> {
    warnings.all().into_iter().filter(|text| text.contains("was not sent")).collect()
}
