//! Unencrypted TCP, with direct writes.

use std::io::IoSlice;
use std::marker::PhantomData;
use std::net::SocketAddr;

use anyhow::Result;
use replink_transport::handshake::DialTarget;

use super::framing::{FrameReader, FrameWriter, Sink};
use super::sockets::{DirectWrite, Socket};
use super::traffic::{Connection, Transport};
use crate::contenders::replicas::Replica;

pub(super) struct Tcp<S>(PhantomData<fn() -> S>);

impl<S: Socket> Transport for Tcp<S> {
    type Socket = S;
    type Sender = FrameWriter<Unencrypted<S>>;
    type Receiver = FrameReader<S::ReadHalf>;

    fn of_each(replicas: &[Replica]) -> Result<Vec<Self>> {
        Ok(replicas.iter().map(|_| Self(PhantomData)).collect())
    }

    async fn accept(&self, socket: S) -> Result<Connection<Self>> {
        let (read_half, write_half) = socket.into_halves()?;
        Ok((FrameWriter::new(Unencrypted(write_half)), FrameReader::new(read_half)))
    }

    async fn dial(&self, _: DialTarget, address: SocketAddr) -> Result<Connection<Self>> {
        self.accept(S::connect_to(address).await?).await
    }
}

pub(super) struct Unencrypted<S: Socket>(S::WriteHalf);

impl<S: Socket> Sink for Unencrypted<S> {
    async fn write_all(&mut self, mut slices: &mut [IoSlice<'_>]) -> Result<()> {
        while !slices.is_empty() {
            let count = self.0.when_writable(|| self.0.write_now(slices)).await?;
            IoSlice::advance_slices(&mut slices, count);
        }
        Ok(())
    }
}
