//! Connections to dial peers over.

use std::io;
use std::net::SocketAddr;

use replink_transport::connecting;
use tokio::net::{TcpSocket, TcpStream};

use crate::StreamEndpoint;

/// Connects to `address` for [`dial`](crate::dial), as nodes do: from the [source](replink_transport::Endpoint::source) that
/// the configuration names, which may be the only one that the peer lets in, and so that small frames don't wait for each
/// other.
///
/// # Errors
///
/// What the system says; also where `address` is of another family than the source. A socket that has
/// [met itself](connecting::confirm) counts as refused.
pub async fn connect_tcp(endpoint: &StreamEndpoint, address: SocketAddr) -> io::Result<TcpStream> {
    let socket = connecting::socket(address, endpoint.endpoint().source())?;
    socket.set_nonblocking(true)?;
    let stream = TcpSocket::from_std_stream(socket).connect(address).await?;
    connecting::confirm(&stream)?;
    Ok(stream)
}
