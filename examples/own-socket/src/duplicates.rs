//! A link with `sealed = "off"`, on which each thread writes to its own duplicate of the socket.
//!
//! The link comes from `blocking::open`, which starts no thread. So this code makes every write, and one lock
//! orders them. `sender.link().stream().try_clone()` returns a duplicate.

use std::io::{self, ErrorKind, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use replink_transport::blocking::{LinkEnd, Receiver, Sender};
use replink_transport::codec::{Admitted, Received};
use replink_transport::frame::GoodbyeReason;
use replink_transport::handshake::ControlMessage;

const PING_INTERVAL: Duration = Duration::from_secs(1);

/// Writes a header and its body to `duplicate`. Pings and pongs take the same lock, so they cannot land
/// inside the frame.
pub fn write_frame(sender: &Mutex<Sender>, mut duplicate: &TcpStream, mut frame: &[u8]) -> io::Result<()> {
    let _turn = sender.lock().map_err(|_| io::Error::other("a writer has panicked"))?;
    while !frame.is_empty() {
        match duplicate.write(frame) {
            Ok(count) => frame = &frame[count..],
            // Duplicates share the link's write timeout.
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(error) => {
                let _ = duplicate.shutdown(Shutdown::Both); // Nothing may follow half a frame.
                return Err(error);
            }
        }
    }
    Ok(())
}

/// Gives each frame to `handle`, and keeps the link alive. Returns the peer's goodbye, which the caller must
/// answer.
pub fn receive_all(
    receiver: &mut Receiver,
    sender: &Mutex<Sender>,
    mut handle: impl FnMut(Admitted<'_>),
) -> Result<GoodbyeReason, LinkEnd> {
    receiver.set_timeout(Some(PING_INTERVAL))?;
    let mut pinged_at = Instant::now();
    loop {
        let mut echo = None;
        match receiver.receive()? {
            Some(Received::Frame(frame)) => handle(frame),
            Some(Received::Control(ControlMessage::Ping { counter })) => echo = Some(counter),
            Some(Received::Control(ControlMessage::Goodbye(reason))) => return Ok(reason),
            Some(Received::Control(ControlMessage::Pong { .. })) | None => {}
        }
        // Waiting for the lock would stop the reads. While a duplicate writes, the peer hears that, and needs
        // no ping.
        let Ok(mut sender) = sender.try_lock() else { continue };
        if let Some(echo) = echo {
            sender.pong(echo)?;
        }
        if pinged_at.elapsed() >= PING_INTERVAL {
            sender.ping()?;
            pinged_at = Instant::now();
        }
    }
}
