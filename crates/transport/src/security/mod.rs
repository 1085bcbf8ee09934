//! How safe a node is, in an operator's words.

mod warning;

use std::net::{IpAddr, SocketAddr};

use replink_frame::{KeyId, ReplicaId, Version};

use crate::config::{Address, Config, Policy};
pub use warning::SecurityWarning;

/// What an operator should look at, worst first. Empty is good.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SecurityStatus {
    warnings: Vec<SecurityWarning>,
}

impl SecurityStatus {
    /// What `config` says, for replica `replica` if it is known which.
    pub fn of(config: &Config, replica: Option<ReplicaId>) -> Self {
        let mut warnings = Vec::new();
        let auth = &config.auth;
        if auth.migrating {
            warnings.push(SecurityWarning::Migrating);
        }
        if !auth.enabled {
            warnings.push(SecurityWarning::AuthenticationDisabled);
        } else if auth.min_version == Version::V1 {
            warnings.push(SecurityWarning::Version1Accepted);
        } else if auth.version < auth.min_version {
            warnings.push(SecurityWarning::DialsBelowMinimum);
        }
        let link = &config.link;
        if let Some(address) = replica.and_then(|replica| public_address(config, replica))
            && link.sealed != Policy::Required
        {
            warnings.push(SecurityWarning::PublicUnsealed { address });
        }
        // S-5
        if config.can_seal() && link.forward_secrecy == Policy::Off {
            warnings.push(SecurityWarning::SealedNotForwardSecret);
        }
        warnings.extend(auth.secret_remarks.iter().cloned().map(SecurityWarning::Secret));
        warnings.extend(excluded(config, replica, &|_| None));
        warnings.extend(lanes(config));
        warnings.extend(release_warnings(config));
        warnings.extend(replica.into_iter().flat_map(|replica| source_warnings(config, replica)));
        let unused = auth.pairwise.iter().flat_map(|pairwise| &pairwise.unused);
        warnings.extend(unused.map(|&replica| SecurityWarning::UnusedPairSecrets { replica }));
        warnings.extend(config.deprecations.iter().copied().map(SecurityWarning::Deprecated));
        Self { warnings }
    }

    /// Adds what shows only once names are looked up: `found` says what each of them stands for, if that is known.
    /// `replica` is this one, if it is known which.
    pub fn add_names(
        &mut self,
        config: &Config,
        replica: Option<ReplicaId>,
        found: &dyn Fn(&Address) -> Option<Vec<SocketAddr>>,
    ) {
        let excludes = |warning: &SecurityWarning| {
            matches!(warning, SecurityWarning::AllowExcludes { .. } | SecurityWarning::AllowExcludesAll)
        };
        self.warnings.retain(|warning| !excludes(warning));
        self.warnings.extend(excluded(config, replica, found));
        if let Some(listen) = replica.and_then(|replica| config.listen_address(replica)) {
            self.warnings.extend(Self::of_own_name(config, listen, &found(listen).unwrap_or_default()));
        }
    }

    /// What is wrong with the name that a replica listens at, which was looked up and stands for `found`.
    pub(crate) fn of_own_name(
        config: &Config,
        listen: &Address,
        found: &[SocketAddr],
    ) -> Vec<SecurityWarning> {
        own_name(config, listen, found)
    }

    /// Adds what shows only while a node runs.
    pub fn add_keys(&mut self, keys: &[KeyStats]) {
        let retired = keys.iter().filter(|key| !key.offered && key.links > 0);
        self.warnings
            .extend(retired.map(|key| SecurityWarning::RetiredKeyInUse { key: key.key, links: key.links }));
    }

    /// Logs the warnings, also for programs that never ask for them.
    #[cfg(feature = "node")]
    pub(crate) fn log(&self, replica: ReplicaId) {
        for warning in &self.warnings {
            tracing::warn!(%replica, "{warning}");
        }
    }

    /// The warnings, worst first.
    pub fn warnings(&self) -> &[SecurityWarning] {
        &self.warnings
    }
}

/// Whether `cluster.releases` does what it seems to.
fn release_warnings(config: &Config) -> impl Iterator<Item = SecurityWarning> {
    let auth = &config.auth;
    let is_fence = config.releases != (0..=u32::MAX);
    let own = is_fence && !config.releases.contains(&config.release);
    let unchecked = is_fence
        && (!auth.enabled
            || auth.migrating
            || auth.version == Version::V1
            || auth.min_version == Version::V1);
    let own = own.then_some(SecurityWarning::OwnReleaseNotTaken { release: config.release });
    own.into_iter().chain(unchecked.then_some(SecurityWarning::ReleasesUnchecked))
}

/// The peers that `replica` dials (H-1) and can't reach from `cluster.source`.
fn source_warnings(config: &Config, replica: ReplicaId) -> impl Iterator<Item = SecurityWarning> {
    let dialed = config.nodes.iter().filter(move |node| node.id > replica);
    dialed.filter_map(|node| match (config.source, &node.address) {
        (Some(source), Address::Ip(address)) if source.is_ipv4() != address.ip().to_canonical().is_ipv4() => {
            Some(SecurityWarning::SourceOfAnotherFamily { source, replica: node.id })
        }
        _ => None,
    })
}

/// A public address that a replica is reached at, if there is one: where it listens, or where its peers dial it, which is
/// another one behind a router that translates addresses.
fn public_address(config: &Config, replica: ReplicaId) -> Option<SocketAddr> {
    let reached = [config.listen_address(replica)?, &config.node(replica)?.address];
    reached.into_iter().find_map(|address| match address {
        Address::Ip(address) => is_public(address.ip().to_canonical()).then_some(*address),
        Address::Name { .. } => None,
    })
}

/// Whether an address is one of the internet's.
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

/// How much a key is in use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct KeyStats {
    /// Which.
    pub key: KeyId,
    /// Whether it is the one that this node offers, or with pair secrets offers to one peer. One that is not is retired: it can go when no
    /// link uses it any more.
    pub offered: bool,
    /// The links that were made with it.
    pub links: usize,
}

impl KeyStats {
    /// A key that `links` links were made with.
    pub fn new(key: KeyId, offered: bool, links: usize) -> Self {
        Self { key, offered, links }
    }
}

/// The addresses that a name stands for, as far as that is known.
type Found<'a> = &'a dyn Fn(&Address) -> Option<Vec<SocketAddr>>;

/// Where a replica is: of a name, what is `found`.
fn addresses(address: &Address, found: Found<'_>) -> Option<Vec<SocketAddr>> {
    match address {
        Address::Ip(address) => Some(vec![*address]),
        name @ Address::Name { .. } => found(name).filter(|found| !found.is_empty()),
    }
}

/// The replicas that dial `replica` (H-1), or any of them if it is not known which this is, and that
/// `cluster.auth.allow` keeps out.
fn excluded(config: &Config, replica: Option<ReplicaId>, found: Found<'_>) -> Vec<SecurityWarning> {
    let dialing = config.nodes.iter().filter(|node| replica.is_none_or(|replica| node.id < replica));
    let known: Vec<_> =
        dialing.map(|node| (node.id, addresses(&node.address, found).unwrap_or_default())).collect();
    let is_kept_out = |addresses: &[SocketAddr]| {
        !addresses.is_empty() && !addresses.iter().any(|address| config.auth.allows(address.ip()))
    };
    let kept_out: Vec<_> = known.iter().filter(|(_, addresses)| is_kept_out(addresses)).collect();
    if !kept_out.is_empty() && kept_out.len() == known.len() {
        return vec![SecurityWarning::AllowExcludesAll];
    }
    let excludes = |(replica, addresses): &&(ReplicaId, Vec<SocketAddr>)| {
        let address = addresses.first()?.ip().to_canonical();
        Some(SecurityWarning::AllowExcludes { replica: *replica, address })
    };
    kept_out.iter().filter_map(excludes).collect()
}

/// What is wrong with the name that a replica listens at, which stands for `found`.
fn own_name(config: &Config, listen: &Address, found: &[SocketAddr]) -> Vec<SecurityWarning> {
    let (Address::Name { .. }, Some(bound)) = (listen, found.first()) else { return Vec::new() };
    let is_loopback = |address: IpAddr| address.to_canonical().is_loopback();
    let all_here = config.nodes.iter().all(|node| match &node.address {
        Address::Ip(address) => is_loopback(address.ip()),
        Address::Name { host, .. } => node.address == *listen || host == "localhost",
    });
    if is_loopback(bound.ip()) {
        let warning = SecurityWarning::OwnNameIsLoopback { name: listen.clone(), address: bound.ip() };
        // Where all replicas are on one machine, they reach each other there.
        return if all_here && config.nodes.len() > 1 { Vec::new() } else { vec![warning] };
    }
    let other = found.iter().find(|other| other.is_ipv4() != bound.is_ipv4());
    let warning = |other: &SocketAddr| SecurityWarning::OwnNameHasTwoFamilies {
        name: listen.clone(),
        bound: bound.ip(),
        other: other.ip(),
    };
    other.map(warning).into_iter().collect()
}

/// Whether there are more lanes than links can come up (H-13, H-12).
fn lanes(config: &Config) -> Option<SecurityWarning> {
    let has_one = !config.auth.enabled || config.auth.version == Version::V1;
    (config.link.lanes > 1 && has_one)
        .then_some(SecurityWarning::LanesWithoutVersion2 { lanes: config.link.lanes })
}

#[cfg(test)]
mod tests {
    use replink_handshake::Secret;

    use super::*;
    use crate::config::ConfigBuilder;

    /// S-5
    #[test]
    fn sealed_without_forward_secrecy_is_warned_of() {
        use Policy::{Off, Optional, Required};
        let secret = || Secret::new(b"a secret for tests, 32 bytes or more".to_vec()).unwrap();
        for (enabled, sealed, forward_secrecy, warned) in [
            (true, Optional, Optional, false),
            (true, Required, Optional, false),
            (true, Required, Required, false),
            (true, Optional, Off, true),
            (true, Required, Off, true),
            (true, Off, Off, false),
            (false, Optional, Off, false),
        ] {
            let config = Config::builder("orders")
                .node(ReplicaId(0), SocketAddr::from(([127, 0, 0, 1], 7400)))
                .shared_secret(secret())
                .enabled(enabled)
                .sealed(sealed)
                .forward_secrecy(forward_secrecy)
                .build()
                .unwrap();
            let status = SecurityStatus::of(&config, Some(ReplicaId(0)));
            let found = status.warnings().contains(&SecurityWarning::SealedNotForwardSecret);
            assert_eq!(found, warned, "{enabled} {sealed:?} {forward_secrecy:?}");
        }
        let text = SecurityWarning::SealedNotForwardSecret.to_string();
        assert!(text.contains("every holder of the secret can read them, also from a recording"), "{text}");
    }

    fn config(change: impl FnOnce(ConfigBuilder) -> ConfigBuilder) -> Config {
        let secret = Secret::new(b"a secret for tests, 32 bytes or more".to_vec()).unwrap();
        let builder = Config::builder("orders")
            .node(ReplicaId(0), SocketAddr::from(([10, 0, 0, 1], 7400)))
            .node(ReplicaId(1), SocketAddr::from(([10, 0, 0, 2], 7400)))
            .shared_secret(secret);
        change(builder).build().unwrap()
    }

    /// H-12
    #[test]
    fn migrating_is_warned_of_first() {
        let config = config(|builder| builder.migrating(true).min_version(Version::V1));
        let warnings = SecurityStatus::of(&config, None);
        assert_eq!(warnings.warnings(), [SecurityWarning::Migrating, SecurityWarning::Version1Accepted]);
    }

    #[test]
    fn releases_that_do_not_do_what_they_say_are_warned_of() {
        let warnings = |change: fn(ConfigBuilder) -> ConfigBuilder| {
            let status = SecurityStatus::of(&config(change), None);
            [
                status.warnings().contains(&SecurityWarning::OwnReleaseNotTaken { release: 2 }),
                status.warnings().contains(&SecurityWarning::ReleasesUnchecked),
            ]
        };
        assert_eq!(warnings(|builder| builder), [false, false]);
        assert_eq!(warnings(|builder| builder.release(2).min_version(Version::V1)), [false, false]);
        assert_eq!(warnings(|builder| builder.release(2).releases(2..=3)), [false, false]);
        assert_eq!(warnings(|builder| builder.release(2).releases(3..=4)), [true, false]);
        assert_eq!(warnings(|builder| builder.releases(0..=3).min_version(Version::V1)), [false, true]);
        assert_eq!(warnings(|builder| builder.releases(0..=3).migrating(true)), [false, true]);
        assert_eq!(warnings(|builder| builder.releases(0..=3).enabled(false)), [false, true]);
    }

    #[test]
    fn a_peer_that_can_not_be_dialed_from_the_source_is_warned_of() {
        let config = config(|builder| builder.source("fd00::1".parse().unwrap()));
        let expected = SecurityWarning::SourceOfAnotherFamily {
            source: "fd00::1".parse().unwrap(),
            replica: ReplicaId(1),
        };
        assert_eq!(SecurityStatus::of(&config, Some(ReplicaId(0))).warnings(), [expected]);
        // H-1: it dials nobody.
        assert!(SecurityStatus::of(&config, Some(ReplicaId(1))).warnings().is_empty());
    }

    #[test]
    fn which_addresses_are_public() {
        for public in ["8.8.8.8", "172.32.0.1", "100.128.0.1", "2a00:1450::1"] {
            assert!(is_public(public.parse().unwrap()), "{public}");
        }
        for private in [
            "127.0.0.1",
            "10.1.2.3",
            "172.16.0.1",
            "192.168.9.9",
            "169.254.1.1",
            "100.64.0.1",
            "::1",
            "fd00::1",
            "fe80::1",
        ] {
            assert!(!is_public(private.parse().unwrap()), "{private}");
        }
    }

    fn cluster_at(addresses: [&str; 3], change: impl FnOnce(ConfigBuilder) -> ConfigBuilder) -> Config {
        let secret = Secret::new(b"a secret for tests, 32 bytes or more".to_vec()).unwrap();
        let mut builder = Config::builder("orders").shared_secret(secret);
        for (id, address) in (0..).zip(addresses) {
            builder = builder.node(ReplicaId(id), address.parse::<Address>().unwrap());
        }
        change(builder).build().unwrap()
    }

    fn allow(networks: &'static [&'static str]) -> impl FnOnce(ConfigBuilder) -> ConfigBuilder {
        |builder| builder.allow(networks.iter().map(|network| network.parse().unwrap()))
    }

    const THREE: [&str; 3] = ["10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"];

    #[test]
    fn an_allow_list_that_keeps_replicas_out_is_warned_of() {
        let all = cluster_at(THREE, allow(&["192.168.0.0/16"]));
        let of = |config: &Config, replica| SecurityStatus::of(config, replica).warnings().to_vec();
        for replica in [None, Some(ReplicaId(1)), Some(ReplicaId(2))] {
            assert_eq!(of(&all, replica), [SecurityWarning::AllowExcludesAll]);
        }
        // H-1: nobody dials it.
        assert_eq!(of(&all, Some(ReplicaId(0))), []);
        let some = cluster_at(THREE, allow(&["10.0.0.1/32", "10.0.0.3/32"]));
        let expected =
            SecurityWarning::AllowExcludes { replica: ReplicaId(1), address: "10.0.0.2".parse().unwrap() };
        assert_eq!(of(&some, Some(ReplicaId(2))), std::slice::from_ref(&expected));
        assert_eq!(of(&some, None), [expected]);
        assert_eq!(of(&some, Some(ReplicaId(1))), []);
        assert_eq!(of(&cluster_at(THREE, allow(&["10.0.0.0/8"])), None), []);
    }

    #[test]
    fn names_are_judged_once_they_are_looked_up() {
        let named = cluster_at(["a:1", "10.0.0.2:1", "10.0.0.3:1"], allow(&["10.0.0.2/32"]));
        let replica = Some(ReplicaId(2));
        assert_eq!(SecurityStatus::of(&named, replica).warnings(), []);
        let with = |found: &'static str| {
            let mut status = SecurityStatus::of(&named, replica);
            status.add_names(&named, replica, &|_| Some(vec![found.parse().unwrap()]));
            status.warnings().to_vec()
        };
        let expected =
            SecurityWarning::AllowExcludes { replica: ReplicaId(0), address: "10.0.0.1".parse().unwrap() };
        assert_eq!(with("10.0.0.1:1"), [expected]);
        assert_eq!(with("10.0.0.2:1"), []);
    }

    #[test]
    fn an_own_name_that_peers_can_not_reach_is_warned_of() {
        let own = |addresses: [&str; 3], found: &[&str]| {
            let config = cluster_at(addresses, |builder| builder);
            let found: Vec<SocketAddr> = found.iter().map(|address| address.parse().unwrap()).collect();
            let mut status = SecurityStatus::default();
            status.add_names(&config, Some(ReplicaId(0)), &|_| Some(found.clone()));
            status.warnings().iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let loopback = own(["host:1", "10.0.0.2:1", "10.0.0.3:1"], &["127.0.1.1:1"]);
        assert!(
            loopback.len() == 1 && loopback[0].starts_with("host:1 stands for 127.0.1.1, "),
            "{loopback:?}"
        );
        let two = own(["host:1", "10.0.0.2:1", "10.0.0.3:1"], &["[fd00::1]:1", "10.0.0.1:1"]);
        assert!(
            two.len() == 1 && two[0].starts_with("host:1 stands for fd00::1 and for 10.0.0.1, "),
            "{two:?}"
        );
        assert!(own(["host:1", "10.0.0.2:1", "10.0.0.3:1"], &["10.0.0.1:1"]).is_empty());
        assert!(own(["10.0.0.1:1", "host:1", "10.0.0.3:1"], &["127.0.0.1:1"]).is_empty(), "not its own");
        // All of them on one machine.
        let here = own(["localhost:1", "127.0.0.1:2", "localhost:3"], &["127.0.0.1:1", "[::1]:1"]);
        assert!(here.is_empty(), "{here:?}");
    }

    /// H-13, H-12
    #[test]
    fn lanes_that_never_come_up_are_warned_of() {
        for (lanes, version, enabled, warned) in [
            (2, Version::V1, true, true),
            (2, Version::V2, false, true),
            (2, Version::V2, true, false),
            (1, Version::V1, true, false),
        ] {
            let change = |builder: ConfigBuilder| {
                builder.lanes(lanes).version(version).min_version(version).enabled(enabled)
            };
            let status = SecurityStatus::of(&cluster_at(THREE, change), None);
            let warning = SecurityWarning::LanesWithoutVersion2 { lanes };
            assert_eq!(status.warnings().contains(&warning), warned);
        }
    }
}
