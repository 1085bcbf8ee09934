//! Tests that a stream that bypasses `cluster.auth.allow` causes a warning.

use std::net::IpAddr;

use replink_tests::links::{ACCEPTOR, AUTH, config_with};
use replink_tests::warnings::Warnings;
use replink_tokio::{Acceptor, StreamEndpoint, accept};
use replink_transport::gate::Terms;
use tokio::io::empty;

use crate::support::{endpoint, run};

fn auth() -> String {
    format!("{AUTH}\nallow = ['192.0.2.1']")
}

/// Returns whether `accept` warns that `allow` is not applied.
async fn warns(accept: impl AsyncFnOnce(StreamEndpoint)) -> bool {
    let endpoint = endpoint(ACCEPTOR, &auth(), "");
    let warnings = Warnings::default();
    let _capture = tracing::subscriber::set_default(warnings.clone());
    accept(endpoint).await;
    warnings.all().iter().any(|warning| warning.contains("cluster.auth.allow"))
}

async fn admit(endpoint: StreamEndpoint, terms: Terms, address: [u8; 4]) {
    let admission = Acceptor::new(endpoint, terms, []).admit(IpAddr::from(address)).unwrap();
    assert!(admission.accept(empty()).await.is_err());
}

#[test]
fn accept_warns_that_it_cannot_apply_allow() {
    run(|| async {
        assert!(warns(async |endpoint| drop(accept(&endpoint, empty()).await)).await);
    });
}

#[test]
fn an_acceptor_warns_only_if_its_terms_admit_an_excluded_address() {
    run(|| async {
        let configured = Terms::from(&config_with(&auth(), "").auth);
        assert!(!warns(|endpoint| admit(endpoint, configured, [192, 0, 2, 1])).await);
        assert!(warns(|endpoint| admit(endpoint, Terms::new(), [192, 0, 2, 2])).await);
    });
}
