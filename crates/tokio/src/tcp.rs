//! Outbound TCP connections.

use std::io;
use std::net::SocketAddr;

use replink_transport::{Endpoint, connecting};
use tokio::net::{TcpSocket, TcpStream};

#[cfg(feature = "tcp")]
use crate::StreamEndpoint;

/// Opens a TCP connection to `address` for [`dial`](crate::dial), as a node would. It sets `TCP_NODELAY`,
/// keepalive and the [socket options](replink_transport::SocketOptions), and binds the configured
/// [source address](replink_transport::Endpoint::source), which may be the only one that the peer allows.
///
/// # Errors
///
/// Returns the OS error, including when `address` and the source are of different families. A socket that
/// [connected to itself](connecting::confirm) is reported as refused.
#[cfg(feature = "tcp")]
pub async fn connect_tcp(endpoint: &StreamEndpoint, address: SocketAddr) -> io::Result<TcpStream> {
    let stream = connect(endpoint.endpoint(), address).await?;
    // Without heartbeats, nothing else would notice that the peer's host has vanished.
    replink_transport::internals::enable_keepalive(&stream)?;
    Ok(stream)
}

pub(crate) async fn connect(endpoint: &Endpoint, address: SocketAddr) -> io::Result<TcpStream> {
    let socket = connecting::socket(address, endpoint.source())?;
    endpoint.socket_options().apply(&socket)?;
    socket.set_nonblocking(true)?;
    let stream = TcpSocket::from_std_stream(socket).connect(address).await?;
    connecting::confirm(&stream)?;
    Ok(stream)
}
