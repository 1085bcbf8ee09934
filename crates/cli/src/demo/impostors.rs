//! Shows that a replica rejects three unauthorized clients.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use replink_transport::blocking;
use replink_transport::config::Config;
use replink_transport::exchange::DialFailure;
use replink_transport::frame::{Challenge, Command, GenericHeader, HEADER_SIZE, ReplicaId, Status};
use replink_transport::handshake::{DialError, DialTarget, cluster_id};
use replink_transport::incarnation;

use super::cluster::{Cluster, NAME};
use super::error::DemoError;
use super::protocol::RELEASE;
use crate::keygen;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Connects each impostor to replica 1. Returns one line per rejection, or an error if an impostor was not
/// rejected as expected.
pub(super) fn try_all(cluster: &Cluster) -> Result<Vec<String>, DemoError> {
    let other_key = keygen::generate()?;
    let without_key = cluster.toml(NAME, &format!("shared_secret = \"{}\"", *other_key));
    let other_name = cluster.toml("another-cluster", "shared_secret_file = \"cluster.key\"");
    Ok(vec![
        handshake("an impostor without the key", cluster, &without_key, Status::UNKNOWN_KEY)?,
        handshake("a replica of another cluster", cluster, &other_name, Status::CLUSTER_MISMATCH)?,
        prepare_without_handshake(cluster)?,
    ])
}

/// Dials replica 1 as replica 0, using the configuration `toml`, and expects a reject with the `expected`
/// status.
fn handshake(
    impostor: &'static str,
    cluster: &Cluster,
    toml: &str,
    expected: Status,
) -> Result<String, DemoError> {
    let unexpected = |what: String| DemoError::Impostor { impostor, what };
    let path = cluster.directory().join("impostor.toml");
    let config =
        Config::parse(toml, &path, &WithoutEnvironment).map_err(|errors| unexpected(errors.to_string()))?;
    let incarnation = incarnation().map_err(|error| unexpected(error.to_string()))?;
    let endpoint =
        config.endpoint(ReplicaId(0), RELEASE, incarnation).map_err(|error| unexpected(error.to_string()))?;
    let target = DialTarget::new(ReplicaId(1));
    let deadline = Instant::now() + TIMEOUT;
    match blocking::connect(&endpoint, target, &[cluster.address(1)], deadline) {
        Err(DialFailure::Handshake(DialError::Rejected(reject))) if reject.status == expected => {
            Ok(format!("{impostor} was rejected: {}", reject.status))
        }
        Err(error) => Err(unexpected(error.to_string())),
        Ok(_) => Err(unexpected("it was accepted".to_owned())),
    }
}

/// Sends a Prepare with the correct cluster ID but no handshake, and expects a reject.
fn prepare_without_handshake(cluster: &Cluster) -> Result<String, DemoError> {
    let impostor = "a Prepare without a handshake";
    let unexpected = |what: String| DemoError::Impostor { impostor, what };
    let body = b"not from a replica";
    let prepare = GenericHeader::new(cluster_id(NAME), Command::PREPARE, body.len());
    let answer = exchange(cluster.address(1), &[&prepare.bytes()[..], body].concat(), TIMEOUT)
        .map_err(|error| unexpected(error.to_string()))?;
    match Challenge::parse(&answer) {
        Ok(reject) if reject.fields().status == Status::UNKNOWN_COMMAND => {
            Ok(format!("{impostor} was rejected: {}", reject.fields().status))
        }
        Ok(other) => Err(unexpected(format!("it was answered with {}", other.fields().status))),
        Err(error) => Err(unexpected(error.to_string())),
    }
}

/// Sends `bytes`, then reads exactly one frame followed by the end of the stream.
fn exchange(address: SocketAddr, bytes: &[u8], timeout: Duration) -> std::io::Result<[u8; HEADER_SIZE]> {
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.write_all(bytes)?;
    let deadline = Instant::now() + timeout;
    let mut answer = Vec::new();
    let mut buffer = [0; HEADER_SIZE];
    // `read_exact` would begin its wait again after each signal.
    while answer.len() <= HEADER_SIZE {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(ErrorKind::TimedOut.into());
        }
        stream.set_read_timeout(Some(left))?;
        match stream.read(&mut buffer) {
            Ok(0) => return answer.try_into().map_err(|_| ErrorKind::UnexpectedEof.into()),
            Ok(len) => answer.extend(&buffer[..len]),
            Err(error) if matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => {}
            Err(error) => return Err(error),
        }
    }
    Err(std::io::Error::other("the reject was followed by more data"))
}

/// Reads secret files but hides the environment, which may hold the secret of a real cluster.
struct WithoutEnvironment;

impl replink_transport::config::Sources for WithoutEnvironment {
    fn environment(&self, _: &str) -> Option<zeroize::Zeroizing<Vec<u8>>> {
        None
    }

    fn secret_file(
        &self,
        path: &Path,
    ) -> Result<zeroize::Zeroizing<Vec<u8>>, replink_transport::config::SecretFileError> {
        replink_transport::config::SystemSources.secret_file(path)
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use replink_tests::alone::alone;
    use replink_tests::process::throttled;

    use super::*;

    #[test]
    fn a_throttled_demo_gives_up_on_a_silent_replica() {
        alone(None, || {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            let answer = throttled(move || exchange(address, b"hello", Duration::from_secs(1)));
            assert_eq!(answer.unwrap_err().kind(), ErrorKind::TimedOut);
        });
    }
}
