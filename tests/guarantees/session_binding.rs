//! Checks that every kind of link without a node reveals the same session binding, and keeps no session key
//! for it.

use std::net::TcpListener;

use compio::driver::{DriverType, ProactorBuilder};
use replink_compio::{AsyncLink, LinkEndpoint};
use replink_tests::links::AUTH;
use replink_tests::nodes::ClusterFixture;
use replink_tests::watchdog::{test_deadline, with_watchdog};
use replink_tokio::StreamEndpoint;
use replink_transport::handshake::Availability;
use replink_transport::{Config, Link, ReplicaId, blocking};

type Binding = Option<[u8; 32]>;

/// Opens one end of a link, and passes its binding to the callback while the link is open. Replica 0 dials
/// the listener, and replica 1 accepts from it.
type Open = fn(&Config, ReplicaId, &TcpListener, &dyn Fn(Binding));

const DIALER: ReplicaId = ReplicaId(0);
const ACCEPTOR: ReplicaId = ReplicaId(1);

const KINDS: [(&str, Open); 3] =
    [("blocking", open_blocking), ("FramedLink", open_framed), ("AsyncLink", open_compio)];

fn open_blocking(config: &Config, replica: ReplicaId, listener: &TcpListener, then: &dyn Fn(Binding)) {
    let endpoint = config.endpoint(replica, None, 7).unwrap();
    let link = if replica == DIALER {
        blocking::connect(&endpoint, ACCEPTOR.into(), &[listener.local_addr().unwrap()], test_deadline())
            .unwrap()
    } else {
        let socket = Link::new(listener.accept().unwrap().0).unwrap();
        blocking::accept(socket, &endpoint, Availability::Open, test_deadline()).unwrap()
    };
    let (_socket, session) = link.into_parts();
    let binding = session.export("session binding").ok().map(|key| *key.bytes());
    drop(session);
    then(binding);
}

fn open_framed(config: &Config, replica: ReplicaId, listener: &TcpListener, then: &dyn Fn(Binding)) {
    let endpoint = StreamEndpoint::of(config, replica, None, 7).unwrap();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let link = if replica == DIALER {
            let socket = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            replink_tokio::initiate(&endpoint, socket, ACCEPTOR).await.unwrap()
        } else {
            let socket = listener.accept().unwrap().0;
            socket.set_nonblocking(true).unwrap();
            replink_tokio::accept(&endpoint, tokio::net::TcpStream::from_std(socket).unwrap()).await.unwrap()
        };
        then(link.session_binding());
    });
}

/// Also moves the link to another runtime.
fn open_compio(config: &Config, replica: ReplicaId, listener: &TcpListener, then: &dyn Fn(Binding)) {
    let runtime = || crate::ways::compio::runtime(DriverType::Poll, ProactorBuilder::new()).unwrap();
    let endpoint = LinkEndpoint::new(config, replica, 7).unwrap();
    let (binding, detached) = runtime().block_on(async {
        let link: AsyncLink = if replica == DIALER {
            endpoint.dial(ACCEPTOR, [listener.local_addr().unwrap()]).await.unwrap()
        } else {
            let socket = compio::net::TcpStream::from_std(listener.accept().unwrap().0).unwrap();
            endpoint.accept(socket).await.unwrap().unwrap()
        };
        (link.session_binding(), link.detach().await.unwrap())
    });
    runtime().block_on(async {
        let link = detached.attach().unwrap();
        assert_eq!(link.session_binding(), binding, "the move has changed the binding");
        then(binding);
    });
}

/// Returns the bindings of the two ends of a new link.
fn bindings(dialer: Open, acceptor: Open, auth: &str, link: &str) -> [Binding; 2] {
    let fixture = ClusterFixture::new(2, "");
    let config = fixture.config(auth, link);
    let (found, bindings) = std::sync::mpsc::channel();
    let both_open = std::sync::Barrier::new(2);
    std::thread::scope(|scope| {
        for (open, replica) in [(dialer, DIALER), (acceptor, ACCEPTOR)] {
            let (config, listener, found, both_open) = (&config, fixture.listener(1), &found, &both_open);
            scope.spawn(move || {
                open(config, replica, &listener, &|binding| {
                    found.send(binding).unwrap();
                    both_open.wait();
                });
            });
        }
    });
    [bindings.recv().unwrap(), bindings.recv().unwrap()]
}

#[test]
fn both_ends_of_any_kinds_agree_and_no_two_links_do() {
    with_watchdog(|| {
        let mut seen = std::collections::BTreeSet::new();
        for link in ["", "post_quantum = \"off\"", "sealed = \"off\"\nforward_secrecy = \"off\""] {
            for (dialer, dial) in KINDS {
                for (acceptor, accept) in KINDS {
                    let [first, second] = bindings(dial, accept, AUTH, link);
                    assert_eq!(first, second, "{dialer} dials {acceptor} with {link:?}");
                    assert!(seen.insert(first.unwrap()), "two links have the same binding");
                }
            }
        }
    });
}

#[test]
fn a_link_without_a_session_key_has_none() {
    with_watchdog(|| {
        for auth in [format!("{AUTH}\nversion = 1\nmin_version = 1"), "enabled = false".to_owned()] {
            for (kind, open) in KINDS {
                assert_eq!(
                    bindings(open, open, &auth, "sealed = \"off\""),
                    [None; 2],
                    "{kind} with {auth:?}"
                );
            }
        }
    });
}

#[cfg(target_os = "linux")]
mod wiping {
    use std::fs;
    use std::io::{Read, Write};
    use std::net::TcpStream;
    use std::path::Path;

    use replink_tests::alone::alone;
    use replink_tests::links::listen;

    use super::*;
    use crate::{oracle, scan};

    /// Passes on the three frames of a handshake, and saves them in `folder` for the oracle. Returns the
    /// sockets, which must stay open.
    fn relay_handshake(from: &TcpListener, to: &TcpListener, folder: &Path) -> [TcpStream; 2] {
        let sockets = [from.accept().unwrap().0, TcpStream::connect(to.local_addr().unwrap()).unwrap()];
        let mut frames = [[0; 256]; 3];
        for (step, frame) in frames.iter_mut().enumerate() {
            (&sockets[step % 2]).read_exact(frame).unwrap();
            (&sockets[1 - step % 2]).write_all(frame).unwrap();
        }
        fs::write(folder.join("frames"), frames.concat()).unwrap();
        sockets
    }

    /// S-5. Without forward secrecy, the oracle can derive the session key from the secret and the handshake.
    #[test]
    fn an_open_link_keeps_no_session_key() {
        alone(None, || {
            let scanner = scan::Scanner::start();
            let folder = tempfile::tempdir().unwrap();
            let secret = "a-secret-for-the-oracle-32-bytes-or-more";
            fs::write(folder.path().join("cluster.key"), secret).unwrap();
            let config = ClusterFixture::new(2, "")
                .config(&format!("shared_secret = \"{secret}\""), "forward_secrecy = \"off\"");
            let (front, back) = (listen(), listen());
            let scanning = std::sync::Barrier::new(3);
            let found = std::thread::scope(|scope| {
                for (open, replica, listener) in
                    [(open_framed as Open, DIALER, &front), (open_compio, ACCEPTOR, &back)]
                {
                    let (config, scanning) = (&config, &scanning);
                    // The link stays open from before the scan until after it.
                    scope.spawn(move || {
                        open(config, replica, listener, &|_| _ = [scanning.wait(), scanning.wait()]);
                    });
                }
                let _sockets = relay_handshake(&front, &back, folder.path());
                scanning.wait();
                let found = scanner.find(&oracle::ask(folder.path(), "links"));
                scanning.wait();
                found
            });
            let has = |name| found.iter().any(|found| found.name == name);
            assert!(has("control dialer->acceptor"), "the scan misses a key that is in use: {found:#?}");
            assert!(!has("session key"), "{found:#?}");
        });
    }
}
