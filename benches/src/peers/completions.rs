//! A minimal `io_uring` contender built on compio, with one write or read in flight at a time.

use std::future::Future;
use std::net::TcpStream as Socket;
use std::time::{Duration, Instant};

use compio::BufResult;
use compio::driver::DriverType;
use compio::io::{AsyncRead as _, AsyncWriteExt as _};
use compio::net::TcpStream;
use compio::runtime::Runtime;
use replink_bench::{
    Contender, Counted, Counter, Course, Failure, Flow, Handshakes, RoundTrips, Task, Window, connected_pair,
    on_threads,
};

use super::frames::{Batch, FrameScanner};

/// The target size of each write. A larger frame is written on its own.
const WRITE_BYTES: usize = 256 << 10;

/// The size of the read buffer.
const READ_BYTES: usize = 128 << 10;

/// compio, with one runtime per end. Each operation owns its buffer until it completes.
pub(crate) struct Completions;

impl Contender for Completions {
    fn name(&self) -> String {
        "compio, io_uring loop".to_owned()
    }

    fn throughput(&self, size: usize, window: Window) -> Result<Flow, Failure> {
        let (ours, theirs) = connected_pair()?;
        let tasks: Vec<Task<'_>> = vec![
            Task::sending(move |course| block_on(send(ours, size, course))),
            Task::receiving(move |course| block_on(receive(theirs, course))),
        ];
        Ok(Flow::of(&[], &on_threads(window, tasks)?))
    }

    fn round_trip(&self, size: usize, window: Window) -> Result<RoundTrips, Failure> {
        let (ours, theirs) = connected_pair()?;
        let tasks: Vec<Task<'_, _>> = vec![
            Task::sending(move |course| block_on(ping(ours, size, course))),
            Task::receiving(move |course| block_on(echo(theirs, size, course))),
        ];
        Ok(RoundTrips::new(on_threads(window, tasks)?.swap_remove(0)))
    }

    fn handshakes(&self, _window: Window) -> Result<Handshakes, Failure> {
        Err("there is no handshake".into())
    }
}

/// Checks that compio uses `io_uring` on this machine.
pub(super) fn check() -> Result<(), Failure> {
    match Runtime::new()?.driver_type() {
        DriverType::IoUring => Ok(()),
        other => Err(format!("compio uses {other:?} instead of io_uring").into()),
    }
}

/// Runs one end on a new runtime on the current thread.
fn block_on<T>(end: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    Runtime::new()?.block_on(end)
}

async fn send(socket: Socket, size: usize, course: &Course) -> Result<Counted, Failure> {
    let mut counter = Counter::of_time(course);
    let mut stream = TcpStream::from_std(socket)?;
    let mut batch = Batch::new(size);
    let mut piece = batch.buffer(WRITE_BYTES);
    while counter.goes_on() {
        batch.fill(&mut piece);
        let BufResult(written, back) = stream.write_all(piece).await;
        piece = back;
        match written {
            Err(error) if !course.is_over() => return Err(error.into()),
            _ => {}
        }
    }
    Ok(counter.finish())
}

async fn receive(socket: Socket, course: &Course) -> Result<Counted, Failure> {
    let mut counter = Counter::new(course);
    let mut stream = TcpStream::from_std(socket)?;
    let (mut scanner, mut piece) = (FrameScanner::default(), Vec::with_capacity(READ_BYTES));
    while counter.goes_on() {
        piece.clear();
        let BufResult(read, back) = stream.read(piece).await;
        piece = back;
        match read {
            Ok(0) | Err(_) if course.is_over() => {}
            Ok(0) => return Err("the sender closed the connection early".into()),
            Ok(count) => scanner.take(&piece[..count], |size| counter.add(size))?,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(counter.finish())
}

async fn ping(socket: Socket, size: usize, course: &Course) -> Result<Vec<Duration>, Failure> {
    let mut counter = Counter::new(course);
    let mut end = End::new(socket, size)?;
    let mut times = Vec::new();
    while counter.goes_on() {
        let sent = Instant::now();
        end.send().await?;
        if !end.receive().await? {
            return Err("the other end closed the connection early".into());
        }
        if counter.is_counting() {
            times.push(sent.elapsed());
            counter.add(0);
        }
    }
    Ok(times)
}

/// Replies to each frame until the other end closes at the end of the window.
async fn echo(socket: Socket, size: usize, course: &Course) -> Result<Vec<Duration>, Failure> {
    let mut end = End::new(socket, size)?;
    loop {
        let exchanged = match end.receive().await {
            Ok(true) => end.send().await,
            Ok(false) => return Ok(Vec::new()),
            Err(failure) => Err(failure),
        };
        match exchanged {
            Err(failure) if !course.is_over() => return Err(failure),
            Err(_) => return Ok(Vec::new()),
            Ok(()) => {}
        }
    }
}

/// One end of a round-trip measurement.
struct End {
    stream: TcpStream,
    batch: Batch,
    scanner: FrameScanner,
    /// The write buffer, which holds one frame.
    outgoing: Vec<u8>,
    read: Vec<u8>,
}

impl End {
    fn new(socket: Socket, size: usize) -> Result<Self, Failure> {
        let batch = Batch::new(size);
        let outgoing = batch.buffer(size);
        let read = Vec::with_capacity(READ_BYTES);
        Ok(Self {
            stream: TcpStream::from_std(socket)?,
            batch,
            scanner: FrameScanner::default(),
            outgoing,
            read,
        })
    }

    async fn send(&mut self) -> Result<(), Failure> {
        self.batch.fill(&mut self.outgoing);
        let BufResult(written, back) = self.stream.write_all(std::mem::take(&mut self.outgoing)).await;
        self.outgoing = back;
        Ok(written?)
    }

    /// Reads one frame. Returns `false` at the end of the stream.
    async fn receive(&mut self) -> Result<bool, Failure> {
        let mut is_whole = false;
        while !is_whole {
            self.read.clear();
            let BufResult(read, back) = self.stream.read(std::mem::take(&mut self.read)).await;
            self.read = back;
            match read? {
                0 => return Ok(false),
                count => self.scanner.take(&self.read[..count], |_| is_whole = true)?,
            }
        }
        Ok(true)
    }
}
