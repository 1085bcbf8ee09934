//! One-way and broadcast throughput of raw TCP.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::{Connections, IoSizes};
use crate::loopback::connected_pair;
use crate::{Counted, Counter, Failure, Flow, Run, Task, Window, on_threads};

pub(super) fn measure(io_sizes: IoSizes, connections: Connections, window: Window) -> Result<Flow, Failure> {
    let (threads, per_thread) = match connections {
        Connections::Threads(count) => (count, 1),
        Connections::InTurn(count) => (1, count),
    };
    let mut tasks: Vec<Task<'_>> = Vec::new();
    for _ in 0..threads {
        let (mut client, mut server) = (Vec::new(), Vec::new());
        for _ in 0..per_thread {
            let (sender, receiver) = connected_pair()?;
            client.push(sender);
            server.push(receiver);
        }
        tasks.push(Task::sending(move |run| send(&client, io_sizes.write_bytes, run)));
        tasks.push(Task::receiving(move |run| receive(&server, io_sizes, run)));
    }
    // Senders count no bytes, so all threads can be summed as receivers.
    Ok(Flow::of(&[], &on_threads(window, tasks)?))
}

pub(super) fn broadcast(peers: u8, size: usize, window: Window) -> Result<Flow, Failure> {
    let mut client = Vec::new();
    let mut tasks: Vec<Task<'_>> = Vec::new();
    for _ in 0..peers {
        let (sender, receiver) = connected_pair()?;
        client.push(sender);
        let io_sizes = IoSizes { write_bytes: size, read_bytes: size };
        tasks.push(Task::receiving(move |run| receive(&[receiver], io_sizes, run)));
    }
    tasks.push(Task::sending(move |run| send(&client, size, run)));
    Ok(Flow::of(&[], &on_threads(window, tasks)?))
}

/// Writes `bytes` bytes to each stream in turn.
fn send(streams: &[TcpStream], bytes: usize, run: &Run) -> Result<Counted, Failure> {
    let bytes = vec![7; bytes];
    let mut counter = Counter::of_time(run);
    while counter.is_running() {
        for mut stream in streams {
            if let Err(error) = stream.write_all(&bytes)
                && !run.is_over()
            {
                return Err(error.into());
            }
        }
    }
    Ok(counter.finish())
}

/// Reads one write's worth of bytes from each stream in turn. A single stream is read without that quota.
fn receive(streams: &[TcpStream], io_sizes: IoSizes, run: &Run) -> Result<Counted, Failure> {
    let quota = if streams.len() > 1 { io_sizes.write_bytes } else { usize::MAX };
    let mut buffer = vec![0; io_sizes.read_bytes];
    let mut counter = Counter::new(run);
    let mut rotation = streams.iter().cycle();
    let mut stream: &TcpStream = rotation.next().ok_or("no connection")?;
    let mut remaining = quota;
    while counter.is_running() {
        if remaining == 0 {
            stream = rotation.next().unwrap_or(stream);
            remaining = quota;
        }
        let capacity = io_sizes.read_bytes.min(remaining);
        match stream.read(&mut buffer[..capacity]) {
            Ok(0) | Err(_) if run.is_over() => {}
            Ok(0) => return Err("the raw sender closed the connection early".into()),
            Ok(count) => {
                counter.add(count as u64);
                if quota < usize::MAX {
                    remaining -= count;
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(counter.finish())
}
