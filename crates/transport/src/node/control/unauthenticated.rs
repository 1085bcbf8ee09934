//! Links without authentication are never silent (H-12): each is warned of, and where the node migrates, also that it
//! goes on.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use replink_handshake::{Authentication, Peer};

use super::{Control, Standing, Turn};
use crate::driver::Driver;
use crate::node::event::Warning;

/// How long nothing is said of it that a node still migrates.
const SAY_AGAIN: Duration = Duration::from_secs(60 * 60);

impl<D: Driver> Control<D> {
    /// A link comes up.
    pub(super) fn warn_if_unauthenticated(&self, peer: &Peer, address: SocketAddr, turn: &mut Turn<'_, D>) {
        if self.settings.endpoint.tells_of_no_proof(peer) {
            self.warn(Warning::Unauthenticated { peer: peer.replica, address }, turn);
        }
    }

    /// Says now and then that this node still migrates.
    pub(super) fn warn_of_migrating(&mut self, now: Instant, turn: &mut Turn<'_, D>) {
        if self.migration.is_to_be_said(self.mesh.settings().migrating, now) {
            let up = self.links.values().filter(|known| known.standing == Standing::Up);
            let unauthenticated =
                up.filter(|known| known.shared.peer().authentication == Authentication::Disabled).count();
            self.warn(Warning::Migrating { unauthenticated }, turn);
        }
    }
}

/// When it was last said that this node migrates, if it does.
#[derive(Default)]
pub(super) struct Migration {
    said: Option<Instant>,
}

impl Migration {
    /// Whether it is time to say it again. At start, and after a reload, the node's security is told of.
    fn is_to_be_said(&mut self, migrating: bool, now: Instant) -> bool {
        if !migrating {
            self.said = None;
            return false;
        }
        let said = self.said.get_or_insert(now);
        let is_due = now >= *said + SAY_AGAIN;
        if is_due {
            *said = now;
        }
        is_due
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.said.map(|said| said + SAY_AGAIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_migrates_says_so_every_hour() {
        let (mut migration, start) = (Migration::default(), Instant::now());
        let mut says = |migrating, minutes: u32| {
            migration.is_to_be_said(migrating, start + Duration::from_secs(60) * minutes)
        };
        let said: Vec<u32> = (0..=150).filter(|&minutes| says(true, minutes)).collect();
        assert_eq!(said, [60, 120]);
        assert!(!says(false, 180));
        assert!(!says(true, 190) && !says(true, 249) && says(true, 250), "an hour after it has begun again");
    }
}
