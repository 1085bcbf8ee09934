//! Round-trip latency of raw TCP.

use std::hint;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::loopback::connected_pair;
use crate::{Counter, Failure, RoundTrips, Run, Task, Window, on_threads};

pub(super) fn measure(size: usize, spins: bool, window: Window) -> Result<RoundTrips, Failure> {
    let (client, server) = connected_pair()?;
    client.set_nonblocking(spins)?;
    server.set_nonblocking(spins)?;
    let tasks: Vec<Task<'_, _>> = vec![
        Task::sending(move |run| ping(client, size, run)),
        Task::receiving(move |run| echo(server, size, run)),
    ];
    Ok(RoundTrips::new(on_threads(window, tasks)?.swap_remove(0)))
}

/// Sends one frame at a time and waits for its echo. Returns the time of each round trip after the warm-up.
fn ping(mut stream: TcpStream, size: usize, run: &Run) -> Result<Vec<Duration>, Failure> {
    let mut frame = vec![7; size];
    let mut times = Vec::new();
    let mut counter = Counter::new(run);
    while counter.is_running() {
        let sent = Instant::now();
        let echoed = stream.write_all(&frame).and_then(|()| read_frame(&mut stream, &mut frame, run));
        match echoed {
            Ok(true) => {}
            Ok(false) => break,
            // The other end may already have closed.
            Err(_) if run.is_over() => break,
            Err(error) => return Err(error.into()),
        }
        if counter.is_counting() {
            times.push(sent.elapsed());
            counter.add(0);
        }
    }
    Ok(times)
}

/// Sends each frame back. Returns no times, but must have the result type of [`ping`].
fn echo(mut stream: TcpStream, size: usize, run: &Run) -> Result<Vec<Duration>, Failure> {
    let mut frame = vec![0; size];
    while read_frame(&mut stream, &mut frame, run)? {
        if let Err(error) = stream.write_all(&frame)
            && !run.is_over()
        {
            return Err(error.into());
        }
    }
    Ok(Vec::new())
}

/// Fills `frame`. Returns `false` if the stream or the window ended first.
fn read_frame(stream: &mut TcpStream, frame: &mut [u8], run: &Run) -> io::Result<bool> {
    let mut filled = 0;
    while filled < frame.len() {
        match stream.read(&mut frame[filled..]) {
            Ok(0) => return Ok(false),
            Ok(count) => filled += count,
            // Spin if the socket is nonblocking. A blocking socket returns this only after its read timeout.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && !run.is_over() => hint::spin_loop(),
            Err(_) if run.is_over() => return Ok(false),
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}
