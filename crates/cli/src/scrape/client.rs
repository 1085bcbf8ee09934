//! One request for `/metrics`, with a limit for all that it takes.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, CONNECTION, HOST};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use replink_transport::config::Address;
use thiserror::Error;
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::time::timeout;

use super::Samples;
use super::text_format::InvalidLine;
use crate::dns::look_up;

/// Longest page that is read: that of a replica with more links than there are.
const PAGE_BYTES_MAX: usize = 64 << 20;

/// What a page of ours is, and what others who know the format give for it.
const TEXT_FORMAT: &str = "text/plain;version=0.0.4";

/// Why there is no answer. Each says what to look at.
#[derive(Error, Debug)]
pub(crate) enum ScrapeError {
    #[error("its name can't be looked up: {0}")]
    Name(io::Error),
    #[error("nobody answers ({0}): is the replica running, and with serve --metrics at this address?")]
    Connect(io::Error),
    #[error("no answer within {}s: the process hangs, or a firewall is in between", .0.as_secs_f64())]
    TimedOut(Duration),
    #[error("what answers is no replica's metrics: {0}")]
    NotHttp(hyper::Error),
    #[error("what answers is no replica's metrics: /metrics is {0}")]
    Status(StatusCode),
    #[error("what answers is no replica's metrics: {0}")]
    Format(#[from] InvalidLine),
    #[error("what answers is no replica's metrics: the page is not UTF-8 text")]
    NotText,
    #[error("what answers is no replica's metrics: there is no replink_build_info")]
    Foreign,
    #[error("the answer broke off or is above {max} MiB: {0}", max = PAGE_BYTES_MAX >> 20)]
    Page(Box<dyn std::error::Error + Send + Sync>),
    #[error("can't ask: {0}")]
    System(io::Error),
}

/// What the replica at `address` says of itself, within `patience`; the look-up of a name has its own time.
pub(crate) fn scrape(address: &Address, patience: Duration) -> Result<Samples, ScrapeError> {
    let addresses = match look_up(std::slice::from_ref(address)).pop().flatten() {
        Some(Ok(addresses)) if !addresses.is_empty() => addresses,
        Some(Ok(_)) => return Err(ScrapeError::Name(io::Error::other("it stands for no address"))),
        Some(Err(error)) => return Err(ScrapeError::Name(error)),
        None => return Err(ScrapeError::Name(io::ErrorKind::TimedOut.into())),
    };
    let runtime = Builder::new_current_thread().enable_io().enable_time().build();
    let runtime = runtime.map_err(ScrapeError::System)?;
    let page = runtime.block_on(async {
        timeout(patience, page(address, &addresses, patience))
            .await
            .unwrap_or(Err(ScrapeError::TimedOut(patience)))
    })?;
    let samples = std::str::from_utf8(&page).map_err(|_| ScrapeError::NotText)?.parse::<Samples>()?;
    let is_replica = samples.all("replink_build_info").next().is_some();
    is_replica.then_some(samples).ok_or(ScrapeError::Foreign)
}

async fn page(name: &Address, addresses: &[SocketAddr], patience: Duration) -> Result<Bytes, ScrapeError> {
    let stream = connect(addresses, Instant::now() + patience).await?;
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(ScrapeError::NotHttp)?;
    tokio::spawn(connection);
    let request = Request::get("/metrics")
        .header(HOST, name.to_string())
        .header(ACCEPT, TEXT_FORMAT)
        .header(CONNECTION, "close")
        .body(Empty::<Bytes>::new())
        .map_err(|error| ScrapeError::System(io::Error::other(error)))?;
    let response = sender.send_request(request).await.map_err(ScrapeError::NotHttp)?;
    if response.status() != StatusCode::OK {
        return Err(ScrapeError::Status(response.status()));
    }
    let body = Limited::new(response.into_body(), PAGE_BYTES_MAX).collect().await;
    body.map(http_body_util::Collected::to_bytes).map_err(ScrapeError::Page)
}

/// The first of the addresses that takes a connection; each has its share of the time.
async fn connect(addresses: &[SocketAddr], deadline: Instant) -> Result<TcpStream, ScrapeError> {
    let mut failure = io::Error::from(io::ErrorKind::TimedOut);
    for (tried, &address) in addresses.iter().enumerate() {
        let left = deadline.saturating_duration_since(Instant::now());
        let share = left / u32::try_from(addresses.len() - tried).unwrap_or(u32::MAX);
        match timeout(share, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => failure = error,
            Err(_) => {}
        }
    }
    Err(ScrapeError::Connect(failure))
}
