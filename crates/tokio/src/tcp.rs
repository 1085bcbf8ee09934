//! Outbound TCP connections.

use std::io;
use std::net::SocketAddr;

use replink_transport::{Endpoint, connecting};
use tokio::net::{TcpSocket, TcpStream};

#[cfg(feature = "tcp")]
use crate::StreamEndpoint;

/// Opens a TCP connection to `address` for [`dial`](crate::dial), as a node would. It sets `TCP_NODELAY` and
/// the [socket options](replink_transport::SocketOptions), and binds the configured
/// [source address](replink_transport::Endpoint::source), which may be the only one that the peer allows.
///
/// # Errors
///
/// Returns the OS error, including when `address` and the source are of different families. A socket that
/// [connected to itself](connecting::confirm) is reported as refused.
#[cfg(feature = "tcp")]
pub async fn connect_tcp(endpoint: &StreamEndpoint, address: SocketAddr) -> io::Result<TcpStream> {
    connect(endpoint.endpoint(), address).await
}

pub(crate) async fn connect(endpoint: &Endpoint, address: SocketAddr) -> io::Result<TcpStream> {
    let socket = connecting::socket(address, endpoint.source())?;
    endpoint.socket_options().apply(&socket)?;
    socket.set_nonblocking(true)?;
    let stream = TcpSocket::from_std_stream(socket).connect(address).await?;
    connecting::confirm(&stream)?;
    Ok(stream)
}
