//! The runtime of `FramedLink`. It also runs the scenarios for the ways that have threads and no runtime.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use replink_transport::Config;
use tokio::net::TcpListener;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::{LocalSet, spawn_local};

use super::{Link, Place, Runtime, Server};

type Serve = fn(&Config, Place, UnboundedSender<Link>) -> Box<dyn Server>;

struct Tokio(Serve);

pub(super) fn block_on(serve: Serve, work: impl AsyncFnOnce(Rc<dyn Runtime>)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    LocalSet::new().block_on(&runtime, work(Rc::new(Tokio(serve))));
}

pub(super) fn listener(place: Place) -> TcpListener {
    place.listener.set_nonblocking(true).unwrap();
    TcpListener::from_std(place.listener).unwrap()
}

impl Runtime for Tokio {
    fn spawn(&self, task: LocalBoxFuture<'static, ()>) {
        spawn_local(task);
    }

    fn sleep(&self, time: Duration) -> LocalBoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(time))
    }

    fn serve(&self, config: &Config, place: Place, links: UnboundedSender<Link>) -> Box<dyn Server> {
        self.0(config, place, links)
    }
}
