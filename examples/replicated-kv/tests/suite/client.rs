//! A minimal blocking HTTP client for the tests.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// An HTTP response. `head` is lowercased.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

impl Answer {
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
    patience: Duration,
) -> Result<Answer, Failure> {
    request_for(&address.to_string(), address, method, path, body, patience)
}

/// Like [`request`], with `host` as the `Host` header.
pub(crate) fn request_for(
    host: &str,
    address: SocketAddr,
    method: &str,
    path: &str,
    body: &[u8],
    patience: Duration,
) -> Result<Answer, Failure> {
    let mut stream = TcpStream::connect_timeout(&address, patience).map_err(|_| Failure::NotSent)?;
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    let message = [head.as_bytes(), body].concat();
    let deadline = Instant::now() + patience;
    stream.set_write_timeout(Some(patience)).map_err(|_| Failure::NotSent)?;
    stream.write_all(&message).map_err(|_| Failure::Unknown)?;
    let mut answer = Vec::new();
    let mut piece = [0; 16 * 1024];
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(Failure::Unknown);
        }
        stream.set_read_timeout(Some(left)).map_err(|_| Failure::Unknown)?;
        match stream.read(&mut piece) {
            Ok(0) => break,
            Ok(count) => answer.extend_from_slice(&piece[..count]),
            Err(_) => return Err(Failure::Unknown),
        }
    }
    parse(&answer).ok_or(Failure::Unknown)
}

/// Parses a response, or returns `None` if it is incomplete.
fn parse(answer: &[u8]) -> Option<Answer> {
    let end = answer.windows(4).position(|four| four == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&answer[..end]).ok()?.to_lowercase();
    let body = answer[end + 4..].to_vec();
    let status = head.split(' ').nth(1)?.parse().ok()?;
    let announced = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let whole = announced.is_none_or(|length| length.parse() == Ok(body.len()));
    whole.then_some(Answer { status, head, body })
}
