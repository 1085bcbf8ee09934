//! Tests of the warning of a refused message, which another thread writes: its span, and the wait for it in a
//! shutdown.

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Barrier, Mutex};
use std::thread;
use std::time::Instant;

use replink_tests::warnings::Warnings;

use super::*;

const SMALL_FRAMES: &str = "max_frame_size = '64KiB'";

const REFUSAL: &str = "a message was not sent";

fn broadcast_too_much(cluster: &Cluster) {
    assert_eq!(cluster.broadcast(&numbered(0, 100_000))[0].kind(), ErrorKind::TooLarge);
}

#[derive(Clone, Default)]
struct Text(Arc<Mutex<String>>);

impl io::Write for Text {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().push_str(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn the_warning_has_the_span_of_its_sender() {
    run(|| async {
        let [(a, _a), _b] = pair(SMALL_FRAMES).await;
        let log = Text::default();
        let writer = log.clone();
        let _guard = tracing::subscriber::set_default(
            tracing_subscriber::fmt().with_writer(move || writer.clone()).finish(),
        );
        tracing::info_span!("the_sender").in_scope(|| broadcast_too_much(&a));
        until(|| log.0.lock().unwrap().contains(REFUSAL)).await;
        let text = log.0.lock().unwrap().clone();
        assert!(text.lines().any(|line| line.contains("the_sender") && line.contains(REFUSAL)), "{text}");
    });
}

/// Holds for a machine of any speed: either the log has finished, or the shutdown has used up its wait.
#[test]
fn a_shutdown_waits_for_a_slow_log() {
    static HAS_WRITTEN: AtomicBool = AtomicBool::new(false);
    static WRITE: Barrier = Barrier::new(2);
    run(|| async {
        let [(a, _a), _b] = pair(SMALL_FRAMES).await;
        let _guard = tracing::subscriber::set_default(Warnings::with_fault(|text| {
            if text.contains(REFUSAL) {
                WRITE.wait();
                thread::sleep(Duration::from_millis(20));
                HAS_WRITTEN.store(true, Ordering::SeqCst);
            }
        }));
        broadcast_too_much(&a);
        let shutdown = a.shutdown(LONG);
        a.stopped().await; // The log is still blocked.
        WRITE.wait();
        let began = Instant::now();
        shutdown.await;
        assert!(HAS_WRITTEN.load(Ordering::SeqCst) || began.elapsed() >= Duration::from_millis(250));
    });
}

#[test]
fn a_shutdown_ends_on_a_runtime_without_a_timer_while_the_log_blocks() {
    static STEP: Barrier = Barrier::new(2);
    with_watchdog(|| {
        let blocking_log = Warnings::with_fault(|text| {
            if text.contains(REFUSAL) {
                STEP.wait(); // The log has begun to block.
                STEP.wait();
            }
        });
        let _guard = tracing::subscriber::set_default(blocking_log);
        Builder::new_current_thread().build().unwrap().block_on(async {
            let fixture = ClusterFixture::new(2, "");
            let start = |id| {
                Cluster::<Raw>::start(config(&fixture, SMALL_FRAMES), options(&fixture, id).own_thread())
            };
            let [(a, _a), (b, _b)] = [start(A).await.unwrap(), start(B).await.unwrap()];
            a.wait_for_peer(B).await.unwrap();
            broadcast_too_much(&a);
            STEP.wait();
            a.shutdown(LONG).await;
            assert_eq!(a.try_send(B, &Bytes::new()).unwrap_err().kind(), ErrorKind::Stopped);
            STEP.wait();
            b.shutdown(LONG).await;
        });
    });
}
