//! [`SocketOptions`], the optional tuning of a link's TCP socket.

#[cfg(feature = "sockets")]
use std::{io, os::fd::AsFd};

#[cfg(feature = "sockets")]
use socket2::SockRef;

/// The limits on the kernel's buffers for a link, in bytes. `None` leaves the choice to the system.
///
/// Nodes and the blocking driver apply these themselves. With your own sockets, call
/// [`apply`](Self::apply).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct SocketOptions {
    /// `TCP_NOTSENT_LOWAT`: the unsent data above which the socket accepts no more writes. It bounds the
    /// backlog that a later frame waits behind in the kernel. It has no effect on systems other than Linux.
    pub tcp_notsent_lowat: Option<u32>,
    /// `SO_SNDBUF`. Setting it turns off the kernel's automatic sizing.
    pub send_buffer_size: Option<u32>,
    /// `SO_RCVBUF`. Setting it turns off the kernel's automatic sizing.
    pub receive_buffer_size: Option<u32>,
}

impl SocketOptions {
    /// Sets the options on `socket`. Makes no system call if none is set.
    ///
    /// TCP agrees on the window scale when it connects. So call this before connecting, and on the listener.
    /// Call it on each accepted socket too, because one that was already in the backlog inherits nothing.
    ///
    /// # Errors
    ///
    /// Returns the socket's error. Linux caps a size above its limit, while other systems may refuse it.
    #[cfg(feature = "sockets")]
    pub fn apply(&self, socket: &impl AsFd) -> io::Result<()> {
        let socket = SockRef::from(socket);
        #[cfg(any(target_os = "linux", target_os = "android"))]
        if let Some(bytes) = self.tcp_notsent_lowat {
            socket.set_tcp_notsent_lowat(bytes)?;
        }
        if let Some(bytes) = self.send_buffer_size {
            socket.set_send_buffer_size(bytes as usize)?;
        }
        if let Some(bytes) = self.receive_buffer_size {
            crate::sys::set_receive_buffer_size(&socket, bytes as usize)?;
        }
        Ok(())
    }

    /// Returns whether a connection that was opened with `previous` cannot use these options in full.
    ///
    /// TCP derives the window scale from the receive buffer when it connects (RFC 7323). Every other change
    /// takes effect at once.
    #[cfg(feature = "node")]
    pub(crate) fn needs_new_connection(&self, previous: Self) -> bool {
        self.receive_buffer_size.is_some_and(|size| previous.receive_buffer_size.is_none_or(|old| size > old))
    }

    /// Applies the options to a node's listener, and logs each one that does not take full effect.
    #[cfg(feature = "node")]
    pub(crate) fn apply_to_listener(&self, listener: &impl AsFd) {
        const IS_LINUX: bool = cfg!(any(target_os = "linux", target_os = "android"));

        if let Err(error) = self.apply(listener) {
            tracing::warn!("can't set the socket options of [cluster.link]: {error}; use smaller sizes");
            return;
        }
        if !IS_LINUX {
            if self.tcp_notsent_lowat.is_some() {
                tracing::warn!("cluster.link.tcp_notsent_lowat has no effect on this system");
            }
            return;
        }
        let warn_if_capped = |key: &str, wanted: u32, actual: io::Result<usize>, limit: &str| {
            // Linux reports twice the size, to allow for its bookkeeping.
            if let Some(actual) = actual.ok().map(|size| size / 2).filter(|&size| size < wanted as usize) {
                tracing::warn!(
                    "cluster.link.{key} is {wanted} bytes, but the kernel allows only {actual}; raise {limit}"
                );
            }
        };
        let socket = SockRef::from(listener);
        if let Some(wanted) = self.send_buffer_size {
            warn_if_capped("send_buffer_size", wanted, socket.send_buffer_size(), "net.core.wmem_max");
        }
        if let Some(wanted) = self.receive_buffer_size {
            warn_if_capped("receive_buffer_size", wanted, socket.recv_buffer_size(), "net.core.rmem_max");
        }
    }
}
