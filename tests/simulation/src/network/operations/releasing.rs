//! What is registered goes elsewhere, with what was under way for it.

use replink_transport::driver::{Released, Token};

use super::account::hash;
use super::{Receive, Resource, Send};
use crate::network::{DriverId, EndId, State};
use crate::rules::CONTRACT;

impl State {
    /// Cancels the operations on `token`, unregisters it, and returns their memory and progress.
    pub(crate) fn release(&mut self, driver: DriverId, token: Token) -> Released {
        self.table(driver).find(token);
        let is_connection = matches!(self.table(driver).find(token).resource, Resource::Connection { .. });
        if !is_connection {
            // A listener or a connection attempt has nothing to pass on.
            self.unregister(driver, token);
            return Released::default();
        }
        let Some(Resource::Connection { end, receive, send }) = self.remove_registration(driver, token)
        else {
            return Released::default();
        };
        if receive.is_some() || send.is_some() {
            self.trace.count("released with operations in flight");
        }
        self.table(driver).account.released += u64::from(receive.is_some()) + u64::from(send.is_some());
        let received = receive.map(|receive| self.cancel_receive(driver, end, receive));
        let sent = send.map(|send| self.cancel_send(token, end, send));
        self.close_if_dropped(end);
        let received = received.and_then(|receive| {
            let len = receive.result.and_then(Result::ok).unwrap_or(0);
            if receive.provided {
                let process = self.table(driver).process;
                receive.memory.iter().for_each(|memory| self.give_block(process, memory));
            }
            if len > 0 {
                self.trace.count("released with received bytes");
            }
            receive.memory.map(|memory| (memory, len))
        });
        Released { received, sent }
    }

    /// Cancels a receive, which may still complete first.
    fn cancel_receive(&mut self, driver: DriverId, end: EndId, mut receive: Receive) -> Receive {
        if receive.result.is_none() && self.random.once_in(2) {
            receive.result = self.try_receive(driver, end, &mut receive);
        }
        receive
    }

    /// Cancels a send, which may still write some bytes first.
    fn cancel_send(&mut self, token: Token, end: EndId, mut send: Send) -> SentSoFar {
        if send.result.is_none() && self.random.once_in(2) {
            send.result = self.try_send(end, &send);
        }
        assert!(hash(&send.batch) == send.hash, "{CONTRACT}: the batch of {token:?} changed while in flight");
        (send.batch, send.result.unwrap_or(Ok(0)))
    }
}

type SentSoFar = (replink_transport::memory::SendBatch, std::io::Result<usize>);
