//! Fetches a metrics page over HTTP, within limits on time and size.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use http_body_util::{BodyExt, Empty};
use hyper::body::{Body, Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, CONNECTION, HOST};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use replink_transport::connecting;
use replink_transport::internals::is_undialable;
use thiserror::Error;
use tokio::net::{TcpSocket, TcpStream};
use tokio::runtime::Builder;
use tokio::time::{Instant, timeout, timeout_at};

use super::replica_metrics::{Collector, ReplicaMetrics, TooMany};
use super::text_format::{FormatError, Parser};
use crate::address::MetricsUrl;
use crate::dns;

/// The time limit for connecting and reading the page. DNS resolution has a separate limit.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The size limit of a page, which is enough for tens of thousands of links.
const PAGE_BYTES_MAX: u64 = 64 << 20;

/// The media type of the Prometheus text format.
const TEXT_FORMAT: &str = "text/plain;version=0.0.4";

/// The replica port takes a request for the start of a Hello, so it stays silent and then closes the
/// connection.
const PORT_HINT: &str = "is this the metrics port, rather than the replica port?";

/// The reason why a scrape failed.
#[derive(Error, Debug)]
pub(crate) enum ScrapeError {
    #[error("can't resolve the host name: {0}")]
    Name(io::Error),
    #[error(
        "can't connect ({0}); does the replica serve its metrics on this address, as with serve --metrics?"
    )]
    Connect(io::Error),
    #[error(
        "no answer within {}s; {PORT_HINT} If so, the process is stalled, or a firewall drops the traffic",
        TIMEOUT.as_secs()
    )]
    TimedOut,
    #[error("not a replica's metrics: {0}; {PORT_HINT}")]
    NotHttp(hyper::Error),
    #[error("not a replica's metrics: {path} is {status}")]
    Status { path: String, status: StatusCode },
    #[error("not a replica's metrics: {0}")]
    Format(#[from] FormatError),
    #[error("not a replica's metrics: there is no replink_build_info")]
    Foreign,
    #[error("the response was cut off: {0}")]
    Truncated(hyper::Error),
    #[error("the page is larger than {max} MiB", max = PAGE_BYTES_MAX >> 20)]
    TooLarge,
    #[error(transparent)]
    TooMany(#[from] TooMany),
    #[error("can't send the request: {0}")]
    System(io::Error),
}

/// Fetches the metrics of the replica at `url`.
pub(crate) fn scrape(url: &MetricsUrl) -> Result<ReplicaMetrics, ScrapeError> {
    let mut addresses = dns::resolve(&url.address).map_err(ScrapeError::Name)?;
    // A wildcard is the listen address of a replica on this machine.
    if addresses.iter().all(|address| address.ip().is_unspecified()) {
        let loopback = [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()];
        addresses = loopback.map(|ip| SocketAddr::new(ip, url.address.port())).into();
    }
    let runtime = Builder::new_current_thread().enable_io().enable_time().build();
    runtime.map_err(ScrapeError::System)?.block_on(async {
        let deadline = Instant::now() + TIMEOUT;
        let body = timeout_at(deadline, request(url, &addresses, deadline)).await;
        read_page(body.map_err(|_| ScrapeError::TimedOut)??, deadline).await
    })
}

/// Sends the request and returns the body of a successful response.
async fn request(
    url: &MetricsUrl,
    addresses: &[SocketAddr],
    deadline: Instant,
) -> Result<Incoming, ScrapeError> {
    let stream = connect(addresses, deadline).await?;
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(ScrapeError::NotHttp)?;
    tokio::spawn(connection);
    let request = Request::get(url.path.as_str())
        .header(HOST, url.address.to_string())
        .header(ACCEPT, TEXT_FORMAT)
        .header(CONNECTION, "close")
        .body(Empty::<Bytes>::new())
        .map_err(|error| ScrapeError::System(io::Error::other(error)))?;
    let response = sender.send_request(request).await.map_err(ScrapeError::NotHttp)?;
    match response.status() {
        StatusCode::OK => Ok(response.into_body()),
        status => Err(ScrapeError::Status { path: url.path.to_string(), status }),
    }
}

/// Parses `body` as it arrives.
async fn read_page(mut body: Incoming, mut deadline: Instant) -> Result<ReplicaMetrics, ScrapeError> {
    if body.size_hint().lower() > PAGE_BYTES_MAX {
        return Err(ScrapeError::TooLarge);
    }
    let (mut parser, mut collector, mut size) = (Parser::default(), Collector::default(), 0);
    let mut feed =
        |chunk: &[u8]| parser.feed(chunk, |sample| collector.add(sample).map_err(ScrapeError::from));
    while let Some(frame) = timeout_at(deadline, body.frame()).await.map_err(|_| ScrapeError::TimedOut)? {
        // The other kind of frame is HTTP trailers.
        let Ok(chunk) = frame.map_err(ScrapeError::Truncated)?.into_data() else { continue };
        size += chunk.len() as u64;
        if size > PAGE_BYTES_MAX {
            return Err(ScrapeError::TooLarge);
        }
        // Parsing time is not the replica's fault. The size limit bounds it.
        let started = Instant::now();
        feed(&chunk)?;
        deadline += started.elapsed();
    }
    feed(b"\n")?;
    collector.finish().ok_or(ScrapeError::Foreign)
}

/// Connects to the first address that accepts. Each attempt gets an equal share of the remaining time.
async fn connect(addresses: &[SocketAddr], deadline: Instant) -> Result<TcpStream, ScrapeError> {
    let mut failures = Vec::new();
    for (tried, &address) in addresses.iter().enumerate() {
        let left = deadline.saturating_duration_since(Instant::now());
        let share = left / u32::try_from(addresses.len() - tried).unwrap_or(u32::MAX);
        match timeout(share, connect_to(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => failures.push(error),
            Err(_) => failures.push(io::ErrorKind::TimedOut.into()),
        }
    }
    let failure = failures.into_iter().max_by_key(detail_rank);
    Err(ScrapeError::Connect(failure.unwrap_or_else(|| io::ErrorKind::TimedOut.into())))
}

/// Dials as a link does, because a firewall may open the metrics port only to the replicas' stable addresses.
async fn connect_to(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = connecting::socket(address, None)?;
    socket.set_nonblocking(true)?;
    let stream = TcpSocket::from_std_stream(socket).connect(address).await?;
    connecting::confirm(&stream)?;
    Ok(stream)
}

/// Ranks a failed connect by how much it reveals about the replica.
fn detail_rank(failure: &io::Error) -> u8 {
    match failure.kind() {
        _ if is_undialable(failure) => 0,
        io::ErrorKind::TimedOut => 1,
        _ => 2,
    }
}
