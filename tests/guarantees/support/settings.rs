//! The text of the configurations.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use replink_transport::Config;
use replink_transport::config::{SecretFileError, Sources};
use zeroize::Zeroizing;

pub(crate) const SECRET: &str = "8d0f3c6b51a94e27b6c2f9e04a7d13859e6b0c42f1a8d735";
const NEXT_SECRET: &str = "27c9e5a0b4f6138d5e0a7b92c3d84f61a5097be3c28d6f14";
const PAIR_SECRET: &str = "b7e1520c9a4f6d38e05c71a2f98b3d46c1e0a5927f4b8d63a0c5e9127b4f8d3e";

const LISTED_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// `[cluster.link]` settings with frequent pings, and a timeout that no scenario reaches.
pub(crate) const PATIENT: &str = "heartbeat_interval = '50ms'\nheartbeat_timeout = '1h'";

/// `[cluster.link]` settings under which little traffic fills the send queue and the sockets.
pub(crate) const TIGHT: &str =
    "send_queue_frames = 4\nsend_buffer_size = '64KiB'\nreceive_buffer_size = '64KiB'";

/// The contents of `[cluster.auth]` and `[cluster.link]`.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The lines of `[cluster.auth]` that name the keys.
    keys: String,
    auth: String,
    link: String,
    /// Whether the roster lists only the replica that loads these settings.
    is_alone: bool,
    /// Whether the roster lists replica 0 at [`LISTED_ADDRESS`], from which it does not dial.
    is_behind_a_proxy: bool,
}

impl Settings {
    /// Returns the default settings with the first key, and these lines in `[cluster.link]`.
    pub(crate) fn link(lines: &str) -> Self {
        let keys = format!("shared_secret = '{SECRET}'");
        Self { keys, auth: String::new(), link: lines.to_owned(), is_alone: false, is_behind_a_proxy: false }
    }

    pub(crate) fn defaults() -> Self {
        Self::link("")
    }

    pub(crate) fn patient() -> Self {
        Self::link(PATIENT)
    }

    pub(crate) fn and_link(&self, lines: &str) -> Self {
        Self { link: format!("{}\n{lines}", self.link), ..self.clone() }
    }

    pub(crate) fn and_auth(&self, lines: &str) -> Self {
        Self { auth: format!("{}\n{lines}", self.auth), ..self.clone() }
    }

    /// Replaces the lines that name the keys. They may refer to [`Files`].
    pub(crate) fn with_keys(&self, lines: &str) -> Self {
        Self { keys: lines.to_owned(), ..self.clone() }
    }

    pub(crate) fn with_next_key(&self) -> Self {
        self.with_keys(&format!("shared_secret = '{NEXT_SECRET}'"))
    }

    /// Offers the first key, and already accepts the next.
    pub(crate) fn accepting_next_key(&self) -> Self {
        self.and_auth(&format!("accept_secrets = ['{NEXT_SECRET}']"))
    }

    /// Offers the next key, and still accepts the first.
    pub(crate) fn with_both_keys(&self) -> Self {
        self.with_next_key().and_auth(&format!("accept_secrets = ['{SECRET}']"))
    }

    pub(crate) fn without_authentication(&self) -> Self {
        self.with_keys("enabled = false")
    }

    pub(crate) fn on_version_1(&self) -> Self {
        self.and_auth("version = 1\nmin_version = 1")
    }

    pub(crate) fn without_the_peer(&self) -> Self {
        Self { is_alone: true, ..self.clone() }
    }

    pub(crate) fn with_the_dialer_behind_a_proxy(&self) -> Self {
        Self { is_behind_a_proxy: true, ..self.clone() }
    }

    /// Excludes the address from which the peer connects.
    pub(crate) fn with_a_narrow_allow_list(&self) -> Self {
        self.and_auth(&format!("allow = ['{LISTED_ADDRESS}']"))
    }

    /// Returns the configuration of `replica`. `roster` has the addresses of replicas 0 and 1.
    pub(crate) fn config(&self, replica: u8, mut roster: [SocketAddr; 2]) -> Config {
        if self.is_behind_a_proxy {
            roster[0].set_ip(LISTED_ADDRESS.into());
        }
        let members = (0..).zip(roster).filter(|&(id, _)| id == replica || !self.is_alone);
        let nodes: Vec<_> = members
            .map(|(id, address)| format!("[[cluster.nodes]]\nid = {id}\naddress = '{address}'\n"))
            .collect();
        Config::parse(&(self.text() + &nodes.concat()), Path::new("/cluster.toml"), &Files(replica)).unwrap()
    }

    pub(crate) fn text(&self) -> String {
        let Self { keys, auth, link, .. } = self;
        format!("[cluster]\nname = 'orders'\n[cluster.auth]\n{keys}\n{auth}\n[cluster.link]\n{link}\n")
    }
}

/// The files `/first.key`, `/next.key` and `/pairs.keys`, as this replica sees them.
pub(crate) struct Files(pub(crate) u8);

impl Sources for Files {
    fn environment(&self, _: &str) -> Option<Zeroizing<Vec<u8>>> {
        None
    }

    fn secret_file(&self, path: &Path) -> Result<Zeroizing<Vec<u8>>, SecretFileError> {
        let text = match path.to_str() {
            Some("/first.key") => SECRET.to_owned(),
            Some("/next.key") => NEXT_SECRET.to_owned(),
            Some("/pairs.keys") => {
                format!("pair secrets of replica {}, app replink\n{} {PAIR_SECRET}\n", self.0, 1 - self.0)
            }
            _ => return Err(io::Error::from(io::ErrorKind::NotFound).into()),
        };
        Ok(text.into_bytes().into())
    }
}
