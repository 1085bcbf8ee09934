//! A blocking TLS stream with a deadline, which exposes the session's channel binding.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::Instant;

use replink_transport::handshake::ChannelBinding;
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};

use crate::link::Stream;
use crate::{Failure, tls};

/// The exporter label of RFC 9266's `tls-exporter` channel binding. The context is empty.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// One end of a TLS session over a blocking socket. All I/O fails after the deadline.
#[derive(Debug)]
pub struct TlsStream {
    session: Connection,
    socket: DeadlineSocket,
}

impl TlsStream {
    /// Runs the client's side of the TLS handshake.
    ///
    /// # Errors
    ///
    /// Fails if the handshake fails or misses the deadline.
    pub fn connect(socket: TcpStream, config: Arc<ClientConfig>, deadline: Instant) -> Result<Self, Failure> {
        Self::handshake(ClientConnection::new(config, tls::name()?)?.into(), socket, deadline)
    }

    /// Runs the server's side of the TLS handshake.
    ///
    /// # Errors
    ///
    /// Fails if the handshake fails or misses the deadline.
    pub fn accept(socket: TcpStream, config: Arc<ServerConfig>, deadline: Instant) -> Result<Self, Failure> {
        Self::handshake(ServerConnection::new(config)?.into(), socket, deadline)
    }

    fn handshake(session: Connection, socket: TcpStream, deadline: Instant) -> Result<Self, Failure> {
        socket.set_nodelay(true)?;
        let mut stream = Self { session, socket: DeadlineSocket { socket, deadline } };
        while stream.session.is_handshaking() {
            stream.session.complete_io(&mut stream.socket)?;
        }
        Ok(stream)
    }

    /// Returns the channel binding for the replink handshake: this session's exporter value. Only the
    /// session's two ends know it, and it must stay secret.
    ///
    /// # Errors
    ///
    /// rustls fails only before the TLS handshake is complete, and the constructors complete it.
    pub fn binding(&self) -> Result<ChannelBinding, Failure> {
        let value = self.session.export_keying_material([0; 32], EXPORTER_LABEL, Some(&[]))?;
        Ok(ChannelBinding::TlsExporter(value))
    }

    /// Sends `close_notify` and closes the connection, so that the peer sees a clean end.
    pub fn close(mut self) {
        self.end_sending();
    }
}

impl Stream for TlsStream {
    fn deadline(&self) -> Instant {
        self.socket.deadline
    }

    fn set_deadline(&mut self, deadline: Instant) {
        self.socket.deadline = deadline;
    }

    fn end_sending(&mut self) {
        self.session.send_close_notify();
        let _ = self.flush();
        let _ = self.socket.socket.shutdown(Shutdown::Write);
    }
}

impl Read for TlsStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.session.reader().read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return result,
            }
            self.session.complete_io(&mut self.socket)?;
        }
    }
}

impl Write for TlsStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.flush()?;
        let count = self.session.writer().write(bytes)?;
        // The session has accepted the bytes, so report success. The next write or read retries a failed
        // flush.
        let _ = self.flush();
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.session.wants_write() {
            self.session.write_tls(&mut self.socket)?;
        }
        Ok(())
    }
}

/// A socket that sets each operation's timeout to the time left until the deadline.
#[derive(Debug)]
struct DeadlineSocket {
    socket: TcpStream,
    deadline: Instant,
}

impl DeadlineSocket {
    fn left(&self) -> io::Result<Option<std::time::Duration>> {
        let left = self.deadline.checked_duration_since(Instant::now()).filter(|left| !left.is_zero());
        left.map(Some).ok_or_else(|| io::ErrorKind::TimedOut.into())
    }
}

impl Read for DeadlineSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.socket.set_read_timeout(self.left()?)?;
        self.socket.read(buffer)
    }
}

impl Write for DeadlineSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.set_write_timeout(self.left()?)?;
        self.socket.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
