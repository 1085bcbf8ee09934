//! Reconstructs which links were up at each moment from the replicas' JSON events.

use std::collections::BTreeMap;

use serde_json::Value;

/// A log of link events and replica shutdowns. Replica 0 runs inside the test and prints no events, so its
/// links are judged by its peers' events alone.
#[derive(Clone, Default)]
pub struct History(Vec<Moment>);

#[derive(Clone)]
struct Moment {
    /// An RFC 3339 timestamp, which sorts chronologically as text.
    time: String,
    replica: u8,
    change: Change,
}

#[derive(Clone)]
enum Change {
    Up { peer: u8, address: String },
    Down { peer: u8, address: String },
    Ends,
}

/// The remote address of each link that is up, by reporting replica and peer.
type Links = BTreeMap<(u8, u8), String>;

impl History {
    /// Records an event that `replica` printed. Ignores all but `up` and `down`.
    pub fn line(&mut self, replica: u8, line: &Value) {
        let text = |key: &str| line[key].as_str().unwrap().to_owned();
        let peer = || u8::try_from(line["peer"].as_u64().unwrap()).unwrap();
        let change = match text("event").as_str() {
            "up" => Change::Up { peer: peer(), address: text("address") },
            "down" => Change::Down { peer: peer(), address: text("address") },
            _ => return,
        };
        self.0.push(Moment { time: text("time"), replica, change });
    }

    /// Records that `replica` is shutting down now. Its links count as down until it reports them up again.
    pub fn ends(&mut self, replica: u8) {
        let time = format!("{:.6}", jiff::Timestamp::now());
        self.0.push(Moment { time, replica, change: Change::Ends });
    }

    /// Returns whether replicas `0..replicas` currently form a full mesh.
    pub fn all_are_linked(&self, replicas: u8) -> bool {
        self.moments().last().is_some_and(|(_, links)| is_full_mesh(&links, replicas))
    }

    /// Returns whether both ends of each pair currently report a link.
    pub fn are_linked(&self, pairs: &[(u8, u8)]) -> bool {
        self.moments()
            .last()
            .is_some_and(|(_, links)| pairs.iter().all(|&(one, other)| both(&links, one, other)))
    }

    /// Returns the worst connectivity since the mesh was first complete, and when it occurred. Connectivity
    /// is the size of the largest group made of one replica and the peers it is linked to.
    pub fn fewest_linked(&self, replicas: u8) -> (usize, String) {
        let linked = |links: &Links| {
            let with = |of| 1 + (0..replicas).filter(|&other| other != of && both(links, of, other)).count();
            (0..replicas).map(with).max().unwrap()
        };
        let since_full_mesh = self.moments().skip_while(|(_, links)| !is_full_mesh(links, replicas));
        since_full_mesh.map(|(time, links)| (linked(&links), time.to_owned())).min().unwrap()
    }

    /// Returns the links that are up after each change, in time order.
    fn moments(&self) -> impl Iterator<Item = (&str, Links)> {
        let mut ordered: Vec<_> = self.0.iter().collect();
        ordered.sort_by(|one, other| one.time.cmp(&other.time));
        let mut links = Links::new();
        ordered.into_iter().map(move |Moment { time, replica, change }| {
            match change {
                // A new link overwrites the one that it replaces.
                Change::Up { peer, address } => drop(links.insert((*replica, *peer), address.clone())),
                Change::Down { peer, address } => {
                    if links.get(&(*replica, *peer)) == Some(address) {
                        links.remove(&(*replica, *peer));
                    }
                }
                Change::Ends => links.retain(|(of, _), _| of != replica),
            }
            (time.as_str(), links.clone())
        })
    }
}

fn is_full_mesh(links: &Links, replicas: u8) -> bool {
    (0..replicas).all(|one| (0..one).all(|other| both(links, one, other)))
}

/// Returns whether both ends report the link.
fn both(links: &Links, one: u8, other: u8) -> bool {
    let reports = |of, peer| of == 0 || links.contains_key(&(of, peer));
    reports(one, other) && reports(other, one)
}
