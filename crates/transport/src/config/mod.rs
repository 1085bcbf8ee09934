//! `cluster.toml`: what an operator may say about a cluster, read and checked in full. A
//! [`ConfigBuilder`] makes the same in code.
//!
//! [`Config::load`] gives either a configuration that can be run as it is, or every mistake of
//! the file at once, each with its line, its key, what is wrong and what would be right. An
//! unknown key is a mistake too: a setting that protects a link is never skipped over because of
//! a typing error.
//!
//! Secrets become keys while the file is read and are wiped right after. Nothing here can print
//! one: not the configuration, not an error, not even an error about the line that it stands on.

mod address;
mod auth;
mod builder;
mod document;
mod error;
mod keys;
mod link;
mod nodes;
mod pairwise;
mod reader;
mod remarks;
mod secrets;
mod sources;
mod units;

use std::collections::HashMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use replink_frame::{ClusterId, KeyId, ReplicaId, Version};
use replink_handshake::{App, Local, Roster, cluster_id};

use self::builder::Given;
use self::document::{Document, take_apart};
use self::nodes::{GivenNode, Members};
use self::reader::{Findings, Reader, Table, whole_number};
use self::secrets::Stands;
use self::sources::Access;
use crate::mesh::{CommandPolicy, MeshSettings};
use crate::{Endpoint, EndpointSettings};

pub use self::address::{Address, InvalidAddress};
pub use self::auth::AuthConfig;
pub use self::builder::ConfigBuilder;
pub use self::error::{ConfigError, ConfigErrors, UnusableConfig};
pub use self::link::{DriverChoice, LinkConfig, Policy};
pub use self::nodes::NodeConfig;
pub use self::pairwise::{PAIR_SECRETS_MAX, Pairwise, pair_file};
pub use self::remarks::{Deprecation, OddPlace, SecretRemark};
pub use self::secrets::{ACCEPTED_SECRETS_MAX, SECRET_VARIABLE, SecretSource};
pub use self::sources::{
    CONFIG_FILE_BYTES_MAX, SECRET_FILE_BYTES_MAX, SecretFileError, Sources, SystemSources, TakenVariable,
    open_file,
};
pub use self::units::{duration_text, parse_size, releases_text, size_text};
#[doc(hidden)] // The former path of `mesh::Role`.
pub use crate::mesh::Role;

/// The former name of [`DriverChoice`].
#[deprecated(note = "renamed to `DriverChoice`")]
pub type Driver = DriverChoice;

/// The former name of [`ACCEPTED_SECRETS_MAX`].
#[deprecated(note = "renamed to `ACCEPTED_SECRETS_MAX`")]
pub const MAX_ACCEPTED_SECRETS: usize = ACCEPTED_SECRETS_MAX;

/// The former name of [`CONFIG_FILE_BYTES_MAX`].
#[deprecated(note = "renamed to `CONFIG_FILE_BYTES_MAX`")]
pub const MAX_CONFIG_FILE_BYTES: usize = CONFIG_FILE_BYTES_MAX;

/// The former name of [`DURATION_MAX`](crate::DURATION_MAX).
#[deprecated(note = "renamed to `DURATION_MAX`")]
pub const MAX_DURATION: Duration = crate::DURATION_MAX;

/// The former name of [`PAIR_SECRETS_MAX`].
#[deprecated(note = "renamed to `PAIR_SECRETS_MAX`")]
pub const MAX_PAIR_SECRETS: usize = PAIR_SECRETS_MAX;

/// The former name of [`SECRET_FILE_BYTES_MAX`].
#[deprecated(note = "renamed to `SECRET_FILE_BYTES_MAX`")]
pub const MAX_SECRET_FILE_BYTES: usize = SECRET_FILE_BYTES_MAX;

/// A checked `cluster.toml`, or the same made in code. Its fields may be changed: [`Self::validate`] checks them
/// again.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The file that this was read from, if it was.
    pub path: Option<PathBuf>,
    /// The cluster's name; never empty.
    pub name: String,
    /// The cluster's id on the wire, derived from its name.
    pub cluster: ClusterId,
    /// Which replica this node is, if the file says so; it is then one of `nodes`.
    pub replica_id: Option<ReplicaId>,
    /// Where to listen, if the file says so. Port 0 lets the system choose one.
    /// See [`Self::listen_address`].
    pub listen: Option<Address>,
    /// The address of this machine to dial peers from; `None` lets the system choose.
    pub source: Option<IpAddr>,
    /// This node's software release, as the handshake tells it.
    pub release: u32,
    /// The releases of peers that get in (`release_mismatch`); [`releases_text`] shows them. Version 1 tells
    /// none.
    pub releases: RangeInclusive<u32>,
    /// `[cluster.auth]`: how peers prove who they are, and who may try.
    pub auth: AuthConfig,
    /// `[cluster.link]`: what a link carries, and how.
    pub link: LinkConfig,
    /// `[[cluster.nodes]]`: every replica of the cluster, in the order of the file. There is at
    /// least one, and no id and no address is there twice.
    pub nodes: Vec<NodeConfig>,
    /// The deprecated settings that the file uses. [`SecurityStatus`](crate::security::SecurityStatus) reports
    /// each as a warning.
    pub deprecations: Vec<Deprecation>,
}

impl Config {
    /// Reads `path`, the secret files that it names, and the environment variable
    /// [`SECRET_VARIABLE`].
    ///
    /// # Errors
    ///
    /// Every mistake that was found; see [`ConfigErrors`].
    pub fn load(path: impl AsRef<Path>) -> Result<Self, ConfigErrors> {
        Self::load_with(path, &SystemSources)
    }

    /// Reads `path`, and gets everything else from `sources`.
    ///
    /// # Errors
    ///
    /// Every mistake that was found; see [`ConfigErrors`].
    pub fn load_with(path: impl AsRef<Path>, sources: &dyn Sources) -> Result<Self, ConfigErrors> {
        let path = path.as_ref();
        let (text, access) = sources::read_config_file(path)?;
        walk(sources::as_text(path, &text)?, path, |root| read(root, path, sources, Some(access)))
    }

    /// Reads `text` as if it stood in `path`. Touches neither the file system nor the
    /// environment itself: it asks `sources` for both.
    ///
    /// # Errors
    ///
    /// Every mistake that was found; see [`ConfigErrors`].
    pub fn parse(text: &str, path: &Path, sources: &dyn Sources) -> Result<Self, ConfigErrors> {
        walk(text, path, |root| read(root, path, sources, None))
    }

    /// What the file says about the replica `id`.
    pub fn node(&self, id: ReplicaId) -> Option<&NodeConfig> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// The ids of all replicas.
    pub fn roster(&self) -> Roster {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// Where replica `id` listens on this machine: at `listen`, or else at its own address.
    /// `None` if there is no such replica.
    pub fn listen_address(&self, id: ReplicaId) -> Option<&Address> {
        let node = self.node(id)?;
        Some(self.listen.as_ref().unwrap_or(&node.address))
    }

    /// Begins a configuration of the cluster `name`.
    pub fn builder(name: impl Into<String>) -> ConfigBuilder {
        ConfigBuilder::new(name.into())
    }

    /// The same cluster with these replicas in the place of [`Config::nodes`]: for embedders whose membership is in
    /// their log. [`Handle::reload`](crate::node::Handle::reload) puts it in force, with all else that this one has: begin
    /// with the file as it was read last, or a key that was rotated since is undone.
    ///
    /// # Errors
    ///
    /// What a file with these replicas would be refused for: see [`Config::validate`].
    pub fn with_nodes(self, nodes: impl IntoIterator<Item = NodeConfig>) -> Result<Self, ConfigErrors> {
        let nodes: Vec<_> = nodes.into_iter().collect();
        let mut changed = self;
        changed.auth.pairwise =
            changed.auth.pairwise.map(|pairwise| pairwise.with_members(&changed.nodes, &nodes));
        changed.nodes = nodes;
        changed.validate()?;
        Ok(changed)
    }

    /// Checks everything that a file is checked for, after fields were changed in code. Who makes an endpoint
    /// or a node need not ask: those are made of a valid configuration only.
    ///
    /// # Errors
    ///
    /// Every mistake that was found; see [`ConfigErrors`].
    pub fn validate(&self) -> Result<(), ConfigErrors> {
        let reader = Reader::without_file();
        let findings = Findings::new(&reader, None);
        builder::check_name(Some(&self.name), &findings);
        if self.cluster != cluster_id(&self.name) {
            let cure = "set the id along with it";
            findings.conflict(["name"], "is not the name that its id is derived from", cure);
        }
        builder::check_source(self.source, &findings);
        builder::check_releases(&self.releases, &findings);
        let given: Vec<_> = self.nodes.iter().map(GivenNode::from).collect();
        nodes::check(&given, self.replica_id, &findings);
        let members =
            Members { nodes: &self.nodes, all_read: !self.nodes.is_empty(), replica: self.replica_id };
        auth::check(&self.auth, &self.link, &findings);
        auth::check_keys(&self.auth, &members, &findings);
        link::check(&self.link, &self.auth, &findings);
        reader.finish(Some(()))
    }

    /// The keys of the file whose values are others in `new`. Of secrets and accept lists it is only said that there
    /// are others.
    pub fn changed(&self, new: &Self) -> Vec<&'static str> {
        let (auth, link) = (&self.auth, &self.link);
        let (new_auth, new_link) = (&new.auth, &new.link);
        let ids = |config: &Self| config.auth.keys.as_ref().map(|ring| ring.ids().collect::<Vec<_>>());
        let keys = [
            ("cluster.name", self.cluster != new.cluster),
            ("cluster.listen", self.listen != new.listen),
            ("cluster.source", self.source != new.source),
            ("cluster.release", self.release != new.release),
            ("cluster.releases", self.releases != new.releases),
            ("cluster.auth.app", auth.app != new_auth.app),
            ("cluster.auth.enabled", auth.enabled != new_auth.enabled),
            ("cluster.auth.migrating", auth.migrating != new_auth.migrating),
            ("cluster.auth secrets", ids(self) != ids(new)),
            ("cluster.auth.min_version", auth.min_version != new_auth.min_version),
            ("cluster.auth.version", auth.version != new_auth.version),
            ("cluster.auth.allow", auth.allow != new_auth.allow),
            ("cluster.auth.handshake_timeout", auth.handshake_timeout != new_auth.handshake_timeout),
            ("cluster.auth.max_pending", auth.max_pending != new_auth.max_pending),
            (
                "cluster.auth.max_pending_per_address",
                auth.max_pending_per_address != new_auth.max_pending_per_address,
            ),
            ("cluster.link.sealed", link.sealed != new_link.sealed),
            ("cluster.link.forward_secrecy", link.forward_secrecy != new_link.forward_secrecy),
            ("cluster.link.lanes", link.lanes != new_link.lanes),
            ("cluster.link.busy_poll", link.busy_poll != new_link.busy_poll),
            ("cluster.link.driver", link.driver != new_link.driver),
            ("cluster.link.max_frame_size", link.max_frame_size != new_link.max_frame_size),
            ("cluster.link.send_queue_frames", link.send_queue_frames != new_link.send_queue_frames),
            ("cluster.link.send_queue_bytes", link.send_queue_bytes != new_link.send_queue_bytes),
            ("cluster.link.heartbeat_interval", link.heartbeat_interval != new_link.heartbeat_interval),
            ("cluster.link.heartbeat_timeout", link.heartbeat_timeout != new_link.heartbeat_timeout),
            ("cluster.link.reconnect_min", link.reconnect_min != new_link.reconnect_min),
            ("cluster.link.reconnect_max", link.reconnect_max != new_link.reconnect_max),
            ("cluster.link.link_max_age", link.link_max_age != new_link.link_max_age),
            ("cluster.nodes", self.nodes != new.nodes),
        ];
        keys.into_iter().filter(|&(_, differs)| differs).map(|(key, _)| key).collect()
    }

    /// Replica `replica` as this configuration describes it, ready to shake hands in both roles. `release`
    /// is the embedder's software release, in the place of [`Config::release`] if there is one; `incarnation`
    /// is the random number of this process.
    ///
    /// # Errors
    ///
    /// [`UnusableConfig`].
    pub fn endpoint(
        &self,
        replica: ReplicaId,
        release: impl Into<Option<u32>>,
        incarnation: u64,
    ) -> Result<Endpoint, UnusableConfig> {
        self.validate()?;
        let auth = &self.auth;
        if let Some(pairwise) = auth.pairwise.as_ref().filter(|pairwise| pairwise.replica != replica) {
            return Err(UnusableConfig::NotOurPairSecrets { holder: pairwise.replica, replica });
        }
        let keys = auth.keys.clone().filter(|_| auth.enabled);
        let release = release.into().unwrap_or(self.release);
        let local =
            Local::new(auth.app.clone(), self.cluster, replica).release(release).incarnation(incarnation);
        let mut settings = EndpointSettings::new(local, keys, self.roster());
        settings.version = auth.version;
        settings.min_version = auth.min_version;
        settings.migrating = auth.migrating;
        settings.flags = self.link.flag_policy();
        settings.releases = self.releases.clone();
        settings.source = self.source;
        settings.limits = self.link.outbound_limits();
        Ok(Endpoint::new(settings)?)
    }

    /// H-13: version 1 has no lanes; without authentication there is nothing else (H-12).
    pub(crate) fn lanes(&self) -> u16 {
        if self.auth.enabled && self.auth.version == Version::V2 { self.link.lanes } else { 1 }
    }

    /// What a mesh of this configuration goes by. `commands` is the embedder's.
    pub fn mesh_settings(&self, commands: CommandPolicy) -> MeshSettings {
        let (auth, link) = (&self.auth, &self.link);
        let members = self.nodes.iter().map(|node| (node.id, node.role)).collect();
        let ids = || auth.keys.iter().flat_map(|ring| ring.ids()).collect();
        let mut settings = MeshSettings::new(members, auth.enabled.then(ids));
        settings.lanes = self.lanes();
        settings.migrating = auth.migrating;
        settings.pairs = self.pairs();
        // What the peers have room for, if they are configured alike, and half of that to spare.
        settings.dials_at_once = usize::try_from(auth.max_pending_per_address / 2).unwrap_or(1).clamp(1, 32);
        settings.flags = link.flag_policy().offered();
        settings.required = link.flag_policy().required;
        settings.min_version = auth.min_version.min(auth.version); // it dials with that one itself
        settings.heartbeat_interval = link.heartbeat_interval;
        settings.heartbeat_timeout = link.heartbeat_timeout;
        settings.reconnect_min = link.reconnect_min;
        settings.reconnect_max = link.reconnect_max;
        settings.link_max_age = link.link_max_age;
        settings.commands = commands;
        settings
    }

    /// Whether this end ever seals a link: never where authentication is disabled ([H-12](crate::protocol#h-12)).
    pub fn can_seal(&self) -> bool {
        self.auth.enabled && self.link.sealed != Policy::Off
    }

    fn pairs(&self) -> HashMap<KeyId, ReplicaId> {
        let (Some(ring), Some(pairwise)) = (&self.auth.keys, &self.auth.pairwise) else {
            return HashMap::new();
        };
        let of = |peer| ring.ids_of_pair(pairwise.replica, peer).map(move |id| (id, peer));
        self.nodes.iter().flat_map(|node| of(node.id)).collect()
    }
}

/// What `read` makes of `text`, unless there was a mistake.
fn walk<T>(text: &str, path: &Path, read: impl FnOnce(&Table<'_>) -> Option<T>) -> Result<T, ConfigErrors> {
    let reader = Reader::new(path, text);
    let masked = take_apart(text, &reader);
    let document = masked.as_ref().and_then(|masked| Document::of(masked, &reader));
    let read = document.and_then(|document| read(&Table::root(&reader, document.root())));
    reader.finish(read)
}

/// What the file at `path` says, to which there is this `access` if it is one.
fn read(root: &Table<'_>, path: &Path, sources: &dyn Sources, access: Option<Access>) -> Option<Config> {
    let cluster = read_cluster(root)?;
    let id = |entry: reader::Entry<'_>| entry.integer(&whole_number(0, u8::MAX));
    let given = Given {
        name: read_name(&cluster),
        replica_id: cluster.entry("replica_id").and_then(id).map(ReplicaId),
        listen: cluster.entry("listen").and_then(|entry| address::read(&entry)),
        source: cluster.entry("source").and_then(|entry| entry.word(builder::SOURCE_CURE, builder::source)),
        release: cluster.entry("release").and_then(|entry| entry.integer(&whole_number(0, u32::MAX))),
        releases: cluster
            .entry("releases")
            .and_then(|entry| entry.word(units::RELEASES_CURE, units::releases)),
        auth: auth::read(&cluster.table("auth", &keys::AUTH), &Stands { path, access }, sources),
        link: link::read(&cluster.table("link", &keys::LINK)),
        nodes: nodes::read(&cluster),
    };
    given.resolve(Some(path), sources, &root.findings())
}

/// The one table at the top, which has to be there.
fn read_cluster<'a>(root: &Table<'a>) -> Option<Table<'a>> {
    let Some(cluster) = root.entry("cluster") else {
        root.report_missing("cluster", "start with [cluster] and its name");
        return None;
    };
    cluster.table(&keys::CLUSTER)
}

fn read_name(cluster: &Table<'_>) -> Option<String> {
    let Some(entry) = cluster.entry("name") else {
        cluster.report_missing("name", builder::NAME_CURE);
        return None;
    };
    entry.string(builder::NAME_CURE).map(ToOwned::to_owned)
}

/// A cluster as a `cluster.toml` describes it, without its secrets: their files need not be there
/// yet. What the file says besides is not checked; [`Config::load`] does that.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Outline {
    /// The cluster's name; never empty.
    pub name: String,
    /// The embedding product, which keeps its keys apart from every other's.
    pub app: App,
    /// Every replica of the cluster; at least one, and no id and no address is there twice.
    pub nodes: Vec<NodeConfig>,
}

impl Outline {
    /// Reads `path`, and no other file and no variable of the environment.
    ///
    /// # Errors
    ///
    /// Every mistake that was found; see [`ConfigErrors`].
    pub fn load(path: impl AsRef<Path>) -> Result<Self, ConfigErrors> {
        let path = path.as_ref();
        let (text, _) = sources::read_config_file(path)?;
        walk(sources::as_text(path, &text)?, path, read_outline)
    }
}

fn read_outline(root: &Table<'_>) -> Option<Outline> {
    let cluster = read_cluster(root)?;
    let (name, given) = (read_name(&cluster), nodes::read(&cluster));
    let app = auth::read_app(&cluster.table("auth", &keys::AUTH)).unwrap_or_default();
    let findings = root.findings();
    builder::check_name(name.as_deref(), &findings);
    nodes::check(&given, None, &findings);
    let nodes = given.iter().filter_map(GivenNode::resolve).collect();
    Some(Outline { name: name?, app, nodes })
}
