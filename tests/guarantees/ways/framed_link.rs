//! `replink_tokio::FramedLink`. A receiving task and a sending task share it, as they do after `split`.

use std::cell::RefCell;
use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use futures_util::lock::Mutex;
use futures_util::{SinkExt, StreamExt};
use replink_tokio::{Acceptor, Admission, FramedLink, LinkEnd, SendFailure, StreamEndpoint, connect_tcp};
use replink_transport::frame::GoodbyeReason;
use replink_transport::gate::Terms;
use replink_transport::{Config, OwnedFrame, ReplicaId};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::{End, INCARNATION, Link, Place, REDIAL_DELAY, Receiver, Refusal, Sender, Server, on_tokio};

const ROSTER: [IpAddr; 1] = [IpAddr::V4(Ipv4Addr::LOCALHOST)];

/// The time before each keepalive probe on an accepted socket. Its options are the server's to set.
const KEEPALIVE: Duration = Duration::from_secs(5);

struct Bus {
    endpoint: RefCell<StreamEndpoint>,
    acceptor: Acceptor,
    open: RefCell<Vec<Rc<Shared>>>,
    links: UnboundedSender<Link>,
}

struct Shared {
    link: RefCell<FramedLink<TcpStream>>,
    /// The link has one sender, so the server's tasks take turns.
    turn: Mutex<()>,
}

pub(super) fn serve(config: &Config, place: Place, links: UnboundedSender<Link>) -> Box<dyn Server> {
    let endpoint = StreamEndpoint::of(config, place.replica, None, INCARNATION).unwrap();
    let acceptor = Acceptor::new(endpoint.clone(), Terms::from(&config.auth), ROSTER);
    let bus = Rc::new(Bus { endpoint: RefCell::new(endpoint), acceptor, open: RefCell::default(), links });
    match place.dials {
        Some(address) => spawn_local(Rc::clone(&bus).dial(address)),
        None => spawn_local(Rc::clone(&bus).listen(on_tokio::listener(place))),
    };
    Box::new(bus)
}

impl Bus {
    async fn dial(self: Rc<Self>, address: SocketAddr) {
        loop {
            let endpoint = self.endpoint.borrow().clone();
            let connect = |address| connect_tcp(&endpoint, address);
            match replink_tokio::dial(&endpoint, ReplicaId(1), [address], connect).await {
                Ok(link) => return self.publish(link),
                Err(_) => sleep(REDIAL_DELAY).await,
            }
        }
    }

    async fn listen(self: Rc<Self>, listener: TcpListener) {
        while let Ok((socket, from)) = listener.accept().await {
            if let Ok(admission) = self.acceptor.admit(from.ip()) {
                spawn_local(Rc::clone(&self).accept(admission, socket));
            }
        }
    }

    async fn accept(self: Rc<Self>, admission: Admission, socket: TcpStream) {
        socket.set_nodelay(true).unwrap();
        let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE).with_retries(3);
        SockRef::from(&socket).set_tcp_keepalive(&keepalive).unwrap();
        self.endpoint.borrow().endpoint().socket_options().apply(&socket).unwrap();
        if let Ok(link) = admission.accept(socket).await {
            self.publish(link);
        }
    }

    fn publish(&self, link: FramedLink<TcpStream>) {
        let peer = *link.peer();
        let shared = Rc::new(Shared { link: RefCell::new(link), turn: Mutex::new(()) });
        self.open.borrow_mut().push(Rc::clone(&shared));
        let _ = self.links.send(Link { peer, receiver: Box::new(Rc::clone(&shared)), sender: shared });
    }
}

impl Server for Rc<Bus> {
    fn reload<'a>(&'a self, config: &'a Config) -> LocalBoxFuture<'a, ()> {
        Box::pin(async move {
            let replica = self.endpoint.borrow().endpoint().local().replica;
            let endpoint = StreamEndpoint::of(config, replica, None, INCARNATION).unwrap();
            self.acceptor.replace(endpoint.clone(), Terms::from(&config.auth), ROSTER);
            for shared in self.open.borrow().iter() {
                shared.link.borrow_mut().reload(&endpoint);
            }
            self.endpoint.replace(endpoint);
        })
    }
}

impl Sender for Shared {
    fn send(&self, frame: OwnedFrame) -> LocalBoxFuture<'_, Result<(), Refusal>> {
        Box::pin(async move {
            let _turn = self.turn.lock().await;
            poll_fn(|context| self.link.borrow_mut().poll_ready_unpin(context)).await?;
            self.link.borrow_mut().start_send_unpin((frame.header, frame.body))?;
            Ok(poll_fn(|context| self.link.borrow_mut().poll_flush_unpin(context)).await?)
        })
    }

    fn try_send(&self, frame: OwnedFrame) -> Result<(), Refusal> {
        let mut link = self.link.borrow_mut();
        link.queue(&frame.header, frame.body)?;
        // A queued frame waits for a flush, or for the next receive. The task that receives continues this
        // flush.
        let _ = link.poll_flush_unpin(&mut std::task::Context::from_waker(std::task::Waker::noop()));
        Ok(())
    }

    fn close(&self) {
        self.link.borrow_mut().leave(GoodbyeReason::SHUTDOWN);
    }
}

impl Receiver for Rc<Shared> {
    fn receive(&mut self) -> LocalBoxFuture<'_, Result<OwnedFrame, End>> {
        Box::pin(async {
            let next = poll_fn(|context| self.link.borrow_mut().poll_next_unpin(context)).await;
            next.expect("no scenario receives after the end").map_err(|end| match end {
                LinkEnd::Left(reason) => End::Left(reason),
                LinkEnd::Unanswered(_) => End::Unanswered,
                LinkEnd::Closed | LinkEnd::Truncated => End::Lost,
                LinkEnd::Silent(_) => End::Silent,
                LinkEnd::Violation(_) => End::Violation,
                LinkEnd::Io(error) => End::of_error(&error),
                other => panic!("the link has ended with {other:?}"),
            })
        })
    }
}

impl From<SendFailure> for Refusal {
    fn from(failure: SendFailure) -> Self {
        match failure {
            SendFailure::Refused(error) => error.cause().into(),
            _ => Self::Gone,
        }
    }
}
