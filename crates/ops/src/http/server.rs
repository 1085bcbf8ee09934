//! A small single-threaded HTTP server for `/metrics`, `/healthz` and `/readyz`.

use std::collections::VecDeque;
use std::net::TcpListener as StandardListener;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, io};

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use prometheus_client::encoding::prometheus_text;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

/// The most concurrent connections. A new connection evicts the oldest, so idle clients cannot lock out a
/// scraper. A real request is answered long before its connection becomes the oldest.
const CONNECTIONS_MAX: usize = 256;

/// The time limit of a connection, which carries a single request.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(5);

/// How long to sleep after `accept` failed.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The minimum interval between warnings about `accept` failures.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// The size limit of a request's head, in bytes.
const HEAD_MAX: usize = 8 * 1024;

const PLAIN_TYPE: &str = "text/plain; charset=utf-8";

/// Supplies the content of the three routes.
pub(super) trait Pages: Send + Sync + 'static {
    /// Returns the body of `/metrics`. Only a collector of the application's can fail.
    fn metrics(&self) -> Result<String, fmt::Error>;
    /// Returns the result of `/healthz`. The error is the body of the 503 response.
    fn healthy(&self) -> Result<(), String>;
    /// Returns the result of `/readyz`. The error is the body of the 503 response.
    fn ready(&self) -> Result<(), String>;
}

/// A bound listener and its runtime. All descriptors are allocated up front, so the server keeps working when
/// the process runs out of them.
#[derive(Debug)]
pub(super) struct Server {
    listener: TcpListener,
    /// A reserved descriptor, closed when `accept` fails so that a health check can still connect.
    spare: OwnedFd,
    runtime: PrivateRuntime,
}

impl Server {
    pub(super) fn new(listener: StandardListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let runtime = Builder::new_current_thread().enable_io().enable_time().build()?;
        let listener = {
            let _entered = runtime.enter();
            TcpListener::from_std(listener)
        };
        let runtime = PrivateRuntime(Some(runtime));
        let listener = listener?;
        let spare = reserve_descriptor(&listener)?;
        Ok(Self { listener, spare, runtime })
    }

    /// Serves on the calling thread until the sender of `stopped` is dropped.
    pub(super) fn serve(self, pages: Arc<impl Pages>, stopped: oneshot::Receiver<()>) {
        let Self { listener, spare, mut runtime } = self;
        let (listener, spare) = (Arc::new(listener), Arc::new(Mutex::new(Some(spare))));
        if let Some(runtime) = runtime.0.take() {
            runtime.spawn(async move { accept_all(&listener, &spare, &pages).await });
            let _ = runtime.block_on(stopped);
        }
    }
}

/// A runtime that may be dropped in an async caller, where dropping a plain [`Runtime`] panics.
#[derive(Debug)]
struct PrivateRuntime(Option<Runtime>);

impl Drop for PrivateRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// The reserved descriptor, or `None` while a connection uses its slot.
type Spare = Arc<Mutex<Option<OwnedFd>>>;

/// Reserves a descriptor by duplicating the listener's.
fn reserve_descriptor(listener: &TcpListener) -> io::Result<OwnedFd> {
    listener.as_fd().try_clone_to_owned()
}

fn restore(spare: &Spare, listener: &TcpListener) {
    let mut spare = spare.lock().unwrap_or_else(PoisonError::into_inner);
    *spare = spare.take().or_else(|| reserve_descriptor(listener).ok());
}

async fn accept_all(listener: &Arc<TcpListener>, spare: &Spare, pages: &Arc<impl Pages>) -> ! {
    let (mut open, mut warned) = (VecDeque::<AbortHandle>::new(), None::<Instant>);
    let release_spare = || spare.lock().unwrap_or_else(PoisonError::into_inner).take().is_some();
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(_) if release_spare() => continue,
            Err(error) => {
                if warned.is_none_or(|warned| warned.elapsed() >= WARN_INTERVAL) {
                    tracing::warn!("metrics: can't accept connections: {error}");
                    warned = Some(Instant::now());
                }
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        open.retain(|connection| !connection.is_finished());
        if open.len() >= CONNECTIONS_MAX
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }
        restore(spare, listener);
        let (listener, spare, pages) = (Arc::clone(listener), Arc::clone(spare), Arc::clone(pages));
        let task = async move {
            serve_connection(stream, pages).await;
            // Reserve the freed descriptor again before a link takes it.
            restore(&spare, &listener);
        };
        open.push_back(tokio::spawn(task).abort_handle());
    }
}

/// Answers one request and closes the connection.
async fn serve_connection(stream: TcpStream, pages: Arc<impl Pages>) {
    let service = service_fn(|request: Request<Incoming>| {
        let answer = answer(request.method(), request.uri().path(), &*pages);
        async { Ok::<_, !>(answer) }
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .half_close(true)
        .max_buf_size(HEAD_MAX)
        .serve_connection(TokioIo::new(stream), service);
    if let Ok(Err(error)) = timeout(CONNECTION_TIME_MAX, connection).await {
        tracing::debug!("metrics: {error}");
    }
}

fn answer(method: &Method, path: &str, pages: &impl Pages) -> Response<Full<Bytes>> {
    let page: fn(&_) -> _ = match path {
        "/metrics" => |pages| match Pages::metrics(pages) {
            Ok(text) => response(StatusCode::OK, prometheus_text::CONTENT_TYPE, text),
            Err(_) => {
                response(StatusCode::INTERNAL_SERVER_ERROR, PLAIN_TYPE, "a collector failed\n".to_owned())
            }
        },
        "/healthz" => |pages| check_response(Pages::healthy(pages)),
        "/readyz" => |pages| check_response(Pages::ready(pages)),
        _ => return response(StatusCode::NOT_FOUND, PLAIN_TYPE, String::new()),
    };
    if method != Method::GET && method != Method::HEAD {
        let mut refused = response(StatusCode::METHOD_NOT_ALLOWED, PLAIN_TYPE, String::new());
        refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return refused;
    }
    page(pages)
}

fn check_response(found: Result<(), String>) -> Response<Full<Bytes>> {
    match found {
        Ok(()) => response(StatusCode::OK, PLAIN_TYPE, "ok\n".to_owned()),
        Err(problem) => response(StatusCode::SERVICE_UNAVAILABLE, PLAIN_TYPE, problem + "\n"),
    }
}

fn response(status: StatusCode, kind: &'static str, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io::{Read, Write};
    use std::net::{Shutdown, SocketAddr, TcpStream as Stream};
    use std::thread;

    use replink_tests::descriptors::with_descriptors;

    use super::*;

    struct FixedPages;

    impl Pages for FixedPages {
        fn metrics(&self) -> Result<String, fmt::Error> {
            Ok("a_metric 1\n".to_owned())
        }

        fn healthy(&self) -> Result<(), String> {
            Ok(())
        }

        fn ready(&self) -> Result<(), String> {
            Err("alone".to_owned())
        }
    }

    fn start_server() -> (SocketAddr, oneshot::Sender<()>) {
        let listener = StandardListener::bind("127.0.0.1:0").unwrap();
        let (address, (stop, stopped)) = (listener.local_addr().unwrap(), oneshot::channel());
        let server = Server::new(listener).unwrap();
        thread::spawn(move || server.serve(Arc::new(FixedPages), stopped));
        (address, stop)
    }

    fn connect(address: SocketAddr) -> Stream {
        let stream = Stream::connect(address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        stream
    }

    fn is_open(stream: &Stream) -> bool {
        stream.set_nonblocking(true).unwrap();
        let peeked = stream.peek(&mut [0]);
        stream.set_nonblocking(false).unwrap();
        peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Sends `request` and reads the response until the server closes the connection.
    fn exchange(address: SocketAddr, request: &[u8]) -> String {
        let mut stream = connect(address);
        stream.write_all(request).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let mut answer = String::new();
        let _ = stream.read_to_string(&mut answer);
        answer
    }

    #[test]
    fn only_known_routes_and_valid_requests_are_served() {
        let (address, _stop) = start_server();
        let answer = exchange(address, b"GET /metrics HTTP/1.1\r\nHost: here\r\nAccept: */*\r\n\r\n");
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("HTTP/1.1 200 OK\r\n") && head.contains("version=0.0.4"), "{head}");
        assert!(head.to_lowercase().contains("content-length: 11\r\n"), "{head}");
        assert_eq!(body, "a_metric 1\n");

        let long = [&b"GET /metrics HTTP/1.1\r\nX: "[..], &[b'x'; 2 * HEAD_MAX], b"\r\n\r\n"].concat();
        for (request, status) in [
            (&b"GET /metrics?x=1 HTTP/1.0\r\n\r\n"[..], "200"),
            (b"HEAD /metrics HTTP/1.1\r\n\r\n", "200"),
            (b"GET /healthz HTTP/1.1\r\n\r\n", "200"),
            (b"GET /readyz HTTP/1.1\r\n\r\n", "503"),
            (b"GET / HTTP/1.1\r\n\r\n", "404"),
            (b"GET /metrics/ HTTP/1.1\r\n\r\n", "404"),
            (b"POST /metrics HTTP/1.1\r\nContent-Length: 4\r\n\r\nbody", "405"),
            (b"GET /metrics\r\n\r\n", "400"),
            (b"\xff\xfe\r\n\r\n", "400"),
            (&long, "431"),
        ] {
            let answer = exchange(address, request);
            let shown = String::from_utf8_lossy(&request[..request.len().min(40)]);
            assert_eq!(answer.split(' ').nth(1), Some(status), "{shown}: {answer}");
        }
        assert!(exchange(address, b"GET /readyz HTTP/1.1\r\n\r\n").ends_with("\r\n\r\nalone\n"));
        assert_eq!(exchange(address, b"GET /metrics HTTP/1.1\r\n"), "", "half a request");
    }

    #[test]
    fn idle_connections_are_evicted_and_do_not_block_a_scrape() {
        with_descriptors(2 * (CONNECTIONS_MAX + 100) + 16, || {
            let (address, _stop) = start_server();
            let deadline = Instant::now() + Duration::from_secs(120);
            // Repeat if a stalled machine lets the idle connections time out before the scrape has finished.
            let mut idle = loop {
                let idle: Vec<_> = (0..CONNECTIONS_MAX + 100).map(|_| connect(address)).collect();
                let answer = exchange(address, b"GET /metrics HTTP/1.1\r\n\r\n");
                assert!(answer.ends_with("a_metric 1\n"), "{answer}");
                // The scrape evicts one more connection, so this is the oldest survivor.
                if is_open(&idle[101]) {
                    break idle;
                }
                assert!(Instant::now() < deadline, "scrapes wait for idle connections to time out");
            };
            // The oldest connections were evicted, and the rest time out.
            for connection in &mut idle {
                let read = connection.read(&mut [0]).map_err(|error| error.kind());
                assert_matches!(read, Ok(0) | Err(io::ErrorKind::ConnectionReset));
            }
        });
    }
}
