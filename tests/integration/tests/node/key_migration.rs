//! Tests that a working cluster can migrate from no authentication to a shared key (H-12), and from a shared
//! key to pair secrets (K-3).

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use bytes::Bytes;
use replink_frame::{Command, GenericHeader, ReplicaId};
use replink_handshake::{App, Authentication, Secret};
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, Seen, poll_until, poll_while, prepare};
use replink_tests::watchdog::with_watchdog;
use replink_transport::config::Config;
use replink_transport::node::{NodeOptions, RejectedBy, Warning};

/// A consensus-like workload: each replica resends a number to each peer until it is acknowledged, then sends
/// the next.
#[derive(Default)]
struct Workload {
    /// The unacknowledged number, by sender and receiver.
    in_flight: BTreeMap<(u8, u8), u32>,
    /// The last number received, by receiver and sender.
    last_received: BTreeMap<(u8, u8), u32>,
    /// The number of events already processed, by replica.
    processed: [usize; 3],
    steps: u32,
}

impl Workload {
    fn step(&mut self, replicas: &mut [Replica]) {
        self.steps += 1;
        for replica in replicas.iter() {
            let me = replica.id.0;
            let seen = &replica.seen[self.processed[usize::from(me)].min(replica.seen.len())..];
            self.processed[usize::from(me)] = replica.seen.len();
            for seen in seen {
                let Seen::Frame(_, from, _, frame) = seen else { continue };
                let number = frame.header.view.get();
                if frame.header.command == Command::PREPARE {
                    let last = self.last_received.entry((me, from.0)).or_default();
                    // A retransmission or the next number, but never a gap.
                    assert!(number == *last || number == *last + 1, "{number} after {last}");
                    *last = number;
                    let mut acknowledgement = prepare(number, 0);
                    acknowledgement.command = Command::PREPARE_OK;
                    let _again = replica.handle().send(*from, &acknowledgement, Bytes::new());
                } else if self.in_flight.get(&(me, from.0)) == Some(&number) {
                    self.in_flight.insert((me, from.0), number + 1);
                }
            }
            for to in (0..3).filter(|&to| to != me) {
                let number = *self.in_flight.entry((me, to)).or_insert(1);
                let header: GenericHeader = prepare(number, 0);
                let _again = replica.handle().send(ReplicaId(to), &header, Bytes::new());
            }
        }
        // A quorum must remain: two linked replicas are a majority of three.
        assert!(replicas.iter().any(|replica| replica.links() > 0), "no quorum in step {}", self.steps);
    }

    fn least(&self) -> u32 {
        self.last_received.values().copied().min().unwrap_or(0)
    }
}

/// Returns whether every replica has both its links, and `is_expected` accepts the authentication of each.
fn settled(replicas: &[Replica], is_expected: impl Fn(Authentication) -> bool) -> bool {
    replicas.iter().all(|replica| {
        let links = replica.handle().stats().links;
        links.len() == 2 && links.iter().all(|link| is_expected(link.peer.authentication))
    })
}

fn keyed(authentication: Authentication) -> bool {
    authentication != Authentication::Disabled
}

fn start(fixture: &ClusterFixture, id: u8, auth: &str) -> Replica {
    Replica::start(fixture, fixture.config(auth, FAST_RECONNECT), NodeOptions::new(ReplicaId(id)), 1)
}

#[test]
fn three_nodes_get_a_key_without_an_outage() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(3, "");
        let mut replicas: Vec<_> = (0..3).map(|id| start(&fixture, id, "enabled = false")).collect();
        poll_until(&mut replicas, "all are connected", |all| settled(all, |one| !keyed(one)));
        let mut work = Workload::default();
        let migrating = format!("{AUTH}\nmigrating = true");
        for id in [1, 0, 2] {
            // Changing `enabled` requires a restart.
            drop(replicas.remove(id));
            replicas.insert(id, start(&fixture, u8::try_from(id).unwrap(), &migrating));
            work.processed[id] = 0;
            let before = work.least();
            poll_until(&mut replicas, "all are connected, and the workload advances", |all| {
                work.step(all);
                settled(all, |_| true) && work.least() > before + 5
            });
        }
        poll_until(&mut replicas, "all have authenticated links", |all| {
            work.step(all);
            settled(all, keyed)
        });
        let unauthenticated = |one: &Replica| {
            one.warnings().filter(|warning| matches!(warning, Warning::Unauthenticated { .. })).count()
        };
        assert!(replicas[..2].iter().all(|one| unauthenticated(one) > 0), "expected a warning");
        let before: Vec<usize> = replicas.iter().map(|one| one.downs().count()).collect();
        for id in 0..3 {
            let reloads = |all: &[Replica]| all[id].count(|seen| matches!(seen, Seen::Reloaded));
            replicas[id].handle().reload(fixture.config(AUTH, FAST_RECONNECT)).unwrap();
            poll_until(&mut replicas, "the reload is applied", |all| {
                work.step(all);
                reloads(all) == 1
            });
        }
        let least = work.least();
        poll_until(&mut replicas, "the workload advances", |all| {
            work.step(all);
            work.least() > least + 20
        });
        assert!(settled(&replicas, keyed));
        let after: Vec<usize> = replicas.iter().map(|one| one.downs().count()).collect();
        assert_eq!(before, after, "the last step touches no link");
        assert!(replicas.iter().all(|one| one.handle().stats().unauthenticated_links() == 0));
    });
}

const SHARED: &str = "a-secret-for-tests-32-bytes-or-more";

/// Writes the pair secrets and the configuration of replica `id` to files, and loads them.
fn pairwise(fixture: &ClusterFixture, directory: &Path, id: u8, accepted: &str) -> Config {
    let root = Secret::new(b"a root that stays offline, 32 bytes and more".to_vec()).unwrap();
    let lines = (0..3).filter(|&peer| peer != id).map(|peer| {
        let secret = Secret::pair_bytes(&App::default(), &root, ReplicaId(id), ReplicaId(peer));
        format!("{peer} {}", blake3::Hash::from_bytes(*secret).to_hex())
    });
    let secrets: Vec<String> =
        std::iter::once(format!("pair secrets of replica {id}, app replink")).chain(lines).collect();
    let file = directory.join(format!("replica-{id}.keys"));
    fs::write(&file, secrets.join("\n")).unwrap();
    fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
    let auth = format!("pairwise = \"{}\"\n{accepted}", file.display());
    let nodes = (0..3).map(|id| {
        let address = fixture.address(id);
        format!("[[cluster.nodes]]\nid = {id}\naddress = \"{address}\"\n")
    });
    let nodes: String = nodes.collect();
    let text = format!(
        "[cluster]\nname = \"orders\"\n[cluster.auth]\n{auth}\n[cluster.link]\n{FAST_RECONNECT}\n{nodes}"
    );
    let config = directory.join(format!("cluster-{id}.toml"));
    fs::write(&config, text).unwrap();
    fs::set_permissions(&config, PermissionsExt::from_mode(0o600)).unwrap();
    Config::load(&config).unwrap()
}

#[test]
fn three_nodes_go_from_a_shared_key_to_pair_secrets() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(3, "");
        let directory = tempfile::tempdir().unwrap();
        let mut replicas: Vec<_> = (0..3).map(|id| start(&fixture, id, AUTH)).collect();
        poll_until(&mut replicas, "all are connected", |all| settled(all, keyed));
        let shared = replicas[0].ups().next().unwrap().peer.authentication;
        let mut work = Workload::default();
        for accepted in [format!("accept_secrets = [\"{SHARED}\"]"), String::new()] {
            for id in [2, 0, 1] {
                let config = pairwise(&fixture, directory.path(), id, &accepted);
                let replica = usize::from(id);
                let before = replicas[replica].count(|seen| matches!(seen, Seen::Reloaded));
                replicas[replica].handle().reload(config).unwrap();
                let least = work.least();
                poll_until(&mut replicas, "the reload is applied and the workload advances", |all| {
                    work.step(all);
                    all[replica].count(|seen| matches!(seen, Seen::Reloaded)) > before
                        && settled(all, keyed)
                        && work.least() > least + 5
                });
            }
        }
        poll_until(&mut replicas, "all links use pair secrets", |all| {
            work.step(all);
            settled(all, |one| keyed(one) && one != shared)
        });
        // C-3: links under the retired key close gracefully, without losing frames.
        assert!(replicas.iter().flat_map(Replica::downs).all(|down| down.undelivered == 0));
    });
}

/// A client without a key claims the id of a replica that has an authenticated link. The reject must be
/// reported.
#[test]
fn unauthenticated_impostor_is_rejected_and_reported() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let mut replicas =
            [start(&fixture, 0, AUTH), start(&fixture, 1, &format!("{AUTH}\nmigrating = true"))];
        poll_until(&mut replicas, "the nodes are linked", |all| all.iter().all(|one| one.links() == 1));
        let keyless =
            fixture.config("enabled = false", FAST_RECONNECT).endpoint(ReplicaId(0), None, 6).unwrap();
        let dialed = poll_while(&mut replicas, || fixture.dial(&keyless, 1, 1));
        let refused =
            |seen: &Seen| matches!(seen, Seen::Rejected(refusal) if refusal.peer == Some(ReplicaId(0)));
        poll_until(&mut replicas, "the reject is reported", |all| all[1].count(refused) == 1);
        assert!(replicas[1].handle().stats().handshakes.iter().any(|(_, by, _)| *by == RejectedBy::Us));
        assert_eq!(replicas[1].links(), 1);
        drop(dialed);
    });
}
