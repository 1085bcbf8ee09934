//! `blocking::keep_alive`. Each call that blocks gets a thread.

use std::cell::RefCell;
use std::net::{SocketAddr, TcpStream};
use std::rc::Rc;

use futures_util::future::LocalBoxFuture;
use replink_tests::watchdog::test_deadline;
use replink_transport::blocking::{self, LiveReceiver, LiveSender, SendFailure};
use replink_transport::frame::GoodbyeReason;
use replink_transport::handshake::{Authenticated, Availability};
use replink_transport::{Admitted, Config, Endpoint, OwnedFrame, ReplicaId};
use tokio::net::TcpListener;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::{
    End, Frames, INCARNATION, Link, Place, REDIAL_DELAY, Receiver, Refusal, Sender, Server, on_tokio,
};
use crate::support::threads::on_thread;

struct Bus {
    endpoint: RefCell<Endpoint>,
    senders: RefCell<Vec<LiveSender>>,
    links: UnboundedSender<Link>,
}

pub(super) fn serve(config: &Config, place: Place, links: UnboundedSender<Link>) -> Box<dyn Server> {
    let endpoint = config.endpoint(place.replica, None, INCARNATION).unwrap();
    let bus = Rc::new(Bus { endpoint: RefCell::new(endpoint), senders: RefCell::default(), links });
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
            let dial = move || blocking::connect(&endpoint, ReplicaId(1).into(), &[address], test_deadline());
            match on_thread(dial).await {
                Ok(link) => return self.publish(link),
                Err(_) => sleep(REDIAL_DELAY).await,
            }
        }
    }

    async fn listen(self: Rc<Self>, listener: TcpListener) {
        while let Ok((socket, _)) = listener.accept().await {
            spawn_local(Rc::clone(&self).accept(socket.into_std().unwrap()));
        }
    }

    async fn accept(self: Rc<Self>, socket: TcpStream) {
        socket.set_nonblocking(false).unwrap();
        let Ok(socket) = replink_transport::Link::new(socket) else { return };
        let endpoint = self.endpoint.borrow().clone();
        let accept = move || blocking::accept(socket, &endpoint, Availability::Open, test_deadline());
        if let Ok(link) = on_thread(accept).await {
            self.publish(link);
        }
    }

    fn publish(&self, link: Authenticated<replink_transport::Link>) {
        let (sender, receiver) = blocking::keep_alive(link, &self.endpoint.borrow()).unwrap();
        self.senders.borrow_mut().push(sender.clone());
        let link =
            Link { peer: *receiver.peer(), sender: Rc::new(sender), receiver: Box::new(Some(receiver)) };
        let _ = self.links.send(link);
    }
}

impl Server for Rc<Bus> {
    fn reload<'a>(&'a self, config: &'a Config) -> LocalBoxFuture<'a, ()> {
        Box::pin(async move {
            let replica = self.endpoint.borrow().local().replica;
            let endpoint = config.endpoint(replica, None, INCARNATION).unwrap();
            for sender in self.senders.borrow().iter() {
                sender.reload(&endpoint);
            }
            self.endpoint.replace(endpoint);
        })
    }
}

impl Sender for LiveSender {
    fn send(&self, frame: OwnedFrame) -> LocalBoxFuture<'_, Result<(), Refusal>> {
        self.send_all(Box::new(std::iter::once(frame)))
    }

    fn try_send(&self, _: OwnedFrame) -> Result<(), Refusal> {
        panic!("the contract must exempt `keep_alive`, whose every send waits");
    }

    fn send_all(&self, mut frames: Frames) -> LocalBoxFuture<'_, Result<(), Refusal>> {
        let sender = self.clone();
        Box::pin(on_thread(move || {
            let sent = frames.try_for_each(|frame| LiveSender::send(&sender, &frame.header, frame.body));
            sent.map_err(|failure| match failure {
                SendFailure::Refused(error) => error.cause().into(),
                _ => Refusal::Gone,
            })
        }))
    }

    fn close(&self) {
        self.leave(GoodbyeReason::SHUTDOWN);
    }
}

/// `None` while a thread has the receiver.
impl Receiver for Option<LiveReceiver> {
    fn receive(&mut self) -> LocalBoxFuture<'_, Result<OwnedFrame, End>> {
        Box::pin(async move {
            let mut receiver = self.take().expect("a blocking receive cannot be dropped");
            let (result, receiver) =
                on_thread(move || (receiver.receive().map(Admitted::into_owned), receiver)).await;
            *self = Some(receiver);
            Ok(result?)
        })
    }
}
