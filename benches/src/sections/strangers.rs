//! The `strangers` section: how much idle, unauthenticated connections slow down an established link.

use std::io::{self, ErrorKind};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use replink_bench::link::{Cluster, Replicas, round_trip_between, throughput_between};
use replink_bench::{Connections, Contender, Failure, Flow, Raw, ReplicaLink, RoundTrips, Window};
use replink_transport::frame::ClusterId;

use super::figures::{flows, size_name, trips};
use crate::side_by_side::lineup::Lineup;
use crate::side_by_side::report::{Kind, Table};
use crate::side_by_side::rounds::{Entry, Plan};

pub(super) const NOTE: &str = "An established link is measured while idle, unauthenticated clients stay connected \
    to the receiving node. `max_pending` is raised to hold all of them; the defaults would drop most.";

const SIZES: (usize, usize) = (4 << 10, 256);
const CLIENT_COUNTS: [usize; 3] = [0, 64, 256];

/// Larger than any client count, so that the node drops no client.
const PENDING_MAX: u32 = 1024;

pub(super) fn measure(lineup: &Lineup, plan: Plan) -> Result<Vec<Table>, Failure> {
    let (throughput_size, trip_size) = SIZES;
    let (raw, trips_raw) = (lineup.raw(throughput_size, Connections::ONE)?, Raw::untried(false));
    let mut throughput = vec![Entry {
        name: raw.name(),
        kind: Kind::Raw,
        base: 0,
        measure: Box::new(|window| raw.throughput(throughput_size, window)),
    }];
    let mut round_trips = vec![Entry {
        name: trips_raw.name(),
        kind: Kind::Raw,
        base: 0,
        measure: Box::new(|window| trips_raw.round_trip(trip_size, window)),
    }];
    for link in lineup.nodes() {
        for clients in CLIENT_COUNTS {
            let name = format!("replink {}, {clients} idle clients", link.name());
            let flow = move |window| -> Result<Flow, Failure> {
                with_idle_clients(&link, clients, window, |replicas, id| {
                    throughput_between(replicas, id, throughput_size, window)
                })
            };
            let trips = move |window| -> Result<RoundTrips, Failure> {
                with_idle_clients(&link, clients, window, |replicas, id| {
                    round_trip_between(replicas, id, trip_size, window)
                })
            };
            throughput.push(Entry { name: name.clone(), kind: Kind::Link, base: 0, measure: Box::new(flow) });
            round_trips.push(Entry { name, kind: Kind::Link, base: 0, measure: Box::new(trips) });
        }
    }
    let flow_title = format!("Idle clients, throughput, frames of {}", size_name(throughput_size));
    let trip_title = format!("Idle clients, round trips, frames of {}", size_name(trip_size));
    Ok(vec![
        flows(("strangers-throughput".to_owned(), flow_title), &throughput, false, plan)?,
        trips(("strangers-round-trip".to_owned(), trip_title), &round_trips, plan)?,
    ])
}

/// Runs `measure` while `clients` idle connections are open. Fails if the node closed any of them.
fn with_idle_clients<T>(
    link: &ReplicaLink,
    clients: usize,
    window: Window,
    measure: impl FnOnce(&mut Replicas, ClusterId) -> Result<T, Failure>,
) -> Result<T, Failure> {
    // Long enough that no client times out during the window.
    let timeout = Duration::from_secs(10) + window.whole() * 3;
    let cluster = Cluster::new(2, link, 1, |config| {
        config.max_pending(PENDING_MAX).max_pending_per_address(PENDING_MAX).handshake_timeout(timeout)
    })?;
    let address = cluster.listener(1)?.local_addr()?;
    let mut replicas = Replicas::start(&cluster, 1)?;
    thread::scope(|scope| {
        // Connect while the node is being polled, because it has to drain the listen backlog.
        let arriving = scope.spawn(move || -> io::Result<Vec<_>> {
            (0..clients).map(|_| TcpStream::connect(address)).collect()
        });
        let figure = measure(&mut replicas, cluster.config().cluster)?;
        let arrived = arriving.join().map_err(|_| "the client thread panicked")??;
        let dropped = arrived.iter().filter(|client| !is_open(client)).count();
        if dropped > 0 {
            Err(format!("the node closed {dropped} idle connections").into())
        } else {
            Ok(figure)
        }
    })
}

fn is_open(client: &TcpStream) -> bool {
    let peeked = client.set_nonblocking(true).and_then(|()| client.peek(&mut [0]));
    peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}
