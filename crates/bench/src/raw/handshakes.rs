//! The handshake baseline: a TCP connection that exchanges three messages and closes.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use crate::loopback::{listener, set_up, wake_acceptor_on_drop};
use crate::{Counted, Counter, Failure, Handshakes, Run, Task, Window, on_threads};

/// The size of a handshake frame.
const MESSAGE_SIZE: usize = 256;

pub(super) fn measure(window: Window) -> Result<Handshakes, Failure> {
    let listener = listener()?;
    let address = listener.local_addr()?;
    let tasks: Vec<Task<'_>> = vec![
        Task::sending(move |run| dial(address, run)),
        Task::receiving(move |run| accept(&listener, run)),
    ];
    let counted = on_threads(window, tasks)?;
    Ok(Handshakes::of(&counted[0], &counted[1]))
}

fn dial(address: SocketAddr, run: &Run) -> Result<Counted, Failure> {
    let _wake_acceptor = wake_acceptor_on_drop(address);
    let mut message = [7; MESSAGE_SIZE];
    let mut counter = Counter::new(run);
    while counter.is_running() {
        exchange(address, &mut message)?;
        counter.add(0);
    }
    Ok(counter.finish())
}

fn exchange(address: SocketAddr, message: &mut [u8; MESSAGE_SIZE]) -> io::Result<()> {
    let mut stream = TcpStream::connect(address)?;
    set_up(&stream)?;
    stream.write_all(message)?;
    stream.read_exact(message)?;
    stream.write_all(message)
}

/// Answers connections until one fails after the window has ended. The dialer's [`wake_acceptor_on_drop`]
/// causes that failure.
fn accept(listener: &TcpListener, run: &Run) -> Result<Counted, Failure> {
    let mut message = [0; MESSAGE_SIZE];
    let mut counter = Counter::of_time(run);
    loop {
        counter.is_running(); // Starts or stops the CPU timer when the phase has changed.
        let (stream, _) = listener.accept()?;
        match answer(stream, &mut message) {
            Err(error) if counter.is_running() => return Err(error.into()),
            Err(_) => return Ok(counter.finish()),
            Ok(()) => {}
        }
    }
}

fn answer(mut stream: TcpStream, message: &mut [u8; MESSAGE_SIZE]) -> io::Result<()> {
    set_up(&stream)?;
    stream.read_exact(message)?;
    stream.write_all(message)?;
    stream.read_exact(message)
}
