//! The benchmark's plain TCP transport, written as a typical tokio server would be.
//!
//! Each stream is a connection, and a message is a length and a body. Messages that are ready together are
//! written together.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use super::pipeline::{Dialer, Messages, answer};
use crate::types::Raft;

/// The maximum size of a message.
const MESSAGE_BYTES_MAX: u32 = 64 * 1024 * 1024;

/// The size of the read buffer and of the write buffer.
const BUFFER_BYTES: usize = 128 * 1024;

/// The address of each replica.
#[derive(Clone)]
pub(super) struct TcpDialer(pub(super) BTreeMap<u64, SocketAddr>);

impl Dialer for TcpDialer {
    async fn open(&self, peer: u64, requests: Messages) -> io::Result<Messages> {
        let stream = TcpStream::connect(self.0.get(&peer).ok_or(io::ErrorKind::NotFound)?).await?;
        stream.set_nodelay(true)?;
        let (read, write) = stream.into_split();
        tokio::spawn(write_messages(write, requests));
        Ok(read_messages(read))
    }
}

/// Serves Raft RPCs until the runtime shuts down.
pub(super) async fn serve(listener: TcpListener, raft: Raft) -> io::Result<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let (read, write) = stream.into_split();
        tokio::spawn(write_messages(write, answer(raft.clone(), read_messages(read))));
    }
}

fn read_messages(read: OwnedReadHalf) -> Messages {
    let next = |mut read: BufReader<OwnedReadHalf>| async move {
        let length = read.read_u32_le().await.ok().filter(|&length| length <= MESSAGE_BYTES_MAX)?;
        let mut body = vec![0; length as usize];
        read.read_exact(&mut body).await.ok()?;
        Some((Bytes::from(body), read))
    };
    stream::unfold(BufReader::with_capacity(BUFFER_BYTES, read), next).boxed()
}

async fn write_messages(write: OwnedWriteHalf, messages: Messages) -> io::Result<()> {
    let (mut write, mut messages) = (BufWriter::with_capacity(BUFFER_BYTES, write), messages.fuse());
    while let Some(first) = messages.next().await {
        let mut next = Some(first);
        while let Some(body) = next {
            write.write_u32_le(u32::try_from(body.len()).map_err(io::Error::other)?).await?;
            write.write_all(&body).await?;
            next = messages.next().now_or_never().flatten();
        }
        write.flush().await?;
    }
    Ok(())
}
