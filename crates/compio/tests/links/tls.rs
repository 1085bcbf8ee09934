//! Links inside TLS, and over other streams that buffer their writes.

use std::io;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use compio::io::BufWriter;
use compio::io::compat::AsyncStream;
use compio::net::TcpStream;
use futures_lite::future::zip;
use futures_rustls::rustls::pki_types::{PrivatePkcs8KeyDer, ServerName};
use futures_rustls::rustls::{self, ClientConfig, ConnectionCommon, RootCertStore, ServerConfig};
use replink_compio::{Duplex, LinkEndpoint};
use replink_tests::links::AUTH;
use replink_tests::nodes::ClusterFixture;
use replink_tests::watchdog::{test_deadline, with_watchdog};
use replink_tokio::StreamEndpoint;
use replink_transport::frame::Flags;
use replink_transport::handshake::ChannelBinding;
use replink_transport::{ReplicaId, blocking};

use crate::interop::{accept_on_tokio, echo, on_tokio};
use crate::support::{
    PATIENT, check_echo, endpoint, fit_to_driver, join, next_socket, numbered, on_each_driver, send,
};

#[derive(Clone)]
struct Tls {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl Tls {
    fn new() -> Self {
        let identity = rcgen::generate_simple_self_signed(["replica".to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
        let mut roots = RootCertStore::empty();
        roots.add(identity.cert.der().clone()).unwrap();
        #[expect(deprecated, reason = "aws-lc takes minutes to build")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let client =
            ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
        let client = client.unwrap().with_root_certificates(roots).with_no_client_auth();
        let server = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let server = server
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![identity.cert.der().clone()], key.into());
        Self { client: Arc::new(client), server: Arc::new(server.unwrap()) }
    }

    async fn connect(&self, socket: TcpStream) -> io::Result<Duplex> {
        let connector = futures_rustls::TlsConnector::from(Arc::clone(&self.client));
        let session = connector.connect(name(), Box::pin(AsyncStream::new(socket))).await?;
        let binding = binding(session.get_ref().1)?;
        Ok(Duplex::polled(session).with_binding(binding))
    }

    async fn accept(&self, socket: TcpStream) -> io::Result<Duplex> {
        let acceptor = futures_rustls::TlsAcceptor::from(Arc::clone(&self.server));
        let session = acceptor.accept(Box::pin(AsyncStream::new(socket))).await?;
        let binding = binding(session.get_ref().1)?;
        Ok(Duplex::polled(session).with_binding(binding))
    }
}

fn name() -> ServerName<'static> {
    "replica".try_into().unwrap()
}

fn binding<Data>(session: &ConnectionCommon<Data>) -> io::Result<ChannelBinding> {
    let exported = session.export_keying_material([0; 32], b"EXPORTER-Channel-Binding", None);
    Ok(ChannelBinding::TlsExporter(exported.map_err(io::Error::other)?))
}

#[test]
fn a_framed_link_inside_tls_echoes_frames() {
    on_each_driver(async |_| {
        let kinds = [
            ("", "", false),
            ("", "sealed = \"required\"", true),
            ("version = 1\nmin_version = 1", "", false),
        ];
        for ((auth, link, is_sealed), peer) in kinds.into_iter().flat_map(|kind| [(kind, 0), (kind, 1)]) {
            let fixture = ClusterFixture::new(2, "");
            let config = fixture.config(&format!("{AUTH}\n{auth}"), &format!("{PATIENT}{link}"));
            let tls = Tls::new();
            let peer_endpoint = StreamEndpoint::of(&config, ReplicaId(peer), None, 9).unwrap();
            let echo = on_tokio(echo_inside_tls(peer_endpoint, fixture.listener(1), tls.clone()));

            let own = endpoint(&config, 1 - peer);
            let link = if peer == 0 {
                let socket = next_socket(&fixture).await;
                own.accept_over(socket, async |socket| tls.accept(socket).await).await.unwrap().unwrap()
            } else {
                own.dial_over(ReplicaId(1), [fixture.address(1)], async |socket| tls.connect(socket).await)
                    .await
                    .unwrap()
            };
            assert_eq!(link.peer().flags.contains(Flags::SEALED), is_sealed);
            assert!(own.handle().stats().links[0].is_inside_tls);
            // The session's state cannot leave the thread, and the link is none the worse for the attempt.
            check_echo(link.detach().await.unwrap_err().into_link()).await;
            join(echo).await;
        }
    });
}

#[test]
fn a_link_inside_tls_is_sealed_if_only_the_acceptor_requires_it() {
    on_each_driver(async |_| {
        let fixture = ClusterFixture::new(2, "");
        let tls = Tls::new();
        let zero = endpoint(&fixture.config(AUTH, ""), 0);
        let one = endpoint(&fixture.config(AUTH, "sealed = \"required\""), 1);
        let dialing = async {
            let connect = async |socket| tls.connect(socket).await;
            zero.dial_over(ReplicaId(1), [fixture.address(1)], connect).await.unwrap()
        };
        let accepting = async {
            let accept = async |socket| tls.accept(socket).await;
            one.accept_over(next_socket(&fixture).await, accept).await.unwrap_err();
            one.accept_over(next_socket(&fixture).await, accept).await.unwrap().unwrap()
        };
        let (dialed, accepted) = Box::pin(zip(dialing, accepting)).await;
        assert!(dialed.peer().flags.contains(Flags::SEALED));
        assert!(accepted.peer().flags.contains(Flags::SEALED));
    });
}

async fn echo_inside_tls(endpoint: StreamEndpoint, listener: std::net::TcpListener, tls: Tls) {
    if endpoint.endpoint().local().replica == ReplicaId(0) {
        let socket = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let session = tokio_rustls::TlsConnector::from(tls.client).connect(name(), socket).await.unwrap();
        let binding = binding(session.get_ref().1).unwrap();
        echo(replink_tokio::initiate_bound(&endpoint, session, binding, ReplicaId(1)).await.unwrap()).await;
    } else {
        let socket = accept_on_tokio(listener).await;
        let session = tokio_rustls::TlsAcceptor::from(tls.server).accept(socket).await.unwrap();
        let binding = binding(session.get_ref().1).unwrap();
        echo(replink_tokio::accept_bound(&endpoint, session, binding).await.unwrap()).await;
    }
}

fn endpoints(fixture: &ClusterFixture) -> [LinkEndpoint; 2] {
    let config = fixture.config(AUTH, PATIENT);
    [0, 1].map(|replica| endpoint(&config, replica))
}

/// A proxy that terminates TLS gives the two ends different bindings.
#[test]
fn ends_with_different_bindings_do_not_link() {
    on_each_driver(async |_| {
        let fixture = ClusterFixture::new(2, "");
        let [zero, one] = endpoints(&fixture);
        let bound = |socket: TcpStream, byte| {
            Duplex::from(socket).with_binding(ChannelBinding::TlsExporter([byte; 32]))
        };
        let dialing = zero.dial_over(ReplicaId(1), [fixture.address(1)], async |socket| Ok(bound(socket, 1)));
        let accepting = async { one.accept(bound(next_socket(&fixture).await, 2)).await };
        let (dialed, accepted) = zip(dialing, accepting).await;
        assert!(dialed.is_err() && accepted.is_err(), "{dialed:?}, {accepted:?}");
    });
}

#[test]
fn a_stream_that_buffers_is_flushed() {
    on_each_driver(async |_| {
        let fixture = ClusterFixture::new(2, "");
        let [zero, one] = endpoints(&fixture);
        let buffered = |socket: TcpStream| (socket.clone(), BufWriter::new(socket));
        let socket = TcpStream::connect(fixture.address(1)).await.unwrap();
        let accepting = async { one.accept(buffered(next_socket(&fixture).await)).await };
        let (dialed, accepted) = zip(zero.initiate(buffered(socket), ReplicaId(1)), accepting).await;
        let dialed = dialed.unwrap();
        let mut accepted = accepted.unwrap().unwrap();
        for number in 0..8 {
            send(&dialed.sender(), numbered(number)).await;
            assert!(accepted.receive().await.unwrap() == numbered(number));
        }
        dialed.close().await.unwrap();
    });
}

#[test]
fn a_runtime_that_is_dropped_closes_the_socket_beneath_a_session() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let config = fixture.config(AUTH, PATIENT);
        let peer = config.endpoint(ReplicaId(0), None, 9).unwrap();
        let address = fixture.address(1);
        let dialer = thread::spawn(move || {
            let link = blocking::connect(&peer, ReplicaId(1).into(), &[address], test_deadline()).unwrap();
            blocking::keep_alive(link, &peer).unwrap().1.receive().map(drop)
        });
        let runtime = compio::runtime::Runtime::new().unwrap();
        runtime.block_on(async {
            // This is the layer that a TLS session has between itself and the socket.
            let stream = Duplex::polled(Box::pin(AsyncStream::new(next_socket(&fixture).await)));
            let mut link = endpoint(&config, 1).accept(stream).await.unwrap().unwrap();
            compio::runtime::spawn(async move { link.receive().await }).detach();
            compio::time::sleep(Duration::from_millis(50)).await;
        });
        drop(runtime);
        assert!(dialer.join().unwrap().is_err());
    });
}

/// A server may connect on one thread, and set up TLS on another.
#[test]
fn a_socket_that_the_server_has_connected_gets_its_options_beneath_tls() {
    on_each_driver(async |_| {
        let fixture = ClusterFixture::new(2, "");
        let config = fixture.config(AUTH, &format!("{PATIENT}receive_buffer_size = \"24KiB\""));
        let [zero, one] = [0, 1].map(|replica| endpoint(&config, replica));
        let tls = Tls::new();
        let connected = std::net::TcpStream::connect(fixture.address(1)).unwrap();
        let duplicate = socket2::Socket::from(connected.try_clone().unwrap());
        let size_before = duplicate.recv_buffer_size().unwrap();
        let socket = TcpStream::from_std(fit_to_driver(connected)).unwrap();
        let peer = ReplicaId(1);
        let dialing = zero.initiate_over(socket, peer, async |socket| tls.connect(socket).await);
        let accepting = async {
            one.accept_over(next_socket(&fixture).await, async |socket| tls.accept(socket).await).await
        };
        let (dialed, accepted) = zip(dialing, accepting).await;
        let dialed = dialed.unwrap();
        assert!(duplicate.keepalive().unwrap() && duplicate.tcp_nodelay().unwrap());
        assert!(duplicate.recv_buffer_size().unwrap() < size_before);
        send(&dialed.sender(), numbered(1)).await;
        assert!(accepted.unwrap().unwrap().receive().await.unwrap() == numbered(1));
    });
}
