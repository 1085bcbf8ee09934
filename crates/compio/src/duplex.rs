//! [`Duplex`]: a stream of any type, which can read and write at the same time.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::pin::Pin;
use std::rc::Rc;

use compio::BufResult;
use compio::io::util::Splittable;
use compio::io::{AsyncRead, AsyncWrite};
use compio::net::TcpStream;
use compio::runtime::Runtime;
use replink_transport::handshake::ChannelBinding;
use replink_transport::memory::{SEND_MAX, SLICES_MAX};
use rustix::net::getpeername;

use crate::operation::Operation;
use crate::sys::{Batch, Room};

/// A future that owns all that it uses.
type Boxed<T> = Pin<Box<dyn Future<Output = T>>>;

/// The stream beneath a link.
///
/// | Stream | Conversion |
/// |---|---|
/// | A `TcpStream`, a `UnixStream`, a pair of a reader and a writer, or another [`Splittable`] | `From`, which the calls of [`LinkEndpoint`](crate::LinkEndpoint) apply themselves |
/// | A TLS session, such as compio's `TlsStream` or that of `futures-rustls` | [`Duplex::polled`] |
///
/// A link always has a read in flight. So do not use `compio::io::util::Split`, whose reader locks out its
/// writer.
///
/// Only a `TcpStream` counts as a socket. It alone can [move to another thread](crate::AsyncLink::detach).
/// For a layer over a socket, use the calls that end in `_over`. They apply the limits of `[cluster.auth]`
/// and the socket options, and notice a vanished host. For that, such a link keeps a second descriptor of the
/// socket.
///
/// compio 0.19.1 works too. With that version and the polling driver, make a socket non-blocking before you
/// give it to `from_std`.
pub struct Duplex {
    io: Rc<dyn Io>,
    socket: Option<TcpStream>,
    /// The socket beneath a layer such as TLS, if it is known.
    carrier: Option<OwnedFd>,
    binding: ChannelBinding,
}

/// Starts operations on a stream. At most one read, and one write or shutdown, is in flight.
trait Io {
    fn read(self: Rc<Self>, room: Room) -> Boxed<BufResult<usize, Room>>;

    /// Writes a prefix of `batch`, and flushes the stream.
    fn write(self: Rc<Self>, batch: Batch) -> Boxed<BufResult<usize, Batch>>;

    fn shutdown(self: Rc<Self>) -> Boxed<io::Result<()>>;
}

impl Duplex {
    /// Wraps a stream that has the traits of `futures-io`. TLS sessions cannot be split, but have those
    /// traits.
    pub fn polled(stream: impl futures_io::AsyncRead + futures_io::AsyncWrite + Unpin + 'static) -> Self {
        Self {
            io: Rc::new(Polled(RefCell::new(stream))),
            socket: None,
            carrier: None,
            binding: ChannelBinding::None,
        }
    }

    /// Binds the handshake to the stream's TLS session, so that a proxy which terminates TLS is detected.
    /// Both ends must do the same. Such a link is sealed only if `cluster.link.sealed` is `"required"`.
    pub fn with_binding(self, binding: ChannelBinding) -> Self {
        Self { binding, ..self }
    }

    /// Lets `wrap` set up a layer on `socket`. If this future is dropped, the connection closes.
    pub(crate) async fn over(
        socket: TcpStream,
        wrap: impl AsyncFnOnce(TcpStream) -> io::Result<Self>,
    ) -> io::Result<Self> {
        // A clone of `socket` would keep `wrap` from closing it, or from taking its descriptor.
        let carrier = socket.as_fd().try_clone_to_owned()?;
        let stream = Operation::new(Box::pin(wrap(socket))).await?;
        Ok(Self { carrier: stream.socket.is_none().then_some(carrier), ..stream })
    }

    /// Returns the TCP socket that carries the stream, if it is known.
    pub(crate) fn connection(&self) -> Option<BorrowedFd<'_>> {
        self.socket.as_ref().map(AsFd::as_fd).or(self.carrier.as_ref().map(AsFd::as_fd))
    }

    /// Returns the peer's address, or `0.0.0.0:0` if the stream has none.
    pub(crate) fn peer_address(&self) -> SocketAddr {
        let address =
            self.connection().and_then(|socket| getpeername(socket).ok().flatten()?.try_into().ok());
        address.unwrap_or(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)))
    }

    pub(crate) fn is_inside_tls(&self) -> bool {
        matches!(self.binding, ChannelBinding::TlsExporter(_))
    }

    pub(crate) fn binding(&self) -> ChannelBinding {
        self.binding
    }

    pub(crate) fn socket(&self) -> Option<&TcpStream> {
        self.socket.as_ref()
    }

    pub(crate) fn read(&self, room: Room) -> Operation<'static, BufResult<usize, Room>> {
        Operation::new(Rc::clone(&self.io).read(room))
    }

    /// Writes a prefix of `batch`, and flushes the stream.
    pub(crate) fn write(&self, batch: Batch) -> Operation<'static, BufResult<usize, Batch>> {
        Operation::new(Rc::clone(&self.io).write(batch))
    }

    pub(crate) fn shutdown(&self) -> Operation<'static, io::Result<()>> {
        Operation::new(Rc::clone(&self.io).shutdown())
    }
}

impl<S> From<S> for Duplex
where
    S: Splittable<ReadHalf: AsyncRead, WriteHalf: AsyncWrite> + 'static,
{
    fn from(stream: S) -> Self {
        let socket = (&stream as &dyn Any).downcast_ref::<TcpStream>().cloned();
        let (reader, writer) = stream.split();
        let halves = Halves { reader: Cell::new(Some(reader)), writer: Cell::new(Some(writer)) };
        Self { io: Rc::new(halves), socket, carrier: None, binding: ChannelBinding::None }
    }
}

impl fmt::Debug for Duplex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Duplex").field("socket", &self.socket).finish_non_exhaustive()
    }
}

/// The two halves of a compio stream. Each operation owns its half while it runs. Dropping an operation loses
/// the count of the bytes that it has transferred, so its half is never used again.
struct Halves<R, W> {
    reader: Cell<Option<R>>,
    writer: Cell<Option<W>>,
}

impl<R: AsyncRead + 'static, W: AsyncWrite + 'static> Io for Halves<R, W> {
    fn read(self: Rc<Self>, room: Room) -> Boxed<BufResult<usize, Room>> {
        Box::pin(async move {
            let Some(mut reader) = self.reader.take() else { return BufResult(Err(not_connected()), room) };
            let result = reader.read(room).await;
            self.reader.set(Some(reader));
            result
        })
    }

    fn write(self: Rc<Self>, batch: Batch) -> Boxed<BufResult<usize, Batch>> {
        Box::pin(async move {
            let Some(mut writer) = self.writer.take() else { return BufResult(Err(not_connected()), batch) };
            let BufResult(mut result, batch) = match batch.0.only() {
                Some(_) => writer.write(batch).await,
                None => writer.write_vectored(batch).await,
            };
            while result.is_ok() {
                match writer.flush().await {
                    Ok(()) => break,
                    // The caller would retry the write too, and send its bytes twice.
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => result = Err(error.kind().into()),
                }
            }
            self.writer.set(Some(writer));
            BufResult(result, batch)
        })
    }

    fn shutdown(self: Rc<Self>) -> Boxed<io::Result<()>> {
        Box::pin(async move {
            let mut writer = self.writer.take().ok_or_else(not_connected)?;
            let result = writer.shutdown().await;
            self.writer.set(Some(writer));
            result
        })
    }
}

/// A stream that is polled. An operation borrows it only during each poll.
struct Polled<S>(RefCell<S>);

impl<S: futures_io::AsyncRead + futures_io::AsyncWrite + Unpin + 'static> Io for Polled<S> {
    fn read(self: Rc<Self>, mut room: Room) -> Boxed<BufResult<usize, Room>> {
        Box::pin(async move {
            let reading =
                poll_fn(|context| Pin::new(&mut *self.0.borrow_mut()).poll_read(context, room.space()));
            match reading.await {
                // rustls reports a close without `close_notify` this way. The link has its own goodbye for
                // that.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => BufResult(Ok(0), room),
                result => BufResult(result, room),
            }
        })
    }

    fn write(self: Rc<Self>, batch: Batch) -> Boxed<BufResult<usize, Batch>> {
        Box::pin(async move {
            let writing = poll_fn(|context| {
                let mut slices = [IoSlice::new(&[]); SLICES_MAX];
                let count = batch.0.slices(&mut slices, SEND_MAX);
                Pin::new(&mut *self.0.borrow_mut()).poll_write_vectored(context, &slices[..count])
            });
            let mut result = writing.await;
            while result.is_ok() {
                match poll_fn(|context| Pin::new(&mut *self.0.borrow_mut()).poll_flush(context)).await {
                    Ok(()) => break,
                    // The caller would retry the write too, and send its bytes twice.
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => result = Err(error.kind().into()),
                }
            }
            BufResult(result, batch)
        })
    }

    fn shutdown(self: Rc<Self>) -> Boxed<io::Result<()>> {
        Box::pin(poll_fn(move |context| Pin::new(&mut *self.0.borrow_mut()).poll_close(context)))
    }
}

fn not_connected() -> io::Error {
    io::ErrorKind::NotConnected.into()
}

/// Gives a socket the mode that the current runtime needs. Before compio 0.19.2, `from_std` does not do that,
/// and the first wait of the polling driver then blocks the thread.
pub(crate) fn fit_to_driver(socket: std::net::TcpStream) -> io::Result<std::net::TcpStream> {
    if Runtime::with_current(|runtime| runtime.driver_type().is_polling()) {
        socket.set_nonblocking(true)?;
    }
    Ok(socket)
}
