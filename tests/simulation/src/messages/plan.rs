//! The cluster's shape and each replica's settings, as drawn from the seed.

use std::time::Duration;

use replink_frame::{HEADER_SIZE, ReplicaId};
use replink_requests::internals::Options;
use replink_sim::Random;
use replink_sim::internals::network::{HostId, address_of};
use replink_transport::config::{Config, ConfigBuilder, Policy};

use super::payload::LEN_MIN;
use crate::defects::Defect;
use crate::hosts::REPLICAS;
use crate::keys;

/// A grace period that is long enough for any drain.
pub(crate) const AMPLE_GRACE: Duration = Duration::from_secs(100);

/// The `link_max_age` of a replica that renews its links.
const LINK_MAX_AGE: Duration = Duration::from_millis(400);

/// The parameters that stay fixed for a whole run.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) lanes: u16,
    /// The longest payload. It follows the connections' buffers, so that no payload needs many round trips.
    pub(super) len_max: usize,
    /// The lowest payload limit that any replica may have.
    pub(super) limit_min: usize,
    pub(super) options: Options,
    is_sealed: bool,
    queue_frames: u32,
    defect: Option<Defect>,
}

/// The settings of one replica that its operator can change.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    /// The number of the secret that it offers.
    pub(super) offers: u32,
    /// The number of a second secret that it accepts.
    pub(super) accepts: Option<u32>,
    /// The replica removed from its roster, if any.
    pub(super) without: Option<HostId>,
    /// The longest payload that fits in its `max_frame_size`.
    pub(super) limit: usize,
    pub(super) bulk_rate: Option<u64>,
    pub(super) renews_links: bool,
}

impl Plan {
    pub(super) fn new(random: &mut Random, capacity: usize, defect: Option<Defect>) -> Self {
        let len_max = match capacity {
            0..1_000 => 600,
            1_000..10_000 => 5_000,
            10_000..50_000 => 30_000,
            50_000..100_000 => 90_000,
            _ => 150_000,
        };
        let windows = [100, len_max as u64 / 2, 3 * len_max as u64];
        let options = Options {
            receive_window: (!random.once_in(3)).then(|| random.pick(&windows)),
            bulk_in_flight: random.once_in(2).then(|| random.pick(&windows)),
            window_max: random.pick(&[2 * len_max as u64, 1 << 20, 64 << 20]),
            streams_max: random.pick(&[1, 2, 64]),
            removal_grace: random.pick(&[Duration::from_millis(30), AMPLE_GRACE]),
            is_successor: false,
        };
        Self {
            lanes: random.pick(&[1, 2]),
            len_max,
            limit_min: if random.once_in(3) { len_max / 2 } else { len_max },
            options,
            is_sealed: random.once_in(2),
            queue_frames: random.pick(&[2, 8, 1024]),
            defect,
        }
    }

    /// Draws the first settings of a replica.
    pub(super) fn settings(&self, random: &mut Random) -> Settings {
        Settings {
            offers: 0,
            accepts: None,
            without: None,
            limit: self.limit(random),
            bulk_rate: if random.once_in(3) { self.bulk_rate(random) } else { None },
            renews_links: false,
        }
    }

    pub(super) fn limit(&self, random: &mut Random) -> usize {
        random.pick(&[self.limit_min, self.len_max])
    }

    pub(super) fn bulk_rate(&self, random: &mut Random) -> Option<u64> {
        random.pick(&[None, Some(6), Some(30)]).map(|payloads| payloads * self.len_max as u64)
    }

    /// Returns the largest size that the ordered and the bulk window can have.
    pub(super) fn window_max(&self) -> u64 {
        self.options.receive_window.unwrap_or(self.options.window_max)
    }

    /// Returns the options of a layer, altered by the run's defect.
    pub(super) fn layer_options(&self, is_successor: bool) -> Options {
        let is_unbounded = self.defect == Some(Defect::WindowUnbounded);
        let receive_window = if is_unbounded { Some(1 << 30) } else { self.options.receive_window };
        Options { receive_window, is_successor, ..self.options }
    }

    /// Builds the configuration of a replica, altered by the run's defect.
    pub(super) fn config(&self, settings: &Settings) -> Config {
        let members = (0..REPLICAS).map(HostId).filter(|&member| settings.without != Some(member));
        let builder = builder(members, settings.offers)
            .lanes(self.lanes)
            .sealed(if self.is_sealed { Policy::Required } else { Policy::Off })
            .max_frame_size(u32::try_from(settings.limit + HEADER_SIZE).unwrap())
            .send_queue_frames(self.queue_frames)
            .send_queue_bytes(u64::from(self.queue_frames) * (self.len_max + HEADER_SIZE) as u64);
        let accepted = settings.accepts.map(keys::shared);
        let mut config = accepted.into_iter().fold(builder, ConfigBuilder::accept_secret).build().unwrap();
        config.link.bulk_rate = settings.bulk_rate.filter(|_| self.defect != Some(Defect::RateIgnored));
        config.link.link_max_age = if settings.renews_links { LINK_MAX_AGE } else { Duration::ZERO };
        config
    }
}

/// Starts a configuration with the roster, secret number `secret`, and the timeouts of all runs.
pub(crate) fn builder(members: impl Iterator<Item = HostId>, secret: u32) -> ConfigBuilder {
    let builder = Config::builder("orders")
        .shared_secret(keys::shared(secret))
        .handshake_timeout(Duration::from_secs(2))
        .heartbeat_interval(Duration::from_millis(800))
        .heartbeat_timeout(Duration::from_millis(2_500))
        .reconnect_min(Duration::from_millis(50))
        .reconnect_max(Duration::from_millis(500));
    members.fold(builder, |builder, member| builder.node(ReplicaId(member.0), address_of(member)))
}

/// Draws the length of a payload. Most are short.
pub(crate) fn draw_len(random: &mut Random, len_max: usize) -> usize {
    match random.below(12) {
        0 => len_max,
        1 | 2 => random.between(LEN_MIN, len_max),
        _ => random.between(LEN_MIN, 200),
    }
}
