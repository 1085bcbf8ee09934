//! The manual's configuration for a server such as Apache Iggy at commit cc269ef7.

use std::error::Error;
use std::net::SocketAddr;

use replink_tests::nodes::ClusterFixture;
use replink_transport::frame::{ClusterId, Version};
use replink_transport::handshake::{App, Secret};
use replink_transport::{Command, Config, GenericHeader, ReplicaId};

use crate::support::{endpoint, link, on_each_driver};

/// Builds the configuration from settings that the server has loaded itself, with its own overrides.
fn configure(
    name: &str,
    nodes: &[(u8, SocketAddr)],
    secret: &str,
    previous_secret: Option<&str>,
) -> Result<Config, Box<dyn Error>> {
    let mut builder = Config::builder(name)
        .app(App::new("apache-iggy")?)
        .version(Version::V1)
        .min_version(Version::V1)
        .shared_secret(Secret::new(secret.as_bytes().to_vec())?);
    if let Some(previous) = previous_secret {
        builder = builder.accept_secret(Secret::new(previous.as_bytes().to_vec())?);
    }
    for &(id, address) in nodes {
        builder = builder.node(ReplicaId(id), address);
    }
    Ok(builder.build()?)
}

#[test]
fn frames_pass_only_with_the_clusters_id() {
    on_each_driver(async |_| {
        let fixture = ClusterFixture::new(2, "");
        let nodes = [0, 1].map(|id| (id, fixture.address(id)));
        let previous = Some("another-secret-which-is-as-long-as-it-must-be");
        let config = configure("orders", &nodes, "a-secret-for-tests-32-bytes-or-more", previous).unwrap();
        let zero = endpoint(&config, 0);
        let (dialed, mut accepted) = link(&fixture, &zero, &endpoint(&config, 1)).await;
        assert_eq!((dialed.peer().version, zero.handle().stats().keys.len()), (Version::V1, 2));

        let without_id = GenericHeader::new(ClusterId([0; 16]), Command::PREPARE, 0);
        assert!(dialed.sender().queue(&without_id, "").unwrap_err().is_misuse());
        let header = GenericHeader::new(dialed.cluster(), Command::PREPARE, 0);
        dialed.sender().queue(&header, "").unwrap();
        assert_eq!(accepted.receive().await.unwrap().header, header);
    });
}
