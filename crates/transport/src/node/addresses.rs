//! Where the replicas are.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use replink_frame::ReplicaId;

use crate::config::{Address, Config};
use crate::sys::start_thread;

/// Looks a name up, for as long as that takes, and keeps nobody waiting. It fails where it can't begin to.
pub type Resolver = Arc<dyn Fn(&Address, ResolverAnswer) -> io::Result<()> + Send + Sync>;

/// Takes what a name stands for, from any thread.
pub type ResolverAnswer = Box<dyn FnOnce(io::Result<Vec<SocketAddr>>) + Send>;

/// The operating system's, which waits: each look-up has a thread of its own.
pub(super) fn system_resolver() -> Resolver {
    threaded_resolver(|name| Ok(name.to_socket_addrs()?.collect()))
}

/// One that may wait as long as it likes.
pub(super) fn threaded_resolver(
    look_up: impl Fn(&Address) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
) -> Resolver {
    let look_up = Arc::new(look_up);
    Arc::new(move |name, answer| {
        let (name, look_up) = (name.clone(), Arc::clone(&look_up));
        start_thread("replink-names", move || answer(look_up(&name)))
    })
}

/// The socket addresses of the other replicas, as far as they are known: a name has to be looked up first, and may
/// stand for others later.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Addresses(BTreeMap<ReplicaId, Known>);

#[derive(Clone, PartialEq, Eq, Debug)]
struct Known {
    configured: Address,
    found: Vec<SocketAddr>,
    /// Where the last link was made.
    reached: Option<SocketAddr>,
}

impl Known {
    /// Whoever is dialed where nobody answers takes the time that the next address has to wait.
    fn put_reached_first(&mut self) {
        if let Some(index) = self.found.iter().position(|&address| Some(address) == self.reached) {
            self.found[..=index].rotate_right(1);
        }
    }
}

impl Addresses {
    /// What `config` says. A name stands for what it stood for in `before`.
    pub(super) fn configured(config: &Config, local: ReplicaId, before: &Self) -> Self {
        let others = config.nodes.iter().filter(|node| node.id != local);
        let known = others.map(|node| {
            let configured = node.address.clone();
            let known = match (&configured, before.0.get(&node.id)) {
                (Address::Ip(address), _) => Known { found: vec![*address], configured, reached: None },
                (name, Some(before)) if *name == before.configured => before.clone(),
                _ => Known { configured, found: Vec::new(), reached: None },
            };
            (node.id, known)
        });
        Self(known.collect())
    }

    /// The replicas that have a name for an address.
    pub(super) fn named(&self) -> impl Iterator<Item = ReplicaId> {
        self.0.iter().filter(|(_, known)| is_name(&known.configured)).map(|(&replica, _)| replica)
    }

    /// The name of `replica`, if it has one.
    pub(super) fn name(&self, replica: ReplicaId) -> Option<&Address> {
        self.0.get(&replica).map(|known| &known.configured).filter(|address| is_name(address))
    }

    /// The `name` of `replica` was looked up. Whether it stands for something else than before: name servers give the same
    /// addresses in another order each time.
    pub(super) fn found(&mut self, replica: ReplicaId, name: &Address, found: Vec<SocketAddr>) -> bool {
        let known = self.0.get_mut(&replica).filter(|known| known.configured == *name);
        let sorted = |addresses: &[SocketAddr]| addresses.iter().copied().collect::<BTreeSet<_>>();
        known.is_some_and(|known| {
            let other = sorted(&known.found) != sorted(&found);
            known.found = found;
            known.put_reached_first();
            other
        })
    }

    /// A link with `replica` was made at `address`, where it is dialed first from now on.
    pub(super) fn reached(&mut self, replica: ReplicaId, address: SocketAddr) {
        if let Some(known) = self.0.get_mut(&replica).filter(|known| is_name(&known.configured)) {
            known.reached = Some(address);
            known.put_reached_first();
        }
    }

    /// A link that was made at `address` has fallen silent: handshakes may get through there, and more may not.
    pub(super) fn lost(&mut self, replica: ReplicaId, address: SocketAddr) {
        let Some(known) = self.0.get_mut(&replica) else { return };
        known.reached.take_if(|reached| *reached == address);
        if let Some(index) = known.found.iter().position(|&found| found == address) {
            known.found[index..].rotate_left(1);
        }
    }

    /// The other replicas that are somewhere, as far as is known, and where.
    pub(super) fn all(&self) -> impl Iterator<Item = (ReplicaId, &[SocketAddr])> {
        self.0
            .iter()
            .map(|(&replica, known)| (replica, &known.found[..]))
            .filter(|(_, found)| !found.is_empty())
    }

    /// Where `replica` is, in the order in which it is dialed; nothing if that is not known.
    pub(super) fn of(&self, replica: ReplicaId) -> &[SocketAddr] {
        self.0.get(&replica).map_or(&[], |known| &known.found)
    }

    /// The addresses that replicas connect from: one that several share as often as there are.
    pub(super) fn roster(&self) -> Vec<IpAddr> {
        let of_one = |found: &[SocketAddr]| found.iter().map(SocketAddr::ip).collect::<BTreeSet<_>>();
        self.0.values().flat_map(|known| of_one(&known.found)).collect()
    }
}

fn is_name(address: &Address) -> bool {
    matches!(address, Address::Name { .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_order_is_no_other_place() {
        let name: Address = "one.example:7401".parse().unwrap();
        let [one, other, third] = [1, 2, 3].map(|last| SocketAddr::from(([10, 0, 0, last], 7401)));
        let known = Known { configured: name.clone(), found: Vec::new(), reached: None };
        let mut addresses = Addresses([(ReplicaId(1), known)].into());
        let mut found = |found: &[SocketAddr]| addresses.found(ReplicaId(1), &name, found.to_vec());
        assert!(found(&[one, other]));
        assert!(!found(&[other, one]));
        assert!(found(&[other, third]));
        assert_eq!(addresses.of(ReplicaId(1)), [other, third]);
    }

    #[test]
    fn where_a_replica_was_reached_it_is_dialed_first() {
        let name: Address = "one.example:7401".parse().unwrap();
        let [one, other, third] = [1, 2, 3].map(|last| SocketAddr::from(([10, 0, 0, last], 7401)));
        let known = Known { configured: name.clone(), found: vec![one, other, third], reached: None };
        let mut addresses = Addresses([(ReplicaId(1), known)].into());
        addresses.reached(ReplicaId(1), third);
        assert_eq!(addresses.of(ReplicaId(1)), [third, one, other]);
        assert!(!addresses.found(ReplicaId(1), &name, vec![other, one, third]));
        assert_eq!(addresses.of(ReplicaId(1)), [third, other, one]);
        addresses.found(ReplicaId(1), &name, vec![other, one]);
        assert_eq!(addresses.of(ReplicaId(1)), [other, one], "it is not there any more");
        addresses.reached(ReplicaId(1), one);
        addresses.lost(ReplicaId(1), one);
        assert_eq!(addresses.of(ReplicaId(1)), [other, one], "only handshakes got through there");
        addresses.found(ReplicaId(1), &name, vec![one, other]);
        assert_eq!(addresses.of(ReplicaId(1)), [one, other], "it is tried again");
    }
}
