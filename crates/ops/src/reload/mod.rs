//! Reloads the configuration on SIGHUP, on request, or when its files change.

mod trigger;
mod watch;

use std::error::Error;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::{Duration, SystemTime};
use std::{fmt, io};

use replink_transport::config::Origin;
use replink_transport::internals::{escaped, in_one_line};
use replink_transport::internals::{is_mount_point, start_thread};
use replink_transport::node::Handle;

use self::trigger::{Requests, Trigger, Wake};
use self::watch::{Files, Watcher};
use crate::Monitor;
#[cfg(feature = "systemd")]
use crate::Systemd;
use crate::active_config::ReloaderInfo;
use crate::monitor::ReloaderFn;
use crate::process::{SIGHUP_THREAD, own_identity};

/// The default interval between two checks of the files.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest interval between two checks of the files.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// The number of checks after which a failed reload is tried again.
const RETRY_POLLS: u32 = 10;

/// The error of the function that [`Reloader::start`] calls. The operator sees its message.
pub type ReloadFailure = Box<dyn Error + Send + Sync>;

type FailureHandler = Box<dyn FnMut(&str) + Send>;

/// Decides when to reload, and reports the results to the metrics, the log and systemd.
///
/// The caller supplies the function that loads and applies the configuration. It runs on the reloader's own
/// thread, so it may block, and a hanging file system or resolver holds up nothing else. That thread blocks
/// signals.
///
/// Create the reloader before loading the configuration for the first time. A SIGHUP or a file change during
/// startup then causes a reload after [`Self::start`].
#[doc = include_str!("child_processes.md")]
///
/// # Examples
///
/// ```no_run
/// # use replink_ops::{Monitor, Reloader};
/// # use replink_transport::config::{Config, NodeConfig};
/// # fn roster_from_log() -> Vec<NodeConfig> { Vec::new() }
/// # fn run(monitor: &Monitor) -> std::io::Result<()> {
/// let reloader = Reloader::new().on_file_change().start(monitor, |handle| {
///     let config = Config::load("cluster.toml")?.with_nodes(roster_from_log())?;
///     Ok(handle.reload(config)?)
/// })?;
/// # Ok(())
/// # }
/// ```
pub struct Reloader {
    created_at: SystemTime,
    /// `None` until [`Self::on_sighup`] needs the sockets.
    channel: Option<(Trigger, Requests)>,
    is_watching: bool,
    poll_interval: Duration,
    file: Option<PathBuf>,
    reporter: Reporter,
}

impl Reloader {
    /// Creates a reloader that reloads only on [`RunningReloader::request`].
    pub fn new() -> Self {
        let log = |problem: &str| tracing::warn!("can't reload: {}", in_one_line(problem));
        Self {
            created_at: SystemTime::now(),
            channel: None,
            is_watching: false,
            poll_interval: POLL_INTERVAL,
            file: None,
            reporter: Reporter {
                on_failure: Box::new(log),
                #[cfg(feature = "systemd")]
                systemd: None,
            },
        }
    }

    /// Also reloads on SIGHUP. `replink reload` sends that signal. So does `replink rotate`, unless the
    /// reloader [watches its file](Self::on_file_change).
    ///
    /// **Do not call this if SIGHUP stops your server**, as it does with the feature `termination` of the
    /// crate `ctrlc`. Your own handlers still run, so a rotation could stop every replica.
    ///
    /// If the server blocks the signal, or has another handler, the reloader logs a warning, and `replink
    /// rotate` sends nothing. That is checked at the start and at each scrape. But handlers that are
    /// chained through `signal-hook`, as tokio's are, cannot be seen, and they hide one that was
    /// installed before them.
    ///
    /// The handler is installed at once, and the signal's default action never again ends the process.
    ///
    /// # Errors
    ///
    /// Fails if the process is out of file descriptors.
    pub fn on_sighup(mut self) -> io::Result<Self> {
        let (mut trigger, requests) = self.channel.take().map_or_else(trigger::pair, Ok)?;
        trigger.connect_sighup()?;
        Ok(Self { channel: Some((trigger, requests)), ..self })
    }

    /// Also reloads when the configuration file, or a key file that it names, is written or replaced. This
    /// includes the swap of a symbolic link anywhere in its path, which is how Kubernetes updates a volume.
    /// `replink rotate` then only edits the file, and sends no signal.
    ///
    /// The reload waits until the files have stayed the same for one [interval](Self::with_poll_interval). A
    /// writer that may pause for longer should rename the finished file into place.
    ///
    /// A failed reload is tried again every ten intervals, because the new file may name a key that has not
    /// arrived yet. A repeated failure is reported only once.
    pub fn on_file_change(self) -> Self {
        Self { is_watching: true, ..self }
    }

    /// Sets how often [`Self::on_file_change`] checks the files. The default is a second, and the minimum is
    /// a millisecond.
    pub fn with_poll_interval(self, interval: Duration) -> Self {
        Self { poll_interval: interval.max(POLL_INTERVAL_MIN), ..self }
    }

    /// Names the configuration file, for a server that parses the file itself. The default is
    /// [`Config::path`](replink_transport::config::Config::path), which `ConfigLoader::build_for_file` sets
    /// too.
    pub fn with_file(self, path: impl Into<PathBuf>) -> Self {
        Self { file: Some(path.into()), ..self }
    }

    /// Reports each reload and its result to systemd.
    #[cfg(feature = "systemd")]
    pub fn with_systemd(mut self, systemd: &Systemd) -> Self {
        self.reporter.systemd = Some(systemd.clone());
        self
    }

    /// Passes the message of each failed reload to `handler` instead of logging it. If `handler` panics,
    /// later reloads still run.
    pub fn with_failure_handler(mut self, handler: impl FnMut(&str) + Send + 'static) -> Self {
        self.reporter.on_failure = Box::new(handler);
        self
    }

    /// Starts the thread that calls `reload`, until the returned value is dropped.
    ///
    /// `reload` must load the configuration the way startup does, and pass it to [`Handle::reload`]. If it
    /// fails or panics, the reload counts as failed.
    ///
    /// **The text of its error goes to the log and to systemd's status,** so it must hold no secret.
    /// replink's own errors never do. But figment, config-rs and `toml` quote the line of a syntax error.
    ///
    /// # Errors
    ///
    /// Fails if the thread cannot be started, if [`Self::on_file_change`] has no file to watch, or if
    /// `monitor` has no node.
    pub fn start(
        self,
        monitor: &Monitor,
        mut reload: impl FnMut(&Handle) -> Result<(), ReloadFailure> + Send + 'static,
    ) -> io::Result<RunningReloader> {
        let Some(node) = monitor.source().node().cloned() else {
            let problem = "this monitor has no node; call Reloader::start_for_endpoint";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, problem));
        };
        self.spawn(monitor, move || reload(&node))
    }

    /// Like [`Self::start`], for a monitor from [`Monitor::for_endpoint`]. `reload` must pass the
    /// configuration to the endpoint's own `reload`, and its error must hold no secret.
    ///
    /// # Errors
    ///
    /// Fails if the thread cannot be started, or if [`Self::on_file_change`] has no file to watch.
    pub fn start_for_endpoint(
        self,
        monitor: &Monitor,
        reload: impl FnMut() -> Result<(), ReloadFailure> + Send + 'static,
    ) -> io::Result<RunningReloader> {
        self.spawn(monitor, reload)
    }

    fn spawn(
        self,
        monitor: &Monitor,
        reload: impl FnMut() -> Result<(), ReloadFailure> + Send + 'static,
    ) -> io::Result<RunningReloader> {
        let config = monitor.source().config();
        let file = self.file.or(config.path).map(std::path::absolute).transpose()?;
        if self.is_watching && file.is_none() && config.auth.key_files.is_empty() {
            let problem = "the configuration came from no file; name one with Reloader::with_file";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, problem));
        }
        if self.is_watching
            && let Some(path) = &file
            && is_mount_point(path)
        {
            tracing::warn!(
                "{} is mounted as a single file, so replacing it on the host causes no reload; mount the directory \
                 instead",
                escaped(path.display())
            );
        }
        let (trigger, requests) = self.channel.map_or_else(trigger::pair, Ok)?;
        let is_from_settings = config.origins.values().any(|origin| *origin == Origin::Settings);
        if (self.is_watching || trigger.sighup().is_some()) && file.is_none() && is_from_settings {
            tracing::warn!(
                "replink rotate cannot reload this server, because its configuration file is unknown; build the \
                 cluster settings with ConfigLoader::build_for_file"
            );
        }
        let poll_interval = self.is_watching.then_some(self.poll_interval);
        let worker = Worker {
            monitor: monitor.clone(),
            reload,
            file: file.clone(),
            watcher: self.is_watching.then(|| Watcher::new(self.created_at)),
            reporter: self.reporter,
            failure: None,
        };
        let name = if trigger.sighup().is_some() { SIGHUP_THREAD } else { "reload" };
        let (running, is_running) = mpsc::channel::<()>();
        start_thread(name, move || {
            drop(running);
            worker.run(requests, poll_interval);
        })?;
        // A thread sets its own name. `replink rotate` looks for that name once the metrics show the file.
        let _ = is_running.recv();
        if let Some(sighup) = trigger.sighup() {
            if sighup.claim() {
                trigger.request();
            }
            sighup.check();
        }
        let description = file.map(|file| describe(file, self.is_watching, &trigger));
        if let Some(description) = &description {
            monitor.add_reloader(description);
        }
        Ok(RunningReloader { _description: description, trigger })
    }
}

/// Returns the function that describes a reloader at each scrape. The server can install a signal handler at
/// any time.
fn describe(file: PathBuf, is_watching: bool, trigger: &Trigger) -> Arc<ReloaderFn> {
    let identity = own_identity();
    let sighup = trigger.sighup().cloned();
    Arc::new(move || ReloaderInfo {
        file: file.clone(),
        identity: identity.clone(),
        is_watching,
        invites_sighup: sighup.as_ref().is_some_and(|sighup| sighup.check()),
    })
}

impl Default for Reloader {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Reloader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloader").field("is_watching", &self.is_watching).finish_non_exhaustive()
    }
}

/// A started [`Reloader`]. Dropping it ends the thread, without waiting for reloads that were already
/// requested.
#[must_use = "reloading stops when this is dropped"]
pub struct RunningReloader {
    /// The metrics show the reloader for as long as this exists.
    _description: Option<Arc<ReloaderFn>>,
    trigger: Trigger,
}

impl RunningReloader {
    /// Requests a reload and returns at once. Requests that arrive during a reload cause one more.
    pub fn request(&self) {
        self.trigger.request();
    }
}

impl fmt::Debug for RunningReloader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunningReloader").field("trigger", &self.trigger).finish_non_exhaustive()
    }
}

/// Where the results of reloads go, besides the metrics.
struct Reporter {
    on_failure: FailureHandler,
    #[cfg(feature = "systemd")]
    systemd: Option<Systemd>,
}

/// The last reload, if it failed.
struct Failure {
    problem: String,
    polls_since: u32,
}

/// The state of the reload thread.
struct Worker<F> {
    monitor: Monitor,
    reload: F,
    file: Option<PathBuf>,
    watcher: Option<Watcher>,
    reporter: Reporter,
    failure: Option<Failure>,
}

impl<F: FnMut() -> Result<(), ReloadFailure>> Worker<F> {
    fn run(mut self, mut requests: Requests, poll_interval: Option<Duration>) {
        loop {
            match requests.wait(poll_interval) {
                Wake::Requested => self.reload(),
                Wake::TimedOut if self.monitor.source().node().is_some_and(Handle::is_stopped) => {}
                Wake::TimedOut => self.poll_files(),
                Wake::Closed => return,
            }
        }
    }

    fn poll_files(&mut self) {
        let paths = self.paths();
        match self.watcher.as_mut().map(|watcher| watcher.poll(paths)) {
            Some(Files::Changed) => self.reload(),
            Some(Files::Unchanged) => self.retry_if_due(),
            Some(Files::Changing) | None => {}
        }
    }

    fn reload(&mut self) {
        #[cfg(feature = "systemd")]
        if let Some(systemd) = &self.reporter.systemd {
            systemd.reloading();
        }
        let result = self.attempt();
        self.report(result);
    }

    /// Repeats a failed reload. The cause may lie in a file that is not watched, because only the refused
    /// configuration names it.
    fn retry_if_due(&mut self) {
        let Some(failure) = &mut self.failure else { return };
        failure.polls_since = (failure.polls_since + 1) % RETRY_POLLS;
        if failure.polls_since == 0 {
            let known = failure.problem.clone();
            let result = self.attempt();
            if result.as_ref().err() != Some(&known) {
                self.report(result);
            }
        }
    }

    fn attempt(&mut self) -> Result<(), String> {
        let paths = self.paths();
        if let Some(watcher) = &mut self.watcher {
            watcher.begin_load(paths);
        }
        match catch_unwind(AssertUnwindSafe(&mut self.reload)) {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err("the reload function panicked".to_owned()),
        }
    }

    fn report(&mut self, result: Result<(), String>) {
        self.monitor.count_reload(result.is_ok());
        if let Err(problem) = &result {
            let handled = catch_unwind(AssertUnwindSafe(|| (self.reporter.on_failure)(problem)));
            drop(handled); // The panic hook has reported a panic, which must not end all later reloads.
        }
        #[cfg(feature = "systemd")]
        match (&self.reporter.systemd, &result) {
            (Some(systemd), Ok(())) => systemd.ready(),
            (Some(systemd), Err(problem)) => systemd.not_reloaded(problem),
            (None, _) => {}
        }
        self.failure = result.err().map(|problem| Failure { problem, polls_since: 0 });
    }

    /// Returns the configuration file and the key files of the active configuration.
    fn paths(&self) -> Vec<PathBuf> {
        self.file.iter().cloned().chain(self.monitor.source().config().auth.key_files).collect()
    }
}
