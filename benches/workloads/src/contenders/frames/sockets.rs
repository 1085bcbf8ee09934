//! [`Socket`]: a TCP connection, and the runtime that it belongs to. Every socket has `TCP_NODELAY`.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem;
use std::net::{self, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::task::Poll;
use std::time::Duration;

use anyhow::{Result, anyhow};
use compio::BufResult;
use compio::buf::{IntoInner, IoBuf};
use compio::driver::ProactorBuilder;
use compio::io::AsyncRead;
use compio::runtime::Runtime;
use compio::runtime::fd::PollFd;
use rustix::net::{SendAncillaryBuffer, SendFlags, send, sendmsg};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::io::AsyncReadExt;
use tokio::io::unix::AsyncFd;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::task::LocalSet;

use crate::exit::exit_on_error;
use crate::testbed::{End, Testbed};

pub(super) type CompioSocket = compio::net::TcpStream;
pub(super) type TokioSocket = tokio::net::TcpStream;

pub(super) trait Socket: Sized + 'static {
    type Listener;
    type ReadHalf: Source;
    type WriteHalf: DirectWrite;

    /// Runs `work` as a task on a new thread of `end`. A task is cheaper to wake than the future of
    /// `block_on`.
    fn spawn_thread<F>(testbed: &Testbed, end: End, work: impl FnOnce() -> F + Send + 'static)
    where
        F: Future<Output = Result<()>> + 'static;

    /// Runs `task` on the current thread. An error ends the process.
    fn spawn_task(task: impl Future<Output = Result<()>> + 'static);

    async fn sleep(time: Duration);

    /// Sleeps without rounding to whole milliseconds. `time` must be above zero.
    async fn sleep_precisely(time: Duration) -> Result<()>;

    /// Lets the runtime check its sockets and timers, and run the tasks that they wake.
    async fn yield_now();

    fn listen(listener: net::TcpListener) -> io::Result<Self::Listener>;

    async fn accept_from(listener: &Self::Listener) -> io::Result<Self>;

    async fn connect_to(address: SocketAddr) -> io::Result<Self>;

    fn into_halves(self) -> io::Result<(Self::ReadHalf, Self::WriteHalf)>;
}

/// The receiving direction of a byte stream.
pub(super) trait Source: 'static {
    /// Reads into `buffer[offset..]`. Returns the number of bytes, and the buffer.
    async fn read_at(&mut self, buffer: Vec<u8>, offset: usize) -> Result<(usize, Vec<u8>)>;
}

/// Writes with a plain system call, as a link does for a lone frame. The runtime has work only if the socket
/// is full.
pub(super) trait DirectWrite: 'static {
    /// Fails with `WouldBlock` if the socket is full.
    fn write_now(&self, slices: &[IoSlice<'_>]) -> io::Result<usize>;

    async fn wait_for_room(&self) -> io::Result<()>;

    /// Repeats `write` until it does not find the socket full.
    async fn when_writable(&self, mut write: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
        loop {
            match write() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.wait_for_room().await?,
                result => return result,
            }
        }
    }
}

impl Socket for CompioSocket {
    type Listener = compio::net::TcpListener;
    type ReadHalf = Self;
    type WriteHalf = PollFd<OwnedFd>;

    fn spawn_thread<F>(testbed: &Testbed, end: End, work: impl FnOnce() -> F + Send + 'static)
    where
        F: Future<Output = Result<()>> + 'static,
    {
        testbed.spawn(end, move || {
            // These flags keep the kernel from interrupting the thread for each completion.
            let mut proactor = ProactorBuilder::new();
            proactor.coop_taskrun(true).taskrun_flag(true);
            let runtime = Runtime::builder().with_proactor(proactor).build().or_else(|_| Runtime::new())?;
            let finished = runtime.block_on(async { runtime.spawn(work()).await });
            finished.map_err(|_| anyhow!("a task has panicked"))?
        });
    }

    fn spawn_task(task: impl Future<Output = Result<()>> + 'static) {
        compio::runtime::spawn(async { exit_on_error(task.await) }).detach();
    }

    async fn sleep(time: Duration) {
        compio::time::sleep(time).await;
    }

    async fn sleep_precisely(time: Duration) -> Result<()> {
        Self::sleep(time).await;
        Ok(())
    }

    async fn yield_now() {
        // By itself, compio would run up to 61 ready tasks before it polls its driver.
        Runtime::with_current(|runtime| {
            runtime.waker().wake(); // This spares the poll a kernel timer.
            runtime.poll_with(Some(Duration::ZERO));
        });
        let mut has_yielded = false;
        poll_fn(|context| {
            if mem::replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }

    fn listen(listener: net::TcpListener) -> io::Result<Self::Listener> {
        listener.set_nonblocking(true)?;
        Self::Listener::from_std(listener)
    }

    async fn accept_from(listener: &Self::Listener) -> io::Result<Self> {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        Ok(socket)
    }

    async fn connect_to(address: SocketAddr) -> io::Result<Self> {
        let socket = Self::connect(address).await?;
        socket.set_nodelay(true)?;
        Ok(socket)
    }

    fn into_halves(self) -> io::Result<(Self, Self::WriteHalf)> {
        let write_half = PollFd::new(self.as_fd().try_clone_to_owned()?)?;
        Ok((self, write_half))
    }
}

impl Source for CompioSocket {
    async fn read_at(&mut self, buffer: Vec<u8>, offset: usize) -> Result<(usize, Vec<u8>)> {
        let len = buffer.len();
        let BufResult(count, room) = AsyncRead::read(self, buffer.slice(offset..len)).await;
        Ok((count?, room.into_inner()))
    }
}

impl DirectWrite for PollFd<OwnedFd> {
    fn write_now(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        Ok(match slices {
            [only] => send(self, only, flags)?,
            _ => sendmsg(self, slices, &mut SendAncillaryBuffer::default(), flags)?,
        })
    }

    async fn wait_for_room(&self) -> io::Result<()> {
        self.write_ready().await
    }
}

impl Socket for TokioSocket {
    type Listener = tokio::net::TcpListener;
    type ReadHalf = OwnedReadHalf;
    type WriteHalf = OwnedWriteHalf;

    fn spawn_thread<F>(testbed: &Testbed, end: End, work: impl FnOnce() -> F + Send + 'static)
    where
        F: Future<Output = Result<()>> + 'static,
    {
        testbed.spawn(end, move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let tasks = LocalSet::new();
            tasks.block_on(&runtime, tasks.spawn_local(work()))?
        });
    }

    fn spawn_task(task: impl Future<Output = Result<()>> + 'static) {
        tokio::task::spawn_local(async { exit_on_error(task.await) });
    }

    async fn sleep(time: Duration) {
        tokio::time::sleep(time).await;
    }

    async fn sleep_precisely(time: Duration) -> Result<()> {
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
        let once = Itimerspec { it_interval: Timespec::default(), it_value: time.try_into()? };
        timerfd_settime(&timer, TimerfdTimerFlags::empty(), &once)?;
        #[allow(deprecated, reason = "the replacement is unsafe, and this `AsyncFd` owns its descriptor")]
        let timer = AsyncFd::new(timer)?;
        timer.readable().await?.retain_ready();
        Ok(())
    }

    async fn yield_now() {
        tokio::task::yield_now().await;
    }

    fn listen(listener: net::TcpListener) -> io::Result<Self::Listener> {
        listener.set_nonblocking(true)?;
        Self::Listener::from_std(listener)
    }

    async fn accept_from(listener: &Self::Listener) -> io::Result<Self> {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        Ok(socket)
    }

    async fn connect_to(address: SocketAddr) -> io::Result<Self> {
        let socket = Self::connect(address).await?;
        socket.set_nodelay(true)?;
        Ok(socket)
    }

    fn into_halves(self) -> io::Result<(OwnedReadHalf, OwnedWriteHalf)> {
        Ok(self.into_split())
    }
}

impl Source for OwnedReadHalf {
    async fn read_at(&mut self, mut buffer: Vec<u8>, offset: usize) -> Result<(usize, Vec<u8>)> {
        let count = self.read(&mut buffer[offset..]).await?;
        Ok((count, buffer))
    }
}

impl DirectWrite for OwnedWriteHalf {
    fn write_now(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match slices {
            [only] => self.try_write(only),
            _ => self.try_write_vectored(slices),
        }
    }

    async fn wait_for_room(&self) -> io::Result<()> {
        self.writable().await
    }
}
