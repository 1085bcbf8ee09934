//! Tests that a bound link works over a direct TLS session and fails through a relay that terminates TLS.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::assert_matches;
use std::net::{Ipv4Addr, SocketAddr};
use std::process;

use channel_binding::tls::{self, Identity, Stream};
use channel_binding::{Failure, binding, endpoint};
use replink_tokio::transport::exchange::{AcceptFailure, DialFailure, StreamError};
use replink_tokio::transport::frame::{Command, GenericHeader, Status};
use replink_tokio::transport::handshake::{ChannelBinding, DialError};
use replink_tokio::{FramedLink, ReplicaId, accept_bound, initiate_bound};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

const SECRET: &[u8] = b"a-secret-for-tests-32-bytes-or-more";

type Outcome = Result<FramedLink<Stream>, Failure>;

/// Starts replica 2, which accepts one connection. With `bound`, it uses the channel binding.
async fn acceptor(identity: &Identity, bound: bool) -> (SocketAddr, JoinHandle<Outcome>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = identity.server();
    let accepting = tokio::spawn(async move {
        let stream = tls::accept(listener.accept().await?.0, server).await?;
        let binding = if bound { binding(&stream)? } else { ChannelBinding::None };
        let endpoint = endpoint(2, SECRET)?;
        Ok(accept_bound(&endpoint, stream, binding).await?)
    });
    (address, accepting)
}

/// Dials as replica 0. With `bound`, it uses the channel binding.
async fn dial(address: SocketAddr, trusted: &[&Identity], bound: bool) -> Outcome {
    let stream = tls::connect(TcpStream::connect(address).await?, tls::client(trusted)?).await?;
    let binding = if bound { binding(&stream)? } else { ChannelBinding::None };
    Ok(initiate_bound(&endpoint(0, SECRET)?, stream, binding, ReplicaId(2)).await?)
}

/// Starts a relay that terminates TLS towards both ends, and forwards everything. Returns its address.
async fn relay(identity: &Identity, to: SocketAddr, trusted: &Identity) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = identity.server();
    let client = tls::client(&[trusted]).unwrap();
    tokio::spawn(async move {
        // Connect first, so that the acceptor does not wait forever if a handshake fails.
        let socket = TcpStream::connect(to).await.unwrap();
        let mut acceptor = tls::connect(socket, client).await.unwrap();
        let mut dialer = tls::accept(listener.accept().await.unwrap().0, server).await.unwrap();
        // An end that refuses the other drops its connection, which is an error here.
        let _ = copy_bidirectional(&mut dialer, &mut acceptor).await;
    });
    address
}

async fn assert_carries(from: &mut FramedLink<Stream>, to: &mut FramedLink<Stream>, body: Vec<u8>) {
    let header = GenericHeader::new(from.cluster(), Command::PREPARE, body.len());
    let (sent, received) = tokio::join!(from.send(&header, body.clone()), to.receive());
    sent.unwrap();
    assert_eq!(received.unwrap().body(), body);
}

async fn assert_exchange(dialed: Outcome, accepted: Outcome) {
    let mut dialed = dialed.unwrap();
    let mut accepted = accepted.unwrap();
    assert_eq!((dialed.peer().replica, accepted.peer().replica), (ReplicaId(2), ReplicaId(0)));
    assert_carries(&mut dialed, &mut accepted, b"there".to_vec()).await;
    assert_carries(&mut accepted, &mut dialed, vec![7; 50_000]).await;
}

/// Asserts that the dialer detected the wrong MAC and that the acceptor never received a Finish.
fn assert_dialer_refuses(dialed: Outcome, accepted: Outcome) {
    let dialed = dialed.unwrap_err();
    let failure = dialed.downcast_ref::<DialFailure>();
    assert_matches!(failure, Some(DialFailure::Handshake(DialError::Mac)), "{dialed}");
    assert_eq!(DialError::Mac.status(), Some(Status::MAC_MISMATCH));
    let accepted = accepted.unwrap_err();
    let failure = accepted.downcast_ref::<AcceptFailure>();
    assert_matches!(
        failure,
        Some(AcceptFailure::Stream(StreamError::Closed { .. } | StreamError::Io { .. })),
        "{accepted}"
    );
}

#[tokio::test]
async fn direct_session_links() {
    let identity = Identity::generate().unwrap();
    let (address, accepting) = acceptor(&identity, true).await;
    let dialed = dial(address, &[&identity], true).await;
    assert_exchange(dialed, accepting.await.unwrap()).await;
}

#[tokio::test]
async fn relay_that_terminates_tls_is_detected() {
    let identity = Identity::generate().unwrap();
    let relay_identity = Identity::generate().unwrap();
    let (address, accepting) = acceptor(&identity, true).await;
    let address = relay(&relay_identity, address, &identity).await;
    // The worst case: the dialer also trusts the relay's certificate.
    let dialed = dial(address, &[&identity, &relay_identity], true).await;
    assert_dialer_refuses(dialed, accepting.await.unwrap());
}

/// The control for the test above: it is the binding that detects the relay.
#[tokio::test]
async fn relay_goes_undetected_without_a_binding() {
    let identity = Identity::generate().unwrap();
    let relay_identity = Identity::generate().unwrap();
    let (address, accepting) = acceptor(&identity, false).await;
    let address = relay(&relay_identity, address, &identity).await;
    let dialed = dial(address, &[&relay_identity], false).await;
    assert_exchange(dialed, accepting.await.unwrap()).await;
}

#[tokio::test]
async fn binding_only_at_the_acceptor_is_refused() {
    let identity = Identity::generate().unwrap();
    let (address, accepting) = acceptor(&identity, true).await;
    let dialed = dial(address, &[&identity], false).await;
    assert_dialer_refuses(dialed, accepting.await.unwrap());
}

/// The acceptor then requires sealing, which a dialer inside TLS does not offer.
#[tokio::test]
async fn binding_only_at_the_dialer_is_refused() {
    let identity = Identity::generate().unwrap();
    let (address, accepting) = acceptor(&identity, false).await;
    let error = dial(address, &[&identity], true).await.unwrap_err().to_string();
    assert!(error.contains("both bind the handshake"), "{error}");
    accepting.await.unwrap().unwrap_err();
}

/// TLS itself stops a relay whose certificate the dialer does not trust.
#[tokio::test]
async fn untrusted_certificate_fails_the_tls_handshake() {
    let identity = Identity::generate().unwrap();
    let other_identity = Identity::generate().unwrap();
    let (address, accepting) = acceptor(&identity, true).await;
    assert!(dial(address, &[&other_identity], true).await.is_err());
    assert!(accepting.await.unwrap().is_err());
}

#[test]
fn the_example_runs() {
    let output = process::Command::new(env!("CARGO_BIN_EXE_channel-binding")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8(output.stdout).unwrap().contains("reply: hello inside of TLS, and back"));
}
