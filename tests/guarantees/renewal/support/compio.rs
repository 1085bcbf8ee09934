//! An application on compio, which does the three duties of `LinkEndpoint::with_renewal`.
//!
//! It learns of a possible gap from a link that ends for any other reason than a renewal, or from a new link
//! that is no renewal.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use compio::driver::{DriverType, ProactorBuilder};
use compio::net::TcpListener;
use compio::runtime::{JoinHandle, spawn};
use compio::time::sleep;
use futures_lite::future::or;
use replink_compio::{AsyncLink, AsyncSender, LinkEndpoint};
use replink_transport::ReplicaId;
use replink_transport::frame::GoodbyeReason;
use replink_transport::live::LinkEnd;

use super::application::{Application, TRICKLE_INTERVAL};
use crate::support::threads::Stop;
use crate::ways::Place;
use crate::ways::compio::runtime;

const REDIAL_DELAY: Duration = Duration::from_millis(100);

struct Bus {
    endpoint: LinkEndpoint,
    application: Application,
    newest: RefCell<Option<AsyncSender>>,
    /// The task that receives each link. Dropping it drops the link.
    receiving: RefCell<Vec<(u64, JoinHandle<()>)>>,
}

/// Runs on the polling driver if the machine lacks `driver`.
pub(super) fn run(
    driver: DriverType,
    endpoint: LinkEndpoint,
    place: Place,
    application: Application,
    stop: &Stop,
) {
    let runtime =
        [driver, DriverType::Poll].into_iter().find_map(|driver| runtime(driver, ProactorBuilder::new()));
    runtime.unwrap().block_on(async {
        let bus =
            Rc::new(Bus { endpoint, application, newest: RefCell::default(), receiving: RefCell::default() });
        let linking = async {
            match place.dials {
                Some(address) => bus.dial(address).await,
                None => bus.listen(TcpListener::from_std(place.listener).unwrap()).await,
            }
        };
        or(bus.send(stop), Box::pin(linking)).await;
    });
}

impl Bus {
    async fn send(&self, stop: &Stop) {
        while !stop.is_requested() {
            if let Some(sender) = &*self.newest.borrow() {
                self.application.state().send(|frame| sender.queue(&frame.header, frame.body));
            }
            sleep(TRICKLE_INTERVAL).await;
        }
    }

    async fn dial(&self, address: SocketAddr) {
        loop {
            self.endpoint.link_needed(ReplicaId(1)).await;
            if let Ok(link) = self.endpoint.dial(ReplicaId(1), [address]).await {
                self.adopt(link);
            }
            sleep(REDIAL_DELAY).await;
        }
    }

    async fn listen(self: &Rc<Self>, listener: TcpListener) {
        loop {
            let Ok((socket, _)) = listener.accept().await else { continue };
            let bus = Rc::clone(self);
            let accepting = async move {
                if let Ok(Some(link)) = bus.endpoint.accept(socket).await {
                    bus.adopt(link);
                }
            };
            spawn(accepting).detach();
        }
    }

    fn adopt(&self, link: AsyncLink) {
        let mut state = self.application.state();
        let id = state.links.len() as u64 + 1;
        state.handle_up(id, link.peer());
        if self.newest.replace(Some(link.sender())).is_some() && !link.is_renewal() {
            for (older, _task) in self.receiving.take() {
                state.handle_end(older, "dropped");
            }
            state.handle_loss();
        }
        self.receiving.borrow_mut().push((id, spawn(receive(id, link, self.application.clone()))));
    }
}

async fn receive(id: u64, mut link: AsyncLink, application: Application) {
    let end = loop {
        let give_up = application.state().give_up.take_if(|give_up| give_up.link == id);
        if let Some(give_up) = give_up {
            // This excuses no gap. The library must still fail the next link, or say that it is no renewal.
            application.state().handle_end(id, format_args!("{give_up:?}"));
            if give_up.closes {
                let _ = link.close().await;
            }
            return;
        }
        let work = match link.receive().await {
            Ok(frame) => application.state().handle_frame(id, &frame),
            Err(end) => break end,
        };
        if !work.is_zero() {
            sleep(work).await;
        }
    };
    let mut state = application.state();
    state.handle_end(id, format_args!("{end:?}"));
    match end {
        LinkEnd::Left(GoodbyeReason::SUPERSEDED | GoodbyeReason::KEY_RETIRED) => {}
        end if end.is_graceful() => state.handle_report(),
        _ => state.handle_loss(),
    }
}
