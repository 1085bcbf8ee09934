//! [`Call`]: one introduction of a client that is no node.

use std::io::{self, IoSlice};
use std::time::Instant;

use replink_handshake::{EphemeralSecret, Fresh, Nonce, Peer};
use replink_sim::Random;
use replink_sim::internals::network::{EndId, HostId, Network, State};
use replink_transport::exchange::{Exchange, Want};
use replink_transport::internals::membership::{CallError, Caller, Reply};

#[derive(Debug)]
pub(super) struct Call {
    caller: Caller<()>,
    host: HostId,
    end: Option<EndId>,
    /// How many more bytes the client writes before it stalls.
    budget: usize,
}

impl Call {
    pub(super) fn new(caller: Caller<()>, host: HostId) -> Self {
        Self { caller, host, end: None, budget: usize::MAX }
    }

    /// Makes the client stop writing after `bytes`, and keep the connection until its deadline.
    pub(super) fn stalling_after(self, bytes: usize) -> Self {
        Self { budget: bytes, ..self }
    }

    /// Performs all I/O that does not block. Returns whether it is time for [`Call::finish`].
    pub(super) fn advance(&mut self, network: &Network, random: &mut Random, now: Instant) -> bool {
        let mut state = network.lock();
        self.caller.timed_out(now);
        while !matches!(self.caller.want(), Want::Done) {
            match self.step(&mut state, random, now) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
                Err(error) => self.caller.failed(error, now),
            }
        }
        true
    }

    fn step(&mut self, state: &mut State, random: &mut Random, now: Instant) -> io::Result<()> {
        match (self.caller.want(), self.end) {
            (Want::Connect { address }, None) => self.end = Some(state.connect(None, self.host, address)?),
            // A client that tries a second key does so on its old connection, and fails.
            (Want::Connect { .. }, Some(end)) => {
                state.connected(end)?;
                let fresh =
                    Fresh::new(Nonce::new(random.array()).unwrap(), EphemeralSecret::new(random.array()));
                self.caller.connected((), fresh, now);
            }
            (Want::Write { .. }, _) if self.budget == 0 => return Err(io::ErrorKind::WouldBlock.into()),
            (Want::Write { bytes, .. }, Some(end)) => {
                let count = state.write(end, &[IoSlice::new(&bytes[..bytes.len().min(self.budget)])])?;
                self.budget -= count;
                self.caller.written(count, now);
            }
            (Want::Read { at_most, .. } | Want::Discard { at_most, .. }, Some(end)) => {
                let (len, mut read) = (state.readable(end, at_most)?, Vec::new());
                if len > 0 {
                    state.read(end, len, |bytes| {
                        read.extend_from_slice(bytes);
                        len
                    });
                }
                self.caller.received(&read, now);
            }
            _ => return Err(io::ErrorKind::ConnectionAborted.into()),
        }
        Ok(())
    }

    /// Closes the connection, and returns the reply.
    pub(super) fn finish(self, network: &Network) -> Result<(Peer, Reply), CallError> {
        if let Some(end) = self.end {
            network.lock().close(end);
        }
        self.caller.finish()
    }
}
