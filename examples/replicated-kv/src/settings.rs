//! The store's own settings. They come from the command line, or else from `[store]` in the configuration file.

use std::fmt::Display;
use std::io::Read;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use replink_ops::parse_listen_address;
use replink_transport::config::{Address, Config, open_file};
use replink_transport::frame::ReplicaId;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use zeroize::Zeroizing;

use crate::serve::{SNAPSHOT_ENTRIES, ServeOptions};

/// The command line of `serve`. A setting that is `None` comes from the configuration file.
#[derive(Clone, Default, Debug, clap::Args)]
#[non_exhaustive]
pub struct ServeArguments {
    /// Path of the file with the cluster table and, optionally, the store table. Its roster is the initial
    /// membership.
    #[arg(long)]
    pub config: PathBuf,
    /// ID of this replica. The default comes from the file.
    #[arg(long)]
    pub replica_id: Option<u8>,
    /// Address of the HTTP API. It has no authentication: keep it on loopback or behind an authenticating
    /// proxy. Overrides store.http.
    #[arg(long)]
    pub http: Option<SocketAddr>,
    /// Data directory. Overrides store.dir.
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Serve /metrics, /healthz and /readyz at HOST:PORT or :PORT. Overrides store.metrics.
    #[arg(long, value_name = "ADDR", value_parser = parse_listen_address)]
    pub metrics: Option<Address>,
    /// Take a snapshot after this many log entries. The default comes from the file, or else is 5000.
    #[arg(long)]
    pub snapshot_entries: Option<u64>,
    /// Reload when the configuration file or a key file changes, as well as on SIGHUP.
    #[arg(long)]
    pub watch: bool,
    /// Take over the data and links of the process that is running this replica (hot upgrade).
    #[arg(long)]
    pub take_over: bool,
    /// Stop when standard input is closed.
    #[arg(long)]
    pub until_stdin_ends: bool,
}

impl From<ServeOptions> for ServeArguments {
    fn from(options: ServeOptions) -> Self {
        Self {
            config: options.config,
            replica_id: Some(options.replica),
            http: Some(options.http),
            dir: Some(options.directory),
            metrics: None,
            snapshot_entries: Some(options.snapshot_entries),
            watch: false,
            take_over: options.take_over,
            until_stdin_ends: options.until_stdin_ends,
        }
    }
}

/// The settings that result from the command line and the file.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Settings {
    pub(crate) replica: ReplicaId,
    pub(crate) http: SocketAddr,
    pub(crate) directory: PathBuf,
    pub(crate) metrics: Option<Address>,
    pub(crate) snapshot_entries: u64,
    pub(crate) watch: bool,
}

impl Settings {
    /// Reads `[store]` and applies `arguments` over it. `cluster` must come from the same file.
    pub(crate) fn load(arguments: &ServeArguments, cluster: &Config) -> Result<Self, String> {
        let (path, table) = (&arguments.config, StoreTable::read(&arguments.config)?);
        let missing = |flag, key| format!("{} has no {key}; set it, or pass {flag}", path.display());
        let replica = arguments.replica_id.map(ReplicaId).or(cluster.replica_id);
        // Like the path of a key file, a relative path starts at the file's directory.
        let directory = table.dir.map(|directory| path.parent().unwrap_or(Path::new("")).join(directory));
        Ok(Self {
            replica: replica.ok_or_else(|| missing("--replica-id", "cluster.replica_id"))?,
            http: arguments.http.or(table.http).ok_or_else(|| missing("--http", "store.http"))?,
            directory: arguments.dir.clone().or(directory).ok_or_else(|| missing("--dir", "store.dir"))?,
            metrics: arguments.metrics.clone().or(table.metrics),
            snapshot_entries: arguments
                .snapshot_entries
                .or(table.snapshot_entries)
                .unwrap_or(SNAPSHOT_ENTRIES),
            watch: arguments.watch || table.watch,
        })
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
struct StoreTable {
    http: Option<SocketAddr>,
    dir: Option<PathBuf>,
    #[serde(deserialize_with = "listen_address")]
    metrics: Option<Address>,
    snapshot_entries: Option<u64>,
    watch: bool,
}

impl StoreTable {
    fn read(path: &Path) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct File {
            #[serde(default)]
            store: StoreTable,
        }

        let failure = |problem: &dyn Display| format!("{}: {problem}", path.display());
        // `[cluster]` may hold a secret, so wipe the text and quote none of its lines in an error.
        let mut text = Zeroizing::new(String::new());
        open_file(path)
            .and_then(|mut file| file.read_to_string(&mut text))
            .map_err(|error| failure(&error))?;
        toml::from_str(&text).map(|file: File| file.store).map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            let line = 1 + text.bytes().take(offset).filter(|&byte| byte == b'\n').count();
            failure(&format_args!("line {line}: {}", error.message()))
        })
    }
}

fn listen_address<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Address>, D::Error> {
    let address = parse_listen_address(&String::deserialize(deserializer)?);
    address.map(Some).map_err(|error| D::Error::custom(format_args!("store.metrics {error}")))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    const CLUSTER: &str = "[cluster]\nname = 'test'\nreplica_id = 1\n\
        auth.shared_secret = 'a secret of a test, of 32 bytes or more'\n\
        nodes = [{ id = 1, address = '127.0.0.1:7401' }]\n";

    fn load(directory: &TempDir, store: &str, flags: ServeArguments) -> Result<Settings, String> {
        let config = directory.path().join("store.toml");
        std::fs::write(&config, format!("[store]\n{store}\n{CLUSTER}")).unwrap();
        let cluster = Config::load(&config).unwrap();
        Settings::load(&ServeArguments { config, ..flags }, &cluster)
    }

    #[test]
    fn flags_take_precedence_over_the_file() {
        let directory = TempDir::new().unwrap();
        let store =
            "http = '127.0.0.1:80'\ndir = 'data'\nmetrics = ':94'\nsnapshot_entries = 7\nwatch = true";
        let from_file = Settings {
            replica: ReplicaId(1),
            http: "127.0.0.1:80".parse().unwrap(),
            directory: directory.path().join("data"),
            metrics: Some("[::]:94".parse().unwrap()),
            snapshot_entries: 7,
            watch: true,
        };
        assert_eq!(load(&directory, store, ServeArguments::default()), Ok(from_file));

        let from_flags = Settings {
            replica: ReplicaId(2),
            http: "127.0.0.1:81".parse().unwrap(),
            directory: "other".into(),
            metrics: Some("localhost:95".parse().unwrap()),
            snapshot_entries: 8,
            watch: true,
        };
        let flags = ServeArguments {
            replica_id: Some(2),
            http: Some(from_flags.http),
            dir: Some(from_flags.directory.clone()),
            metrics: from_flags.metrics.clone(),
            snapshot_entries: Some(8),
            watch: true,
            ..ServeArguments::default()
        };
        assert_eq!(load(&directory, &store.replace("true", "false"), flags), Ok(from_flags));
    }

    #[test]
    fn bad_settings_are_explained() {
        let directory = TempDir::new().unwrap();
        for (store, expected) in [
            ("dir = 'data'", "has no store.http; set it, or pass --http"),
            ("http = '127.0.0.1:80'", "has no store.dir; set it, or pass --dir"),
            ("dir = 'data'\nhtp = '127.0.0.1:80'", "line 3: unknown field `htp`"),
            ("http = 'nowhere'", "line 2: invalid socket address"),
            ("metrics = '9400'", "line 2: store.metrics must be HOST:PORT"),
            ("snapshot_entries = -1", "line 2: invalid value"),
        ] {
            let error = load(&directory, store, ServeArguments::default()).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
