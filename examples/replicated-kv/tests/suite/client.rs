//! A minimal blocking HTTP client for the tests.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// An HTTP response. `head` is lowercased.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

impl Response {
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// Why there is no response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Failure {
    /// The connection failed, so the request had no effect.
    NotSent,
    /// The request may have taken effect.
    Unknown,
}

/// Sends one request on a new connection.
pub(crate) fn request(
    address: SocketAddr,
    method: &str,
    path: &str,
    body: &[u8],
    timeout: Duration,
) -> Result<Response, Failure> {
    request_with_host(&address.to_string(), address, method, path, body, timeout)
}

/// Like [`request`], with `host` as the `Host` header.
pub(crate) fn request_with_host(
    host: &str,
    address: SocketAddr,
    method: &str,
    path: &str,
    body: &[u8],
    timeout: Duration,
) -> Result<Response, Failure> {
    let mut stream = TcpStream::connect_timeout(&address, timeout).map_err(|_| Failure::NotSent)?;
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    let message = [head.as_bytes(), body].concat();
    let deadline = Instant::now() + timeout;
    stream.set_write_timeout(Some(timeout)).map_err(|_| Failure::NotSent)?;
    stream.write_all(&message).map_err(|_| Failure::Unknown)?;
    let mut response = Vec::new();
    let mut chunk = [0; 16 * 1024];
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(Failure::Unknown);
        }
        stream.set_read_timeout(Some(left)).map_err(|_| Failure::Unknown)?;
        match stream.read(&mut chunk) {
            Ok(0) => break,
            Ok(count) => response.extend_from_slice(&chunk[..count]),
            Err(_) => return Err(Failure::Unknown),
        }
    }
    parse(&response).ok_or(Failure::Unknown)
}

/// Parses a response, or returns `None` if it is incomplete.
fn parse(response: &[u8]) -> Option<Response> {
    let end = response.windows(4).position(|four| four == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&response[..end]).ok()?.to_lowercase();
    let body = response[end + 4..].to_vec();
    let status = head.split(' ').nth(1)?.parse().ok()?;
    let announced = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let complete = announced.is_none_or(|length| length.parse() == Ok(body.len()));
    complete.then_some(Response { status, head, body })
}
