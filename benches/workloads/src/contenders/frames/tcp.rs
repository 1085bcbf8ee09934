//! Unencrypted TCP on compio, with direct writes.

use std::io::IoSlice;
use std::net::SocketAddr;

use anyhow::Result;
use replink_transport::handshake::DialTarget;

use super::framing::{FrameReader, FrameWriter, Sink};
use super::sockets::{CompioSocket, DirectWrite, Socket};
use super::traffic::{Connection, Transport};
use crate::contenders::replicas::Replica;

pub(super) struct Tcp;

impl Transport for Tcp {
    type Socket = CompioSocket;
    type Sender = FrameWriter<Unencrypted>;
    type Receiver = FrameReader<CompioSocket>;

    fn of_each(replicas: &[Replica]) -> Result<Vec<Self>> {
        Ok(replicas.iter().map(|_| Self).collect())
    }

    async fn accept(&self, socket: CompioSocket) -> Result<Connection<Self>> {
        let (read_half, write_half) = socket.into_halves()?;
        Ok((FrameWriter::new(Unencrypted(write_half)), FrameReader::new(read_half)))
    }

    async fn dial(&self, _: DialTarget, address: SocketAddr) -> Result<Connection<Self>> {
        self.accept(CompioSocket::connect_to(address).await?).await
    }
}

pub(super) struct Unencrypted(<CompioSocket as Socket>::WriteHalf);

impl Sink for Unencrypted {
    async fn write_all(&mut self, mut slices: &mut [IoSlice<'_>]) -> Result<()> {
        while !slices.is_empty() {
            let count = self.0.when_writable(|| self.0.write_now(slices)).await?;
            IoSlice::advance_slices(&mut slices, count);
        }
        Ok(())
    }
}
