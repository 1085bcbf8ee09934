//! Opens a link inside a TLS session on loopback, and sends a frame in each direction.
#![allow(clippy::print_stdout, reason = "this is a program, not a library")]

use std::net::{Ipv4Addr, SocketAddr};

use channel_binding::tls::{self, Identity};
use channel_binding::{Failure, binding, endpoint};
use replink_tokio::transport::frame::{Command, GenericHeader};
use replink_tokio::{ReplicaId, accept_bound, initiate_bound};
use tokio::net::{TcpListener, TcpStream};

/// The shared secret. A real one is random and comes from a file.
const SECRET: &[u8] = b"a secret of this example, and 32 bytes or more";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let identity = Identity::generate()?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    tokio::try_join!(answer(&listener, &identity), ask(listener.local_addr()?, &identity))?;
    Ok(())
}

/// Runs replica 2, which accepts one link and answers one frame.
async fn answer(listener: &TcpListener, identity: &Identity) -> Result<(), Failure> {
    let (socket, _) = listener.accept().await?;
    let stream = tls::accept(socket, identity.server()).await?;
    let binding = binding(&stream)?;
    let mut link = accept_bound(&endpoint(2, SECRET)?, stream, binding).await?;

    let body = [link.receive().await?.body(), b", and back"].concat();
    link.send(&GenericHeader::new(link.cluster(), Command::PREPARE, body.len()), body).await?;
    Ok(link.close().await?)
}

/// Runs replica 0, which dials replica 2 at `address` and prints its answer.
async fn ask(address: SocketAddr, trusted: &Identity) -> Result<(), Failure> {
    let socket = TcpStream::connect(address).await?;
    let stream = tls::connect(socket, tls::client(&[trusted])?).await?;
    let binding = binding(&stream)?;
    let mut link = initiate_bound(&endpoint(0, SECRET)?, stream, binding, ReplicaId(2)).await?;
    println!("replica {} authenticated, bound to this TLS session", link.peer().replica);

    let body = "hello inside of TLS";
    link.send(&GenericHeader::new(link.cluster(), Command::PREPARE, body.len()), body).await?;
    println!("reply: {}", String::from_utf8_lossy(link.receive().await?.body()));
    Ok(link.close().await?)
}
