//! What the kernel says of operations, and what that means for a shard.

use std::io;

use super::connection::Connection;
use super::{Connecting, IoUringDriver, Registered, start_connecting};
use crate::driver::{Completion, Token};
use crate::sys::ring::{self, OperationId, Wait, Work};
use crate::{Link, connecting};

impl IoUringDriver {
    /// Takes note of all that has come to an end, without waiting.
    pub(super) fn look_around(&mut self, arrived: &mut Vec<Token>) -> io::Result<()> {
        while self.ring.has_something() {
            self.ring.enter(Wait::No)?;
            // What has ended may have begun something else: on older kernels, to receive what is there.
            if self.take_note(arrived) < ring::WORKED_THROUGH_MIN && !self.ring.has_unsubmitted() {
                break;
            }
        }
        Ok(())
    }

    /// What has come to an end since the last time; how much that was.
    pub(super) fn take_note(&mut self, arrived: &mut Vec<Token>) -> usize {
        let mut count = 0;
        while let Some(completion) = self.ring.next() {
            count += 1;
            match completion {
                ring::Completion::Woken => self.waker.take_note(),
                ring::Completion::Accepted { owner, id, connection } => {
                    if let Some((listening, ring)) = self.listening(Token(owner)) {
                        listening.ended(ring, id, connection);
                    }
                }
                ring::Completion::Released { owner, copied } => {
                    if let Some((connection, _)) = self.connection(Token(owner)).filter(|_| copied) {
                        connection.copies = true;
                    }
                }
                ring::Completion::Ended { owner, id, work, result, more_to_receive } => {
                    let token = Token(owner);
                    let completion = self.ended(token, id, work, result, more_to_receive);
                    let Some(completion) = completion else { continue };
                    if matches!(completion, Completion::Received { .. }) {
                        arrived.push(token);
                        self.active.note(token);
                    }
                    self.completed.push(completion);
                }
            }
        }
        count
    }

    fn ended(
        &mut self,
        token: Token,
        id: OperationId,
        work: Work,
        result: io::Result<u32>,
        more_to_receive: bool,
    ) -> Option<Completion<Link>> {
        match work {
            Work::Receive { .. } | Work::ReceiveProvided { .. } | Work::AwaitReadable { .. } => {
                let Some((connection, ring)) = self.connection(token) else {
                    self.ring.blocks().put_memory(work.into_memory()?);
                    return None;
                };
                let (memory, result) = connection.received(ring, id, work, result, more_to_receive)?;
                Some(Completion::Received { token, memory, result })
            }
            Work::Send { batch, .. } => {
                let (connection, ring) = self.connection(token)?;
                let (batch, result) = connection.sent(ring, id, batch, result)?;
                Some(Completion::Sent { token, batch, result })
            }
            Work::Connect { .. } => self.connected(token, id, result),
            Work::None | Work::Accept { .. } | Work::Wakeable { .. } => None,
        }
    }

    fn connected(
        &mut self,
        token: Token,
        id: OperationId,
        result: io::Result<u32>,
    ) -> Option<Completion<Link>> {
        match self.registered.get_mut(&token)? {
            Registered::Connecting(connecting) if connecting.id == id => {
                if let Err(error) = result {
                    // Some kernels say `ECONNRESET` of any failure, and leave the true one with the socket.
                    let error = connecting.link.stream().take_error().ok().flatten().unwrap_or(error);
                    if let Err(error) = connecting.failures.failed(error) {
                        self.registered.remove(&token);
                        return Some(Completion::Connected { token, result: Err(error) });
                    }
                    connecting.id = start_connecting(&mut self.ring, token, &connecting.link);
                    return None;
                }
            }
            _ => return None,
        }
        let Some(Registered::Connecting(Connecting { link, .. })) = self.registered.remove(&token) else {
            return None;
        };
        let result = connecting::confirm(link.stream()).map(|()| {
            let connection = Connection::new(token, &link, self.ring.features(), &self.outer_loop);
            self.registered.insert(token, Registered::Connected(connection));
            link
        });
        Some(Completion::Connected { token, result })
    }
}
