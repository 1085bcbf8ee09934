//! The sequence of secrets that the cluster rotates through, and the secrets that the attacker steals.

use std::io;
use std::path::Path;
use std::sync::LazyLock;

use replink_frame::{KeyId, ReplicaId};
use replink_handshake::{App, Key, Secret};
use replink_sim::internals::network::HostId;
use replink_transport::config::{
    Config, ConfigBuilder, ConfigErrors, PAIR_SECRETS_MAX, SecretFileError, Sources, pair_file,
};
use zeroize::Zeroizing;

use super::hosts::REPLICAS;

/// A secret known to the attacker.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stolen {
    /// The coverage label for attacks that use it.
    pub(super) name: &'static str,
    pub(super) secret: &'static [u8],
    /// For a pairwise key, the two replicas between which it is still valid.
    pub(super) pair: Option<(HostId, HostId)>,
}

impl Stolen {
    /// Whether this secret fails to authenticate a link between `one` and `other`.
    pub(super) fn is_invalid_between(&self, one: HostId, other: HostId) -> bool {
        self.pair.is_none_or(|(a, b)| (a, b) != (one, other) && (b, a) != (one, other))
    }
}

/// More than the number of rotations that fit in any run.
const SECRETS_MAX: u32 = 100;

/// Returns the bytes of shared secret `number`.
pub(super) fn secret_bytes(number: u32) -> &'static [u8] {
    static ALL: LazyLock<Vec<String>> = LazyLock::new(|| {
        (0..SECRETS_MAX).map(|number| format!("the-secret-{number}-of-a-simulated-cluster")).collect()
    });
    ALL[number as usize].as_bytes()
}

/// Returns the pairwise secret of `a` and `b` derived from secret `number` (K-3).
pub(super) fn pair_bytes(number: u32, (a, b): (HostId, HostId)) -> &'static [u8] {
    type Pairs = [[u8; 32]; REPLICAS as usize];
    // With three replicas, each pair is indexed by the replica that it excludes.
    static ALL: LazyLock<Vec<Pairs>> = LazyLock::new(|| {
        let of = |number, without: usize| {
            let [a, b] = [1, 2].map(|step| u8::try_from((without + step) % usize::from(REPLICAS)).unwrap());
            *Secret::pair_bytes(&App::default(), &shared(number), ReplicaId(a), ReplicaId(b))
        };
        (0..SECRETS_MAX).map(|number| std::array::from_fn(|without| of(number, without))).collect()
    });
    let without = (0..REPLICAS).find(|&host| host != a.0 && host != b.0).unwrap();
    &ALL[number as usize][usize::from(without)]
}

/// Builds `config` for the replica at `host`, which offers secret number `offers` and also accepts `accepts`.
pub(super) fn with_secrets(
    config: ConfigBuilder,
    in_pairs: bool,
    host: HostId,
    offers: u32,
    accepts: Option<u32>,
) -> Result<Config, ConfigErrors> {
    if in_pairs {
        return config.pairwise("pairs").build_with(&PairFile { host, offers, accepts });
    }
    let config = config.shared_secret(shared(offers));
    let accepted = accepts.map(shared);
    accepted.into_iter().fold(config, ConfigBuilder::accept_secret).build()
}

/// Returns the IDs of the keys that `host` derives from secret `number`.
pub(super) fn ids(number: u32, in_pairs: bool, host: HostId) -> Vec<KeyId> {
    let id = |secret: &Secret| Key::derive(&App::default(), secret).id();
    if !in_pairs {
        return vec![id(&shared(number))];
    }
    let of_pair = |peer| {
        let (owner, peer) = (ReplicaId(host.0), ReplicaId(peer));
        id(&Secret::for_pair(&App::default(), &shared(number), owner, peer))
    };
    (0..REPLICAS).filter(|&peer| peer != host.0).map(of_pair).collect()
}

/// Returns shared secret `number`.
pub(super) fn shared(number: u32) -> Secret {
    Secret::new(secret_bytes(number).to_vec()).unwrap()
}

/// An in-memory pairwise secrets file for one replica.
struct PairFile {
    host: HostId,
    offers: u32,
    accepts: Option<u32>,
}

impl Sources for PairFile {
    fn environment(&self, _: &str) -> Option<Zeroizing<Vec<u8>>> {
        None
    }

    fn secret_file(&self, path: &Path) -> Result<Zeroizing<Vec<u8>>, SecretFileError> {
        if !path.ends_with("pairs") {
            return Err(io::Error::from(io::ErrorKind::NotFound).into());
        }
        let numbers = [Some(self.offers), self.accepts];
        debug_assert!(numbers.len() <= PAIR_SECRETS_MAX);
        let others = (0..REPLICAS).map(HostId).filter(|&peer| peer != self.host);
        let secrets: Vec<_> = others
            .flat_map(|peer| numbers.into_iter().flatten().map(move |number| (peer, number)))
            .map(|(peer, number)| {
                let bytes = pair_bytes(number, (self.host, peer));
                (ReplicaId(peer.0), Zeroizing::new(<[u8; 32]>::try_from(bytes).unwrap()))
            })
            .collect();
        let text = pair_file(&App::default(), ReplicaId(self.host.0), &secrets);
        Ok(Zeroizing::new(text.as_bytes().to_vec()))
    }
}
