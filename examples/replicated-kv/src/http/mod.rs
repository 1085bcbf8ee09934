//! The HTTP server: the key-value API, the cluster API and the status page.

mod body;
mod cluster;
mod connections;
mod failure;
mod host;
mod keys;

use std::io;
use std::sync::Arc;

use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY};
use axum::response::{Html, IntoResponse};
use axum::routing::{delete, get, post};
use axum::{Router, middleware};
use tokio::net::TcpListener;

use self::connections::Limits;
use crate::readiness::{Readiness, Unavailable};
use crate::status::StatusObserver;
use crate::store::Store;

/// The status page served at `/`. It loads no external resources.
const PAGE: &str = include_str!("page.html");

/// The page's content security policy: inline style and script, and HTTP requests to the replicas.
const PAGE_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; \
    connect-src http:; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The state shared by the handlers.
#[derive(Clone)]
pub(crate) struct Http {
    pub(crate) store: Store,
    pub(crate) observer: StatusObserver,
    pub(crate) readiness: Arc<Readiness>,
}

impl Http {
    /// Returns the store if this replica may serve clients. The `/cluster` routes do not ask, because an
    /// operator needs them to repair a cluster.
    async fn serving_store(&self) -> Result<&Store, Unavailable> {
        self.readiness.admit_request().await?;
        Ok(&self.store)
    }
}

/// Serves clients until `stop` completes, then finishes the requests in flight.
pub(crate) async fn run(
    listener: TcpListener,
    http: Http,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let router = Router::new()
        .route("/", get(page))
        .route("/kv", get(keys::list))
        .route("/kv/", get(keys::empty).put(keys::empty).delete(keys::empty))
        .route("/kv/{*key}", get(keys::get).put(keys::put).delete(keys::delete))
        .route("/cluster", get(cluster::show))
        .route("/cluster/replicas", post(cluster::add))
        .route("/cluster/replicas/{id}", delete(cluster::remove))
        .with_state(http);
    let is_local = listener.local_addr()?.ip().is_loopback();
    let router = if is_local { router.layer(middleware::from_fn(host::only_local)) } else { router };
    connections::serve(listener, router, Limits::for_this_process(), stop).await;
    Ok(())
}

async fn page() -> impl IntoResponse {
    ([(CACHE_CONTROL, "no-cache"), (CONTENT_SECURITY_POLICY, PAGE_POLICY)], Html(PAGE))
}
