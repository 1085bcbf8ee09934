//! Places the threads and sockets of a window's two ends.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::{io, thread};

use anyhow::{Result, anyhow};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use tokio::runtime::Builder;

use crate::exit::exit_on_error;
use crate::job::Job;
pub(crate) use crate::network::End;
use crate::network::ShapedLink;

const CALLING_THREAD: Pid = Pid::from_raw(0);

/// The worker threads of each multi-thread runtime.
const WORKERS: usize = 2;

/// Gives each end a core, and an address on loopback or on a shaped link. Multi-thread runtimes are not
/// pinned: they share all cores.
#[derive(Clone)]
pub(crate) struct Testbed {
    /// Indexed by [`End`].
    cores: [usize; 2],
    is_multi_thread: bool,
    link: Option<Arc<ShapedLink>>,
}

impl Testbed {
    /// Uses the first two cores that the process may run on. The ends share the first if there is no second,
    /// or if `job` asks for that.
    pub(crate) fn new(link: Option<ShapedLink>, job: Job) -> Result<Self> {
        let allowed = sched_getaffinity(CALLING_THREAD)?;
        let cores: Vec<_> = (0..CpuSet::count()).filter(|&core| allowed.is_set(core) == Ok(true)).collect();
        let second = if job.workload.shape().is_on_one_core { 0 } else { 1 % cores.len() };
        Ok(Self {
            cores: [cores[0], cores[second]],
            is_multi_thread: job.contender.is_multi_thread(),
            link: link.map(Arc::new),
        })
    }

    /// Binds a socket to a free port of `end`.
    pub(crate) fn bind<T: Send>(
        &self,
        end: End,
        bind: impl FnOnce(SocketAddr) -> io::Result<T> + Send,
    ) -> Result<T> {
        let ip = if self.link.is_some() { ShapedLink::address(end) } else { Ipv4Addr::LOCALHOST };
        let bind = || {
            self.enter(end)?;
            Ok(bind((ip, 0).into())?)
        };
        thread::scope(|scope| scope.spawn(bind).join()).map_err(|_| anyhow!("the binding thread panicked"))?
    }

    /// Runs `work` on a new thread of `end`. An error ends the process.
    pub(crate) fn spawn(&self, end: End, work: impl FnOnce() -> Result<()> + Send + 'static) {
        let testbed = self.clone();
        thread::spawn(move || exit_on_error(testbed.enter(end).and_then(|()| work())));
    }

    /// Like [`spawn`](Self::spawn), as a task on a new tokio runtime. A task is cheaper to wake than the
    /// future of `block_on`.
    pub(crate) fn spawn_async(&self, end: End, work: impl Future<Output = Result<()>> + Send + 'static) {
        let mut builder =
            if self.is_multi_thread { Builder::new_multi_thread() } else { Builder::new_current_thread() };
        self.spawn(end, move || {
            let runtime = builder.worker_threads(WORKERS).enable_all().build()?;
            runtime.block_on(runtime.spawn(work))?
        });
    }

    fn enter(&self, end: End) -> Result<()> {
        if !self.is_multi_thread {
            let mut cores = CpuSet::new();
            cores.set(self.cores[end as usize])?;
            sched_setaffinity(CALLING_THREAD, &cores)?;
        }
        self.link.as_ref().map_or(Ok(()), |link| link.enter(end))
    }
}

/// Runs `task` on the current thread's runtime. An error ends the process.
pub(crate) fn spawn_task(task: impl Future<Output = Result<()>> + Send + 'static) {
    tokio::spawn(async { exit_on_error(task.await) });
}
