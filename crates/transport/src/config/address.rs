//! [`Address`]: the IP address or host name, and the port, of a replica.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::str::FromStr;
use std::vec;

use thiserror::Error;

use super::reader::{Entry, Reporter};
use crate::debug::debug_as_display;

pub(super) const HINT: &str =
    "must be a host and a port, such as \"10.0.0.1:7400\", \"[fd00::1]:7400\" or \"replica-0.example:7400\"";

const SCOPE_HINT: &str =
    "must name the interface by its number, which \"ip link\" shows, such as \"[fe80::1%2]:7400\"";

/// Parses `entry` as an address, and reports an error if it is not one.
pub(super) fn read(entry: &Entry<'_>) -> Option<Address> {
    let text = entry.string(HINT)?;
    entry.parse_string(hint(text.trim()), Address::from_text)
}

/// Reports a link-local IPv6 `address` without an interface index, which can be neither dialed nor bound.
pub(super) fn check_scope(key: &str, address: Option<&Address>, reporter: &Reporter<'_>) {
    if let Some(Address::Ip(SocketAddr::V6(address))) = address
        && address.ip().is_unicast_link_local()
        && address.scope_id() == 0
    {
        reporter.error(key, "is link-local, and has no interface index", SCOPE_HINT);
    }
}

/// Returns the hint for `text`, which failed to parse as an address.
fn hint(text: &str) -> &'static str {
    let address = text.strip_prefix('[').and_then(|text| text.split_once(']'));
    let scope = address.and_then(|(address, _)| address.split_once('%'));
    match scope {
        Some((address, _)) if address.parse::<Ipv6Addr>().is_ok() => SCOPE_HINT,
        _ => HINT,
    }
}

/// The network address of a replica: an IP address or a host name, and a port.
///
/// A host name is stored unresolved, so that reconnects follow DNS changes. The only way to construct one is
/// to parse it from a string, which validates it.
///
/// A node resolves a name in the background: at startup, on reload, when a link goes down and after a failed
/// dial. It does so at most once per second. If a lookup fails, the previous addresses stay in use. The node
/// tries a name's addresses in turn, starting with the last that worked. They share one `handshake_timeout`.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum Address {
    /// An IP address and a port.
    Ip(SocketAddr),
    /// A host name, in lower case, and a port.
    #[non_exhaustive]
    Name {
        /// The host name.
        host: String,
        /// The port.
        port: u16,
    },
}

/// The error returned when a string is not a host and a port.
#[derive(Error, Clone, Copy, PartialEq, Eq)]
#[error("not a host and a port")]
#[expect(clippy::exhaustive_structs, reason = "the error has no details to add")]
pub struct InvalidAddress;

debug_as_display!(InvalidAddress);

impl Address {
    /// Returns the port.
    pub fn port(&self) -> u16 {
        match self {
            Self::Ip(address) => address.port(),
            Self::Name { port, .. } => *port,
        }
    }

    pub(super) fn from_text(text: &str) -> Option<Self> {
        text.parse().ok()
    }

    /// Returns whether a peer can connect to this address. Port 0 and the unspecified address are valid only
    /// for a listener.
    pub fn is_dialable(&self) -> bool {
        let unspecified = matches!(self, Self::Ip(address) if address.ip().to_canonical().is_unspecified());
        self.port() != 0 && !unspecified
    }

    /// Returns a form that is equal for all spellings of the same address. It turns an IPv4-mapped address
    /// into IPv4, and drops the final dot of a host name. It resolves no name.
    pub fn canonical(&self) -> Self {
        match self {
            Self::Ip(address) => match address.ip().to_canonical() {
                // Keep the scope id: the same IPv6 address on two interfaces is two addresses.
                ip @ IpAddr::V4(_) => Self::Ip(SocketAddr::new(ip, address.port())),
                IpAddr::V6(_) => self.clone(),
            },
            Self::Name { host, port } => {
                Self::Name { host: host.trim_end_matches('.').to_owned(), port: *port }
            }
        }
    }
}

impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        if let Ok(address) = text.parse() {
            return Ok(Self::Ip(address));
        }
        let (host, port) = text.rsplit_once(':').ok_or(InvalidAddress)?;
        let digits = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
        let port = port.parse().ok().filter(|_| digits && is_host_name(host)).ok_or(InvalidAddress)?;
        Ok(Self::Name { host: host.to_ascii_lowercase(), port })
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self::Ip(address)
    }
}

impl ToSocketAddrs for Address {
    type Iter = vec::IntoIter<SocketAddr>;

    /// Resolves a host name, blocking for as long as the system resolver takes.
    fn to_socket_addrs(&self) -> io::Result<Self::Iter> {
        match self {
            Self::Ip(address) => Ok(vec![*address].into_iter()),
            Self::Name { host, port } => (host.as_str(), *port).to_socket_addrs(),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => fmt::Display::fmt(address, f),
            Self::Name { host, port } => write!(f, "{host}:{port}"),
        }
    }
}

/// Returns whether `host` is a host name by RFC 1123. Underscores are allowed, because container networks use
/// them. A name whose last label is a number is rejected as a mistyped IPv4 address.
fn is_host_name(host: &str) -> bool {
    let host = host.trim_suffix('.');
    let inner = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(inner)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    let number = |label: &str| label.bytes().all(|byte| byte.is_ascii_digit());
    host.len() <= 253 && host.split('.').all(label) && !host.rsplit('.').next().is_some_and(number)
}

/// Returns whether `address` is routable on the internet.
pub fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            let [first, second, ..] = address.octets();
            let shared = first == 100 && (64..128).contains(&second); // RFC 6598
            !(address.is_loopback()
                || address.is_private()
                || address.is_link_local()
                || address.is_unspecified()
                || address.is_documentation()
                || shared)
        }
        IpAddr::V6(address) => {
            let documentation = address.segments()[..2] == [0x2001, 0x0db8];
            !(address.is_loopback()
                || address.is_unique_local()
                || address.is_unicast_link_local()
                || address.is_unspecified()
                || documentation)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ip_addresses_and_host_names() -> Result<(), InvalidAddress> {
        for (text, shown) in [
            ("10.0.0.1:7400", "10.0.0.1:7400"),
            ("[::1]:7400", "[::1]:7400"),
            ("[fe80::1%2]:7400", "[fe80::1%2]:7400"),
            ("localhost:0", "localhost:0"),
            ("Replica-0.Orders.svc:7400", "replica-0.orders.svc:7400"),
            ("orders_replica_1:65535", "orders_replica_1:65535"),
            ("3com.example.:80", "3com.example.:80"),
        ] {
            assert_eq!(text.parse::<Address>()?.to_string(), shown);
        }
        let long = format!("{}:80", "a.".repeat(128));
        for text in [
            "",
            ":",
            "7400",
            ":7400",
            "10.0.0.1",
            "10.0.0.1:",
            "10.0.0.1:65536",
            "10.0.0.1:+80",
            "10.0.0.256:80",
            "10.0.0:80",
            "::1:7400",
            "[::1]",
            "[::1:7400",
            "-a:80",
            "a-:80",
            "a..b:80",
            "a b:80",
            ".:80",
            "ö:80",
            "http://a:80",
            "a:80/",
            " a:80",
            &long,
        ] {
            assert_eq!(text.parse::<Address>(), Err(InvalidAddress), "{text}");
        }
        Ok(())
    }

    /// A socket address holds an interface index, and the index behind a name can change at the next boot.
    #[test]
    fn a_scope_must_be_an_interface_index() {
        for text in ["[fe80::1%eth0]:7400", "[fe80::1%]:7400", "[fe80::1%25eth0]:7400"] {
            assert_eq!((text.parse::<Address>(), hint(text)), (Err(InvalidAddress), SCOPE_HINT));
        }
        for text in ["[fe80::1%2]", "eth0%2:7400", "[eth0%2]:7400", "[fe80::1]:x"] {
            let expected = if text == "[fe80::1%2]" { SCOPE_HINT } else { HINT };
            assert_eq!((text.parse::<Address>(), hint(text)), (Err(InvalidAddress), expected), "{text}");
        }
    }

    #[test]
    fn wildcard_addresses_and_port_0_are_not_dialable() -> Result<(), InvalidAddress> {
        for text in ["0.0.0.0:7400", "[::]:7400", "[::ffff:0.0.0.0]:7400", "10.0.0.1:0", "localhost:0"] {
            assert!(!text.parse::<Address>()?.is_dialable(), "{text}");
        }
        for text in ["10.0.0.1:7400", "[::1]:7400", "localhost:7400"] {
            assert!(text.parse::<Address>()?.is_dialable(), "{text}");
        }
        Ok(())
    }

    #[test]
    fn equivalent_spellings_have_the_same_canonical_form() -> Result<(), InvalidAddress> {
        for (a, b) in
            [("A.b:80", "a.b.:80"), ("[::ffff:10.0.0.1]:80", "10.0.0.1:80"), ("[0::1]:80", "[::1]:80")]
        {
            assert_eq!(a.parse::<Address>()?.canonical(), b.parse::<Address>()?.canonical());
        }
        Ok(())
    }

    #[test]
    fn an_ip_address_resolves_to_itself() -> io::Result<()> {
        let address: SocketAddr = ([127, 0, 0, 1], 7400).into();
        assert!(Address::Ip(address).to_socket_addrs()?.eq([address]));
        Ok(())
    }
}
