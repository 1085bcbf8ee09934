//! [`Stage`]: the runtime, the role and the clock of one run of a scenario.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use replink_tests::alone::{alone, in_own_network};
use replink_tests::timeouts::{timed_out, with_growing_times};
use replink_tests::watchdog::with_watchdog;
use tokio::sync::oneshot;

use super::peer::{Habits, Peer};
use super::settings::Settings;
use super::site::Site;
use crate::ways::{Link, Runtime, Way};

/// The time limit of one run, in milliseconds before scaling.
const RUN_TIME_MAX: u32 = 14_000;

/// The time limit of a run that waits for the fixed times of TCP or of the protocol.
const SLOW_RUN_TIME_MAX: Duration = Duration::from_secs(90);

/// How long after the time limit of its run a frame still counts as late, and not as lost.
const LATENESS_MAX: Duration = Duration::from_secs(45);

/// The pause between two checks of a condition.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// The server's part in the handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    Dials,
    Accepts,
}

/// What a scenario needs in order to run.
#[derive(Clone, Copy)]
pub(crate) enum Needs {
    /// It runs once in each role.
    Nothing,
    /// A process of its own, because it looks at the threads, the descriptors or the log. It runs once in
    /// each role.
    OwnProcess,
    /// A server that accepts.
    Acceptor,
    /// Both roles side by side, because it waits for seconds. It runs once, and chooses the roles itself.
    BothRoles,
    /// A process of its own, and a server that accepts.
    LoneAcceptor,
    /// A network of its own, and more than 10 seconds. It runs once, and chooses the roles itself.
    OwnNetwork,
    /// More than 10 seconds, for limits that cannot grow. It runs once, and chooses the roles itself.
    Time,
}

pub(crate) type Scenario = fn(&Stage) -> LocalBoxFuture<'_, ()>;

thread_local! {
    /// See [`Stage::until`].
    static AWAITED: Cell<&'static str> = const { Cell::new("") };
}

impl Needs {
    /// Runs a test. `run` must call [`Needs::run`] with the scale that it is given.
    pub(crate) fn provide(self, run: fn(u32)) {
        match self {
            Self::Nothing | Self::Acceptor | Self::BothRoles => with_growing_times(run),
            Self::OwnProcess | Self::LoneAcceptor => alone(None, || with_growing_times(run)),
            Self::Time => with_watchdog(move || run(1)),
            Self::OwnNetwork => in_own_network(|| with_watchdog(move || run(1))),
        }
    }

    #[expect(clippy::print_stderr, reason = "the output of a failed test must show the role")]
    pub(crate) fn run(self, scenario: Scenario, way: Way, scale: u32) {
        let roles: &[Role] = match self {
            Self::Nothing | Self::OwnProcess => &[Role::Accepts, Role::Dials],
            Self::Acceptor | Self::BothRoles | Self::LoneAcceptor | Self::OwnNetwork | Self::Time => {
                &[Role::Accepts]
            }
        };
        for &role in roles {
            eprintln!("role: {role:?}, scale: {scale}");
            way.block_on(async |runtime| {
                let stage =
                    Stage { runtime, role, scale, deliveries: Cell::new(0), sites: RefCell::default() };
                let limit = if matches!(self, Self::OwnNetwork | Self::Time) {
                    SLOW_RUN_TIME_MAX
                } else {
                    stage.time(RUN_TIME_MAX)
                };
                let expiry = async {
                    stage.runtime.sleep(limit).await;
                    stage.rule_out_loss().await;
                    timed_out(format_args!(
                        "the scenario took {limit:?}, and last waited until {}",
                        AWAITED.get()
                    ));
                };
                or(scenario(&stage), expiry).await;
            });
        }
    }
}

/// What a scenario starts with. Its times are in milliseconds, and grow when a busy machine makes the test
/// repeat.
pub(crate) struct Stage {
    runtime: Rc<dyn Runtime>,
    role: Role,
    scale: u32,
    /// The number of calls of [`Stage::delivery`] in progress.
    deliveries: Cell<u32>,
    /// The servers run until the scenario is over.
    sites: RefCell<Vec<Rc<Site>>>,
}

impl Stage {
    /// Starts a server.
    pub(crate) fn site(&self, settings: &Settings) -> Rc<Site> {
        self.site_in(self.role, settings)
    }

    pub(crate) fn site_in(&self, role: Role, settings: &Settings) -> Rc<Site> {
        let site = Rc::new(Site::start(&*self.runtime, role, settings));
        self.sites.borrow_mut().push(Rc::clone(&site));
        site
    }

    /// Starts a server, and links it with a peer that has the same settings.
    pub(crate) async fn link(&self, settings: &Settings, habits: Habits) -> (Link, Peer) {
        self.site(settings).link(settings, habits).await
    }

    pub(crate) fn time(&self, milliseconds: u32) -> Duration {
        Duration::from_millis(milliseconds.into()) * self.scale
    }

    /// Returns settings with this `heartbeat_interval` and `heartbeat_timeout`.
    pub(crate) fn heartbeats(&self, interval: u32, timeout: u32) -> Settings {
        Settings::link(&replink_tests::nodes::heartbeats(interval * self.scale, timeout * self.scale))
    }

    pub(crate) async fn pause(&self, milliseconds: u32) {
        self.sleep(self.time(milliseconds)).await;
    }

    /// Waits for a time that does not grow.
    pub(crate) fn sleep(&self, time: Duration) -> LocalBoxFuture<'static, ()> {
        self.runtime.sleep(time)
    }

    /// Waits until `is_done` holds. `what` describes that, for the report of a scenario that runs out of
    /// time.
    pub(crate) async fn until(&self, what: &'static str, mut is_done: impl FnMut() -> bool) {
        AWAITED.set(what);
        while !is_done() {
            self.sleep(CHECK_INTERVAL).await;
        }
    }

    /// Like [`Stage::until`], for a condition that waits for frames. See [`Stage::delivery`].
    pub(crate) async fn until_delivered(&self, what: &'static str, is_done: impl FnMut() -> bool) {
        self.delivery(self.until(what, is_done)).await;
    }

    /// Runs `wait`, which ends once some frames have arrived. If they never do, the test fails and is not
    /// repeated.
    pub(crate) async fn delivery<T>(&self, wait: impl Future<Output = T>) -> T {
        self.deliveries.update(|count| count + 1);
        let result = wait.await;
        self.deliveries.update(|count| count - 1);
        result
    }

    /// Waits for the frames that the scenario still expects. No later frame reveals the loss of the last one,
    /// so only its arrival shows that it was merely late.
    async fn rule_out_loss(&self) {
        let deadline = Instant::now() + LATENESS_MAX;
        while self.deliveries.get() > 0 {
            assert!(Instant::now() < deadline, "a frame is lost: waited in vain until {}", AWAITED.get());
            self.sleep(CHECK_INTERVAL).await;
        }
    }

    /// Runs `work` as a task of the runtime. Awaiting the result passes on a panic, and dropping it leaves
    /// the task running.
    pub(crate) fn spawn<T: 'static>(
        &self,
        work: impl Future<Output = T> + 'static,
    ) -> LocalBoxFuture<'static, T> {
        let (done, result) = oneshot::channel();
        self.runtime.spawn(Box::pin(async move {
            let _ = done.send(AssertUnwindSafe(work).catch_unwind().await);
        }));
        Box::pin(async { result.await.unwrap().unwrap_or_else(|panic| resume_unwind(panic)) })
    }

    /// Returns the runtime, for a task that sleeps.
    pub(crate) fn runtime(&self) -> Rc<dyn Runtime> {
        Rc::clone(&self.runtime)
    }
}
