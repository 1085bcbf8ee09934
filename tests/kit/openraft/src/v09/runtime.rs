//! [`Runtime`]: tokio, with election timeouts that follow from a seed.

use std::cell::Cell;
use std::time::Duration;

use openraft_09::{AsyncRuntime, OptionalSend, TokioRuntime};
use rand_08::SeedableRng;
use rand_08::rngs::StdRng;
use tokio::sync::oneshot;
use tokio::{task, time};

tokio::task_local! {
    static SEED: Cell<u64>;
}

#[derive(Default, PartialEq, Eq, Debug)]
pub struct Runtime;

impl Runtime {
    /// Runs `future`, and the tasks that openraft spawns from it, with `seed`.
    pub fn scope<F: Future>(seed: u64, future: F) -> impl Future<Output = F::Output> {
        SEED.scope(Cell::new(seed), future)
    }
}

fn next_seed() -> u64 {
    SEED.try_with(|seed| seed.replace(seed.get().wrapping_add(1 << 48))).unwrap_or_default()
}

impl AsyncRuntime for Runtime {
    type JoinError = task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = task::JoinHandle<T>;
    type Sleep = time::Sleep;
    type Instant = time::Instant;
    type TimeoutError = time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = time::Timeout<T>;
    type ThreadLocalRng = StdRng;
    type OneshotSender<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotSender<T>;
    type OneshotReceiverError = oneshot::error::RecvError;
    type OneshotReceiver<T: OptionalSend> = oneshot::Receiver<T>;

    fn thread_rng() -> StdRng {
        StdRng::seed_from_u64(next_seed())
    }

    fn spawn<T: Future<Output: OptionalSend + 'static> + OptionalSend + 'static>(
        future: T,
    ) -> Self::JoinHandle<T::Output> {
        TokioRuntime::spawn(Self::scope(next_seed(), future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(limit: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(limit, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        end: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(end, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn oneshot<T: OptionalSend>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>) {
        TokioRuntime::oneshot()
    }
}
