//! Tests that a `FramedLink` lets its runtime poll timers while its stream never has to wait.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, select};
use futures_util::{FutureExt, StreamExt};
use replink_tests::links::{ACCEPTOR, AUTH};
use replink_tests::nodes::prepare;
use replink_tokio::{FramedLink, accept, initiate};
use replink_transport::frame::ReplicaId;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex};
use tokio::runtime::Builder;
use tokio::task::coop::unconstrained;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::support::{PLAIN, WakeCount, endpoint, frame, linked, run, run_paused};

const MIB: usize = 1 << 20;

/// The most bytes that one read or write of a [`Pipe`] moves.
const PIECE: usize = 16 * 1024;

/// What each test sends: twelve frames of 2 MiB.
const FRAMES: u32 = 12;
const BODY: usize = 2 * MIB;

/// A pipe with room for a whole test, which counts the bytes that this end moves. Like a fast socket, it
/// never makes the link wait, and it takes none of tokio's budget.
struct Pipe {
    inner: DuplexStream,
    moved: Arc<AtomicUsize>,
}

impl AsyncRead for Pipe {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let len = buffer.remaining().min(PIECE);
        let mut piece = ReadBuf::new(buffer.initialize_unfilled_to(len));
        ready!(poll_for_free(context, |context| Pin::new(&mut self.inner).poll_read(context, &mut piece)))?;
        let read = piece.filled().len();
        buffer.advance(read);
        self.moved.fetch_add(read, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let piece = &bytes[..bytes.len().min(PIECE)];
        let written =
            ready!(poll_for_free(context, |context| Pin::new(&mut self.inner).poll_write(context, piece)))?;
        self.moved.fetch_add(written, Ordering::Relaxed);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

fn poll_for_free<T>(context: &mut Context<'_>, poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
    pin!(unconstrained(std::future::poll_fn(poll))).poll(context)
}

/// Returns a link on a [`Pipe`], and its other end.
async fn counted_link() -> (FramedLink<Pipe>, FramedLink<DuplexStream>) {
    let (inner, far) = duplex(64 * MIB);
    let near = Pipe { inner, moved: Arc::default() };
    let (dialer, acceptor) = (endpoint(0, AUTH, PLAIN), endpoint(ACCEPTOR, AUTH, PLAIN));
    let (near, far) = join(initiate(&dialer, near, ReplicaId(ACCEPTOR)), accept(&acceptor, far)).await;
    (near.unwrap(), far.unwrap())
}

fn queue_frames<S>(link: &mut FramedLink<S>) {
    let body = Bytes::from(vec![7; BODY]);
    for view in 0..FRAMES {
        link.queue(&prepare(view, BODY), body.clone()).unwrap();
    }
}

async fn receive_frames(link: &mut FramedLink<impl AsyncRead + AsyncWrite + Unpin>) {
    for view in 0..FRAMES {
        assert_eq!(*link.receive().await.unwrap().header(), prepare(view, BODY));
    }
}

/// Spawns `work`, and returns how many bytes it has moved when a timer fires that was due from the start.
async fn moved_before_a_due_timer<F: Future<Output = ()> + Send + 'static>(
    link: FramedLink<Pipe>,
    work: impl FnOnce(FramedLink<Pipe>) -> F,
) -> usize {
    let moved = Arc::clone(&link.stream().moved);
    let work = work(link);
    let watching = tokio::spawn(async move {
        let mut timer = pin!(sleep(Duration::from_millis(1)));
        // The timer is set first. If the thread has stalled meanwhile, it fires at once and needs setting
        // again.
        while timer.as_mut().now_or_never().is_some() {
            timer.set(sleep(Duration::from_millis(1)));
        }
        std::thread::sleep(Duration::from_millis(3));
        let before = moved.load(Ordering::Relaxed);
        let working = tokio::spawn(work);
        timer.await;
        let before_timer = moved.load(Ordering::Relaxed) - before;
        working.await.unwrap();
        before_timer
    });
    watching.await.unwrap()
}

/// Runs `test` on a runtime that polls its timers only when no task is ready. By default, tokio also polls
/// them after 61 runs, which would hide a task that wakes itself.
fn run_without_forced_polls<F: Future<Output = ()>>(test: impl FnOnce() -> F + Send + 'static) {
    replink_tests::watchdog::with_watchdog(|| {
        let runtime = Builder::new_current_thread().enable_all().event_interval(u32::MAX).build().unwrap();
        runtime.block_on(test().boxed_local());
    });
}

#[test]
fn a_timer_fires_during_a_long_flush() {
    run_without_forced_polls(|| async {
        let (mut near, mut far) = counted_link().await;
        queue_frames(&mut near);
        let written =
            moved_before_a_due_timer(near, |mut near| async move { near.flush().await.unwrap() }).await;
        // The runtime may run the link's task once more before the timer's.
        assert!(written <= 11 * MIB, "{written} bytes");
        receive_frames(&mut far).await;
    });
}

#[test]
fn a_timer_fires_during_a_long_read() {
    run_without_forced_polls(|| async {
        let (near, mut far) = counted_link().await;
        far.send(&prepare(0, 24 * MIB), vec![7; 24 * MIB]).await.unwrap();
        let receive = |mut near: FramedLink<Pipe>| async move {
            assert_eq!(near.receive().await.unwrap().body().len(), 24 * MIB);
        };
        let read = moved_before_a_due_timer(near, receive).await;
        assert!(read <= 2 * 128 * PIECE, "{read} bytes");
    });
}

/// The receiver writes before each read, and would wake the sender in the same task.
#[test]
fn a_timer_fires_while_one_task_reads_and_writes() {
    run_without_forced_polls(|| async {
        let (mut near, mut far) = counted_link().await;
        far.send(&prepare(0, 24 * MIB), vec![7; 24 * MIB]).await.unwrap();
        queue_frames(&mut near);
        queue_frames(&mut near);
        let both = |near: FramedLink<Pipe>| async move {
            let (mut sink, mut stream) = near.split();
            let (flushed, frame) = join(futures_util::SinkExt::flush(&mut sink), stream.next()).await;
            flushed.unwrap();
            frame.unwrap().unwrap();
        };
        let moved = moved_before_a_due_timer(near, both).await;
        // Two runs, in which each half writes 5 MiB and one reads 2 MiB.
        assert!(moved <= 25 * MIB, "{moved} bytes");
    });
}

/// A paused clock jumps to the next timer whenever all tasks wait. A link that has yielded does not wait.
#[test]
fn a_paused_clock_stands_still_during_long_transfers() {
    run_paused(|| async {
        let (mut near, mut far) = counted_link().await;
        let start = Instant::now();
        let transfers = tokio::spawn(async move {
            queue_frames(&mut near);
            // Only the receiver writes.
            select(pin!(near.receive()), pin!(receive_frames(&mut far))).await;
            queue_frames(&mut far);
            far.flush().await.unwrap();
            receive_frames(&mut near).await;
        });
        timeout(Duration::from_secs(1), transfers).await.unwrap().unwrap();
        assert_eq!(start.elapsed(), Duration::ZERO);
    });
}

/// Polls `future` to its end, as an executor other than tokio would. Returns how often it has yielded.
fn count_yields(future: impl Future<Output = ()>) -> usize {
    let count = Arc::<WakeCount>::default();
    let waker = Waker::from(Arc::clone(&count));
    let mut future = pin!(future);
    let mut yields = 0;
    while future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
        assert!(count.take() > 0, "the task would never run again");
        yields += 1;
    }
    yields
}

#[test]
fn another_executor_is_woken_after_each_yield() {
    run(|| async {
        let (mut near, mut far) = counted_link().await;
        queue_frames(&mut far);
        far.flush().await.unwrap();
        queue_frames(&mut near);
        // This thread has tokio's timers, but no scheduler.
        let yields = spawn_blocking(move || {
            [count_yields(async { near.flush().await.unwrap() }), count_yields(receive_frames(&mut near))]
        });
        let [writing, reading] = yields.await.unwrap();
        assert!(writing >= 4 && reading >= 5, "{writing} and {reading} yields");
        receive_frames(&mut far).await;
    });
}

/// A server that stores whatever is ready pays for each batch.
#[test]
fn batches_of_ready_frames_stay_full() {
    run_paused(|| async {
        let [mut near, far] = linked(8 * MIB, PLAIN, PLAIN).await;
        let mut batches = far.ready_chunks(100);
        for view in 0..2000 {
            let (header, body) = frame(view, 128);
            near.send(&header, body).await.unwrap();
        }
        for _ in 0..20 {
            sleep(Duration::from_millis(2)).await;
            assert_eq!(batches.next().await.unwrap().len(), 100);
        }
    });
}
