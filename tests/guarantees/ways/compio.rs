//! `replink_compio::LinkEndpoint`.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use compio::driver::{DriverType, ProactorBuilder};
use compio::io::compat::AsyncStream;
use compio::net::{TcpListener, TcpStream};
use compio::runtime::spawn;
use compio::time::sleep;
use futures_util::future::LocalBoxFuture;
use replink_compio::{AsyncLink, AsyncSender, Duplex, LinkEndpoint};
use replink_tests::skip::skipped;
use replink_transport::frame::GoodbyeReason;
use replink_transport::{Config, OwnedFrame, ReplicaId};
use tokio::sync::mpsc::UnboundedSender;

use super::{End, INCARNATION, Link, Place, REDIAL_DELAY, Receiver, Refusal, Runtime, Sender, Server};

/// What the endpoint is given for each connection.
#[derive(Clone, Copy)]
pub(super) enum Stream {
    Socket,
    Layered,
}

struct Compio(Stream);

pub(super) fn block_on(driver: DriverType, stream: Stream, work: impl AsyncFnOnce(Rc<dyn Runtime>)) {
    if let Some(runtime) = runtime(driver, ProactorBuilder::new()) {
        runtime.block_on(work(Rc::new(Compio(stream))));
    }
}

/// Returns a runtime on `driver`, or reports the test as skipped if that is `io_uring` and the machine lacks
/// it.
pub(crate) fn runtime(driver: DriverType, mut proactor: ProactorBuilder) -> Option<compio::runtime::Runtime> {
    proactor.driver_type(driver);
    match compio::runtime::Runtime::builder().with_proactor(proactor).build() {
        Ok(runtime) if runtime.driver_type() == driver => Some(runtime),
        _ if driver == DriverType::IoUring => {
            skipped("compio on io_uring: io_uring is not available");
            None
        }
        other => panic!("compio has no polling driver: {other:?}"),
    }
}

impl Runtime for Compio {
    fn spawn(&self, task: LocalBoxFuture<'static, ()>) {
        spawn(task).detach();
    }

    fn sleep(&self, time: Duration) -> LocalBoxFuture<'static, ()> {
        Box::pin(sleep(time))
    }

    fn serve(&self, config: &Config, place: Place, links: UnboundedSender<Link>) -> Box<dyn Server> {
        let endpoint = LinkEndpoint::new(config, place.replica, INCARNATION).unwrap();
        let bus = Bus { endpoint: endpoint.clone(), stream: self.0, links };
        match place.dials {
            Some(address) => spawn(bus.dial(address)).detach(),
            None => spawn(bus.listen(TcpListener::from_std(place.listener).unwrap())).detach(),
        }
        Box::new(endpoint)
    }
}

#[derive(Clone)]
struct Bus {
    endpoint: LinkEndpoint,
    stream: Stream,
    links: UnboundedSender<Link>,
}

impl Bus {
    async fn dial(self, address: SocketAddr) {
        loop {
            let dialed = match self.stream {
                Stream::Socket => self.endpoint.dial(ReplicaId(1), [address]).await,
                Stream::Layered => self.endpoint.dial_over(ReplicaId(1), [address], layer).await,
            };
            match dialed {
                Ok(link) => return self.publish(link),
                Err(_) => sleep(REDIAL_DELAY).await,
            }
        }
    }

    async fn listen(self, listener: TcpListener) {
        while let Ok((socket, _)) = listener.accept().await {
            spawn(self.clone().accept(socket)).detach();
        }
    }

    async fn accept(self, socket: TcpStream) {
        let accepted = match self.stream {
            Stream::Socket => self.endpoint.accept(socket).await,
            Stream::Layered => self.endpoint.accept_over(socket, layer).await,
        };
        if let Ok(Some(link)) = accepted {
            self.publish(link);
        }
    }

    fn publish(&self, link: AsyncLink) {
        let _ = self.links.send(Link {
            peer: *link.peer(),
            sender: Rc::new(link.sender()),
            receiver: Box::new(link),
        });
    }
}

/// Puts the layer on `socket` that a TLS session has beneath itself.
async fn layer(socket: TcpStream) -> io::Result<Duplex> {
    Ok(Duplex::polled(Box::pin(AsyncStream::new(socket))))
}

impl Server for LinkEndpoint {
    fn reload<'a>(&'a self, config: &'a Config) -> LocalBoxFuture<'a, ()> {
        Box::pin(async move { LinkEndpoint::reload(self, config).unwrap() })
    }
}

impl Sender for AsyncSender {
    fn send(&self, frame: OwnedFrame) -> LocalBoxFuture<'_, Result<(), Refusal>> {
        Box::pin(async move {
            AsyncSender::send(self, &frame.header, frame.body).await.map_err(|error| error.cause().into())
        })
    }

    fn try_send(&self, frame: OwnedFrame) -> Result<(), Refusal> {
        self.queue(&frame.header, frame.body).map_err(|error| error.cause().into())
    }

    fn close(&self) {
        self.leave(GoodbyeReason::SHUTDOWN);
    }
}

impl Receiver for AsyncLink {
    fn receive(&mut self) -> LocalBoxFuture<'_, Result<OwnedFrame, End>> {
        Box::pin(async { Ok(AsyncLink::receive(self).await?) })
    }
}
