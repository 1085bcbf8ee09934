//! The limits of `[cluster.auth]` and the socket options, for clones of an endpoint and for streams that are
//! no socket.

use std::assert_matches;
use std::net::TcpStream;
use std::os::fd::AsFd;

use compio::net::UnixStream;
use futures_lite::future::{poll_once, zip};
use replink_tests::links::AUTH;
use replink_tests::nodes::ClusterFixture;
use replink_tests::warnings::Warnings;
use replink_transport::ReplicaId;
use replink_transport::exchange::{AcceptFailure, StreamError};
use replink_transport::gate::Refused;

use crate::support::{PATIENT, endpoint, fit_to_driver, link, next_socket, on_each_driver};

#[test]
fn an_address_outside_allow_is_closed_unread_also_below_tls() {
    on_each_driver(async |_| {
        let fixture = ClusterFixture::new(2, "");
        let one = endpoint(&fixture.config(AUTH, ""), 1);
        let mut config = fixture.config(AUTH, "");
        config.auth.allow = vec!["192.0.2.0/24".parse().unwrap()];
        let nodes = [0, 1].map(|id| {
            let address = std::net::SocketAddr::from(([192, 0, 2, 1 + id], 7400));
            replink_transport::config::NodeConfig::new(
                ReplicaId(id),
                address,
                replink_transport::mesh::Role::Voter,
            )
        });
        one.reload(&config.with_nodes(nodes).unwrap()).unwrap();

        let _clients = [0, 1].map(|_| TcpStream::connect(fixture.address(1)).unwrap());
        let refused = one.accept(next_socket(&fixture).await).await;
        assert_matches!(refused, Err(AcceptFailure::Refused(Refused::NotAllowed)));
        let refused =
            one.accept_over(next_socket(&fixture).await, async |_| panic!("TLS must not begin")).await;
        assert_matches!(refused, Err(AcceptFailure::Refused(Refused::NotAllowed)));
    });
}

#[test]
fn clones_share_the_limit_on_pending_connections_and_a_dropped_call_frees_its_slot() {
    on_each_driver(async |_| {
        let fixture = ClusterFixture::new(2, "");
        let config = fixture.config(&format!("{AUTH}\nmax_pending_per_address = 1"), PATIENT);
        let one = endpoint(&config, 1);
        let _clients = [0, 1].map(|_| TcpStream::connect(fixture.address(1)).unwrap());
        let mut pending = Box::pin(one.accept(next_socket(&fixture).await));
        assert!(poll_once(&mut pending).await.is_none());
        let refused = one.clone().accept(next_socket(&fixture).await).await;
        assert_matches!(refused, Err(AcceptFailure::Refused(Refused::Address { .. })));
        drop(pending);
        link(&fixture, &endpoint(&config, 0), &one).await;
    });
}

#[test]
fn a_silent_client_times_out_in_the_handshake_and_below_it() {
    on_each_driver(async |_| {
        let fixture = ClusterFixture::new(2, "");
        let mut config = fixture.config(AUTH, "");
        config.auth.handshake_timeout = std::time::Duration::from_millis(100);
        let one = endpoint(&config, 1);
        let _clients = [0, 1].map(|_| TcpStream::connect(fixture.address(1)).unwrap());
        let plain = one.accept(next_socket(&fixture).await).await;
        let wrapped =
            one.accept_over(next_socket(&fixture).await, async |_| std::future::pending().await).await;
        for failure in [plain.unwrap_err(), wrapped.unwrap_err()] {
            assert_matches!(failure, AcceptFailure::Stream(StreamError::TimedOut { .. }));
        }
    });
}

#[test]
fn a_stream_without_an_address_links_and_warns_of_the_limits_that_it_escapes() {
    let fixture = ClusterFixture::new(2, "");
    let config = fixture.config(&format!("{AUTH}\nallow = [\"127.0.0.0/8\"]"), PATIENT);
    let [zero, one] = [0, 1].map(|replica| endpoint(&config, replica));
    let warnings = Warnings::of(|| {
        compio::runtime::Runtime::new().unwrap().block_on(async {
            link(&fixture, &zero, &one).await;
            let (near, far) = std::os::unix::net::UnixStream::pair().unwrap();
            let [near, far] = [near, far].map(|stream| UnixStream::from_std(fit_to_driver(stream)).unwrap());
            let (dialed, accepted) = zip(zero.initiate(near, ReplicaId(1)), one.accept(far)).await;
            let _accepted = accepted.unwrap().unwrap();
            dialed.unwrap().close().await.unwrap();
        });
    });
    assert_matches!(&warnings[..], [only] if only.contains("cluster.auth.allow"), "{warnings:?}");
}

#[test]
fn dialed_and_accepted_sockets_get_the_options() {
    on_each_driver(async |_| {
        let fixture = ClusterFixture::new(2, "");
        let config = fixture.config(AUTH, &format!("{PATIENT}send_buffer_size = \"70KiB\""));
        let check = async |socket: compio::net::TcpStream| {
            let options = socket2::SockRef::from(&socket);
            assert!(options.tcp_nodelay().unwrap() && options.keepalive().unwrap());
            // Linux reports twice the size.
            assert!(
                [70 << 10, 140 << 10].contains(&options.send_buffer_size().unwrap()),
                "{:?}",
                socket.as_fd()
            );
            Ok(socket.into())
        };
        let [zero, one] = [0, 1].map(|replica| endpoint(&config, replica));
        let accepting = async { one.accept_over(next_socket(&fixture).await, check).await };
        let (dialed, accepted) =
            zip(zero.dial_over(ReplicaId(1), [fixture.address(1)], check), accepting).await;
        assert!(dialed.is_ok() && accepted.is_ok());
    });
}
