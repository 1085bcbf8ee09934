//! Busy shards that share their task with other futures.

use futures_util::future::{Either, select, select_all};

use super::*;
use crate::support::run_paused;

/// Work that ends a streak.
const SLOW: Duration = Duration::from_millis(1);

/// Shards without links, which have work whenever they are polled. They need a paused clock.
struct BusyShards {
    shards: Vec<AsyncShard>,
    /// How long the server works after each poll.
    work: Duration,
    _fixture: ClusterFixture,
}

impl BusyShards {
    fn new(count: usize, work: Duration) -> Self {
        let fixture = ClusterFixture::new(2, "");
        Self { shards: shards(&fixture, 1, count, SILENT), work, _fixture: fixture }
    }

    /// Polls the first shard that does not yield, as a biased `select!` does. Returns its index.
    async fn serve(&mut self) -> usize {
        let polls = self.shards.iter_mut().map(|shard| {
            shard.shard().waker()();
            Box::pin(async { _ = shard.poll().await.unwrap() })
        });
        let ((), index, _) = select_all(polls).await;
        compute(self.work);
        index
    }

    /// Polls the shards until `other` wins against them. Returns the number of polls of each.
    async fn serve_until(&mut self, other: impl Future) -> Vec<u32> {
        let (mut other, mut polls) = (pin!(other), vec![0; self.shards.len()]);
        while let Either::Left((index, _)) = select(pin!(self.serve()), &mut other).await {
            polls[index] += 1;
            assert!(polls[index] < 100, "the other future starves");
        }
        polls
    }
}

/// Advances the clock without a yield.
fn compute(time: Duration) {
    let _ = tokio::time::advance(time).now_or_never();
}

/// A channel of tokio is pending while its task is out of cooperative budget.
#[test]
fn a_yield_leaves_budget_for_the_other_futures() {
    run_paused(async || {
        let mut busy = BusyShards::new(1, SLOW);
        let (sender, mut inbox) = unbounded_channel();
        for _ in 0..5 {
            sender.send(()).unwrap();
            assert!(busy.serve_until(inbox.recv()).await[0] <= 2);
        }
    });
}

/// Each shard is ready while another yields, so the task would never return to the runtime.
#[test]
fn the_shards_of_a_task_yield_together() {
    run_paused(async || {
        for (count, work, streak) in
            [(2, SLOW, 1), (5, SLOW, 1), (2, Duration::ZERO, 8), (5, Duration::ZERO, 8)]
        {
            let mut busy = BusyShards::new(count, work);
            let mut polls_until_another_task_runs = async || busy.serve_until(tokio::spawn(async {})).await;
            polls_until_another_task_runs().await;
            for _ in 0..5 {
                assert_eq!(polls_until_another_task_runs().await, vec![streak; count], "{work:?}");
            }
        }
    });
}

/// Otherwise an inbox with a backlog would win every yield, and the runtime would fire no timer.
#[test]
fn a_yield_outlasts_the_ready_items_of_another_future() {
    run_paused(async || {
        let mut busy = BusyShards::new(1, SLOW);
        busy.serve_until(async {}).await;
        for _ in 0..50 {
            assert_eq!(busy.serve_until(async {}).await, [0]);
        }
    });
}

#[test]
fn each_shard_has_a_turn_after_each_slow_item_of_another_future() {
    run_paused(async || {
        for count in [1, 3] {
            let mut busy = BusyShards::new(count, SLOW);
            busy.serve_until(async {}).await;
            for _ in 0..5 {
                compute(SLOW);
                assert_eq!(busy.serve_until(async {}).await, vec![1; count]);
            }
        }
    });
}

#[test]
fn a_yield_ends_although_the_task_never_waits_and_no_time_passes() {
    run_paused(async || {
        let mut busy = BusyShards::new(1, Duration::ZERO);
        busy.serve_until(async {}).await;
        assert!((0..200).any(|_| busy.serve().now_or_never().is_some()));
    });
}

/// A server that stays away from a shard earns it longer polls, but not by polling another shard.
#[test]
fn the_polls_of_one_shard_do_not_lengthen_those_of_another() {
    /// One slice has time for about 20 frames, and for fewer on a slow machine.
    const FRAMES_MAX: u32 = 100;

    async fn count_slow_frames(shard: &mut AsyncShard) -> u32 {
        let (mut events, mut frames) = (shard.poll().await.unwrap(), 0);
        while let Some(event) = events.next() {
            if let Event::Frame { .. } = event {
                thread::sleep(Duration::from_millis(1));
                frames += 1;
            }
        }
        frames
    }

    on_one_thread(async || {
        let (fixture, link) = (ClusterFixture::new(2, ""), format!("{SILENT}lanes = 2\n"));
        let (handle, _seen) = start(shards(&fixture, 0, 1, &link).remove(0));
        for lane in 0..2 {
            let handle = handle.clone();
            spawn_local(async move {
                let sender = handle.when_up(ReplicaId(1), lane).await.unwrap();
                loop {
                    (0..500).for_each(|_| _ = sender.queue(&prepare(0, 0), ""));
                    yield_now().await;
                }
            });
        }
        let [mut first, mut second] = shards(&fixture, 1, 2, &link).try_into().unwrap();
        let mut busy_polls = 0;
        while busy_polls < 10 {
            // The shard that has just been polled is asked last, as a `select!` may do.
            let frames = tokio::select! {
                biased;
                frames = count_slow_frames(&mut first) => frames,
                _ = count_slow_frames(&mut second) => continue,
            };
            assert!(frames < FRAMES_MAX, "one poll had {frames} frames");
            busy_polls += u32::from(frames > 0);
            tokio::select! {
                biased;
                _ = count_slow_frames(&mut second) => {}
                () = async {} => {}
            }
        }
    });
}
