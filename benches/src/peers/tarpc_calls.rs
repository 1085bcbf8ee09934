//! The tarpc contender: one RPC over TCP for each frame.

use std::future::Future;
use std::io;
use std::net::TcpStream as Socket;
use std::pin::Pin;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use replink_bench::{
    Contender, Counted, Counter, Course, Failure, Flow, Handshakes, Order, RoundTrips, Task, Window,
    connected_pair, on_threads,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_bytes::ByteBuf;
use tarpc::server::{BaseChannel, Channel as _};
use tarpc::tokio_serde::{Deserializer, Serializer};
use tarpc::tokio_util::codec::LengthDelimitedCodec;
use tarpc::{client, context, serde_transport};

use super::frames::{NumberedFrames, check_frame};
use super::tokio_framed::{asynchronous, block_on};

/// The maximum number of calls in flight. `BYTES_IN_FLIGHT` lowers it for large frames.
const IN_FLIGHT: usize = 64;
const BYTES_IN_FLIGHT: usize = 8 << 20;

const FRAME_MAX: usize = 16 << 20;

/// A separate module, so that lints can be disabled for the macro's output.
#[allow(missing_docs, unreachable_pub, missing_debug_implementations, clippy::pedantic)]
mod service {
    use serde_bytes::ByteBuf;

    #[tarpc::service]
    pub trait Carrier {
        /// Checks a frame, and returns its size.
        async fn carry(frame: ByteBuf) -> Result<u64, String>;
        /// Returns the frame unchanged.
        async fn echo(frame: ByteBuf) -> ByteBuf;
    }
}

use service::{Carrier, CarrierClient};

/// Unary calls over `serde_transport` with postcard, with one runtime per end.
pub(crate) struct TarpcCalls;

impl Contender for TarpcCalls {
    fn name(&self) -> String {
        "tarpc, unary calls".to_owned()
    }

    fn throughput(&self, size: usize, window: Window) -> Result<Flow, Failure> {
        let (ours, theirs) = connected_pair()?;
        let tasks: Vec<Task<'_>> = vec![
            Task::sending(move |course| block_on(call(ours, size, course))),
            Task::receiving(move |course| block_on(serve(theirs, course))),
        ];
        let counted = on_threads(window, tasks)?;
        // The client counts the bytes, because a reply shows that the server has checked the frame.
        Ok(Flow::of(&counted[1..], &counted[..1]))
    }

    fn round_trip(&self, size: usize, window: Window) -> Result<RoundTrips, Failure> {
        let (ours, theirs) = connected_pair()?;
        let tasks: Vec<Task<'_, _>> = vec![
            Task::sending(move |course| block_on(ping(ours, size, course))),
            Task::receiving(move |course| {
                block_on(async { serve(theirs, course).await.map(|_| Vec::new()) })
            }),
        ];
        Ok(RoundTrips::new(on_threads(window, tasks)?.swap_remove(0)))
    }

    fn handshakes(&self, _window: Window) -> Result<Handshakes, Failure> {
        Err("there is no handshake".into())
    }
}

#[derive(Clone)]
struct Server;

impl Carrier for Server {
    async fn carry(self, _: context::Context, frame: ByteBuf) -> Result<u64, String> {
        // Calls may be handled in any order, so every frame has sequence number 0.
        check_frame(&mut Order::default(), &frame).map_err(|failure| failure.to_string())
    }

    async fn echo(self, _: context::Context, frame: ByteBuf) -> ByteBuf {
        frame
    }
}

/// The postcard format as a codec for tarpc's transport.
struct Postcard;

impl<T: Serialize> Serializer<T> for Postcard {
    type Error = io::Error;

    fn serialize(self: Pin<&mut Self>, item: &T) -> Result<Bytes, Self::Error> {
        // Sizing the buffer first avoids copying a large frame while the buffer grows.
        let buffer =
            Vec::with_capacity(postcard::experimental::serialized_size(item).map_err(io::Error::other)?);
        postcard::to_extend(item, buffer).map(Bytes::from).map_err(io::Error::other)
    }
}

impl<T: DeserializeOwned> Deserializer<T> for Postcard {
    type Error = io::Error;

    fn deserialize(self: Pin<&mut Self>, bytes: &BytesMut) -> Result<T, Self::Error> {
        postcard::from_bytes(bytes).map_err(io::Error::other)
    }
}

async fn serve(socket: Socket, course: &Course) -> Result<Counted, Failure> {
    let mut counter = Counter::of_time(course);
    let framed =
        LengthDelimitedCodec::builder().max_frame_length(FRAME_MAX).new_framed(asynchronous(socket)?);
    let transport = serde_transport::new(framed, Postcard);
    let mut calls = std::pin::pin!(BaseChannel::with_defaults(transport).execute(Server.serve()));
    while let Some(call) = calls.next().await {
        counter.goes_on();
        tokio::spawn(call);
    }
    counter.goes_on();
    Ok(counter.finish())
}

fn client(socket: Socket) -> Result<CarrierClient, Failure> {
    let framed =
        LengthDelimitedCodec::builder().max_frame_length(FRAME_MAX).new_framed(asynchronous(socket)?);
    let transport = serde_transport::new(framed, Postcard);
    Ok(CarrierClient::new(client::Config::default(), transport).spawn())
}

async fn call(socket: Socket, size: usize, course: &Course) -> Result<Counted, Failure> {
    let mut counter = Counter::new(course);
    let client = client(socket)?;
    let frame = ByteBuf::from(NumberedFrames::new(size).next().to_vec());
    let in_flight = IN_FLIGHT.min(BYTES_IN_FLIGHT / size).max(2);
    let mut calls: FuturesUnordered<_> = (0..in_flight).map(|_| carry(&client, &frame)).collect();
    while counter.goes_on() {
        if let Some(answer) = calls.next().await {
            counter.add(answer?);
            calls.push(carry(&client, &frame));
        }
    }
    Ok(counter.finish())
}

fn carry<'a>(
    client: &'a CarrierClient,
    frame: &ByteBuf,
) -> impl Future<Output = Result<u64, Failure>> + use<'a> {
    // A call consumes its argument, so copy the frame. An application would also own one buffer per call.
    let frame = frame.clone();
    async move { Ok(client.carry(context::current(), frame).await??) }
}

async fn ping(socket: Socket, size: usize, course: &Course) -> Result<Vec<Duration>, Failure> {
    let mut counter = Counter::new(course);
    let client = client(socket)?;
    let (mut frames, mut order, mut times) = (NumberedFrames::new(size), Order::default(), Vec::new());
    while counter.goes_on() {
        let sent = Instant::now();
        let frame = ByteBuf::from(frames.next().to_vec());
        check_frame(&mut order, &client.echo(context::current(), frame).await?)?;
        if counter.is_counting() {
            times.push(sent.elapsed());
            counter.add(0);
        }
    }
    Ok(times)
}
