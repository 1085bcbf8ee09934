//! Tests that no yield is lost if a server enters its runtime in steps, with one `block_on` for each.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use replink_tests::links::AUTH;
use replink_tests::nodes::ClusterFixture;
use replink_tests::watchdog::with_watchdog;
use replink_tokio::into_shards;
use replink_transport::frame::ReplicaId;
use replink_transport::node::{Node, NodeOptions};
use tokio::runtime::{Builder, Runtime};

use crate::support::{PLAIN, SILENT, WakeCount, frame, linked};

const MIB: usize = 1 << 20;

/// Runs `test` beside a runtime, under the watchdog.
pub(crate) fn with_runtime(test: impl FnOnce(&Runtime) + Send + 'static) {
    with_watchdog(|| test(&Builder::new_current_thread().enable_all().build().unwrap()));
}

/// Polls `work` once, with a waker of its own as in a `LocalSet`, and at once leaves the runtime. Checks
/// that `work` has yielded, and has been woken.
#[track_caller]
pub(crate) fn assert_woken_after_step(runtime: &Runtime, work: impl Future) {
    let count = Arc::<WakeCount>::default();
    let waker = Waker::from(Arc::clone(&count));
    let mut work = pin!(work);
    let step = poll_fn(|_| work.as_mut().poll(&mut Context::from_waker(&waker)).is_pending().into());
    assert!(runtime.block_on(step), "the work has not yielded");
    assert!(count.take() > 0, "the task would never run again");
}

#[test]
fn a_busy_shard_is_woken() {
    with_runtime(|runtime| {
        let fixture = ClusterFixture::new(2, "");
        let options = NodeOptions::new(ReplicaId(1));
        let node = Node::with_listener(fixture.config(AUTH, SILENT), options, fixture.listener(1)).unwrap();
        let mut shard = into_shards(node, 1).unwrap().remove(0);
        // The shard stays busy, because its last event is never taken.
        shard.handle().shutdown();
        let mut poll_twenty_times = async || {
            for _ in 0..20 {
                let _ = shard.poll().await.unwrap();
            }
        };
        runtime.block_on(poll_twenty_times());
        assert_woken_after_step(runtime, poll_twenty_times());
    });
}

#[test]
fn a_link_is_woken_during_a_long_write() {
    with_runtime(|runtime| {
        let [mut near, _far] = runtime.block_on(linked(32 * MIB, PLAIN, PLAIN));
        for view in 0..12 {
            let (header, body) = frame(view, MIB);
            near.queue(&header, body).unwrap();
        }
        assert_woken_after_step(runtime, near.flush());
    });
}
