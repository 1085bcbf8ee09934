//! The cluster's shape, as drawn from the seed, and the configurations that follow from it.

use std::path::Path;
use std::time::Duration;

use replink_frame::ReplicaId;
use replink_handshake::{App, Secret};
use replink_sim::Random;
use replink_sim::internals::network::HostId;
use replink_transport::config::{
    Config, ConfigBuilder, NodeConfig, Policy, SecretFileError, Sources, pair_file,
};
use replink_transport::membership::HistoryId;
use zeroize::Zeroizing;

use crate::defects::Defect;
use crate::keys;

/// Pair files have secrets for the ids from 1 to this one, which never becomes a member.
pub(super) const OUTSIDER: ReplicaId = ReplicaId(10);

/// The machine of the client without the key.
pub(super) const KEYLESS: HostId = HostId(100);

/// The machine of the client that has the shared key, or the pair secrets of a replica that is no voter.
pub(super) const KEY_HOLDER: HostId = HostId(101);

/// The machine of a member that only forged rosters have. Its node has no key.
pub(super) const PHANTOM: HostId = HostId(102);

/// The steps of one key rotation: accept the new secret, offer it, and drop the old one.
pub(super) const ROTATION_STEPS: u32 = 3;

/// The parameters that stay fixed for a whole run.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The founders have the ids from 1 to this one.
    pub(super) founders: u8,
    pub(super) in_pairs: bool,
    /// A founder that answers no introductions, and calls `set_nodes` instead.
    pub(super) silent: Option<ReplicaId>,
    /// A founder that stays a voter at its address, and that is never more than one entry behind. Pair
    /// secrets and a silent replica both need one.
    pub(super) anchor: Option<ReplicaId>,
    /// The replica that also accepts links without a key.
    pub(super) migrating: Option<ReplicaId>,
    pub(super) lanes: u16,
    pub(super) is_sealed: bool,
    /// The history that the founders name.
    pub(super) history: Option<HistoryId>,
    pub(super) defect: Option<Defect>,
}

impl Plan {
    pub(super) fn new(random: &mut Random, defect: Option<Defect>) -> Self {
        let (founders, in_pairs) = (random.pick(&[1, 2, 3, 3]), random.once_in(3));
        let founder = random.pick(&[1, founders]);
        let other = ReplicaId(founder % founders + 1);
        let silent = (founders > 1 && random.once_in(4)).then_some(other);
        let migrating = (!in_pairs && random.once_in(2)).then(|| ReplicaId(random.pick(&[1, 2, 3, 4])));
        Self {
            founders,
            in_pairs,
            silent,
            anchor: (in_pairs || silent.is_some()).then_some(ReplicaId(founder)),
            migrating,
            lanes: random.pick(&[1, 1, 2]),
            is_sealed: migrating.is_none() && random.once_in(2),
            history: HistoryId::new(random.pick(&[0, 1, 1])),
            defect,
        }
    }

    pub(super) fn has(&self, defect: Defect) -> bool {
        // With the other kind of secret, these would break another rule first.
        let applies = match defect {
            Defect::RemovalUnreported | Defect::LearnedRosterRepeated => self.in_pairs,
            Defect::JoinedAtForgotten | Defect::JoinerChangesPort => !self.in_pairs,
            _ => true,
        };
        applies && self.defect == Some(defect)
    }

    /// Builds the configuration of replica `id`, after `step` steps of key rotations.
    pub(super) fn config(&self, id: ReplicaId, step: u32, file: &[NodeConfig]) -> Config {
        let builder = builder(file)
            .lanes(self.lanes)
            .migrating(self.migrating == Some(id))
            .sealed(if self.is_sealed { Policy::Required } else { Policy::Off });
        let old = step / ROTATION_STEPS;
        let secrets = match step % ROTATION_STEPS {
            0 => vec![old],
            1 => vec![old, old + 1],
            _ => vec![old + 1, old],
        };
        let secrets: Vec<_> = secrets.into_iter().map(keys::shared).collect();
        if self.in_pairs {
            return builder.pairwise("pairs").build_with(&PairFile { id, secrets }).unwrap();
        }
        let mut secrets = secrets.into_iter();
        let builder = builder.shared_secret(secrets.next().unwrap());
        secrets.fold(builder, ConfigBuilder::accept_secret).build().unwrap()
    }
}

/// Starts a configuration with the roster `file`, and the timeouts of all runs.
pub(super) fn builder(file: &[NodeConfig]) -> ConfigBuilder {
    let builder = Config::builder("orders")
        .forward_secrecy(Policy::Off)
        .handshake_timeout(Duration::from_secs(2))
        .heartbeat_interval(Duration::from_millis(800))
        .heartbeat_timeout(Duration::from_millis(2_500))
        .reconnect_min(Duration::from_millis(50))
        .reconnect_max(Duration::from_millis(500));
    file.iter().fold(builder, |builder, node| builder.member(node.id, node.address.clone(), node.role))
}

/// The pair file of replica `id`, derived from shared `secrets`.
struct PairFile {
    id: ReplicaId,
    secrets: Vec<Secret>,
}

impl Sources for PairFile {
    fn environment(&self, _: &str) -> Option<Zeroizing<Vec<u8>>> {
        None
    }

    fn secret_file(&self, _: &Path) -> Result<Zeroizing<Vec<u8>>, SecretFileError> {
        let (app, mut lines) = (App::default(), Vec::new());
        for peer in (1..=OUTSIDER.0).map(ReplicaId).filter(|&peer| peer != self.id) {
            let line = |secret| (peer, Secret::pair_bytes(&app, secret, self.id, peer));
            lines.extend(self.secrets.iter().map(line));
        }
        Ok(Zeroizing::new(pair_file(&app, self.id, &lines).as_bytes().to_vec()))
    }
}
