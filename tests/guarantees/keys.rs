//! Checks that each way applies every key of `[cluster.auth]` and `[cluster.link]`, or warns of it, unless it
//! is for nodes only.

use std::collections::BTreeSet;
use std::path::Path;

use replink_transport::Config;

use crate::contract::PROMISES;
use crate::support::settings::{Files, Settings};
use crate::ways::Way;

/// The keys that every way applies, each with the scenario that shows it.
const APPLIED: &[(&str, &str)] = &[
    ("auth.app", "another_key_or_another_app_gets_no_link"),
    ("auth.enabled", "frames_of_every_size_cross_on_every_kind_of_link"),
    ("auth.migrating", "a_peer_without_a_key_links_only_during_a_migration"),
    ("auth.shared_secret", "another_key_or_another_app_gets_no_link"),
    ("auth.shared_secret_file", "every_accepted_key_gives_a_link"),
    ("auth.accept_secrets", "every_accepted_key_gives_a_link"),
    ("auth.accept_secret_files", "every_accepted_key_gives_a_link"),
    ("auth.pairwise", "pair_secrets_replace_the_shared_key"),
    ("auth.min_version", "a_peer_of_version_1_links_only_if_that_version_is_accepted"),
    ("auth.version", "frames_of_every_size_cross_on_every_kind_of_link"),
    ("auth.allow", "an_address_outside_allow_is_closed_unread"),
    ("auth.handshake_timeout", "a_silent_client_is_closed_at_the_handshake_timeout"),
    ("auth.max_pending", "connections_beyond_the_limits_are_closed_until_a_slot_is_free"),
    ("auth.max_pending_per_address", "connections_beyond_the_limits_are_closed_until_a_slot_is_free"),
    ("link.sealed", "a_link_has_the_protection_that_the_policies_agree_on"),
    ("link.forward_secrecy", "a_link_has_the_protection_that_the_policies_agree_on"),
    ("link.post_quantum", "a_link_has_the_protection_that_the_policies_agree_on"),
    ("link.max_frame_size", "an_oversized_frame_ends_the_link_and_the_peer_learns_why"),
    ("link.tcp_notsent_lowat", "the_socket_gets_the_configured_options"),
    ("link.send_buffer_size", "the_socket_gets_the_configured_options"),
    ("link.receive_buffer_size", "the_socket_gets_the_configured_options"),
    ("link.heartbeat_interval", "an_idle_link_pings_at_its_interval_and_stays_up"),
    ("link.heartbeat_timeout", "a_silent_peer_ends_the_link_and_a_waiting_send"),
];

/// The limits of the send queue. `keep_alive` stays within any, because it holds one frame at a time, and an
/// empty queue accepts any frame.
const QUEUE_LIMITS: [&str; 2] = ["link.send_queue_frames", "link.send_queue_bytes"];

/// The keys that a node applies, and that the other ways warn of, each with the scenario that shows the
/// warning.
const WARNED_OF: &[(&str, &str)] = &[
    ("link.lanes", "a_lane_beyond_lanes_links_and_causes_one_warning"),
    ("link.link_max_age", "a_link_that_reaches_its_age_stays_up_and_causes_one_warning"),
];

/// The keys about things that only a node has: shards, a loop that redials, and the cluster kit. The node's
/// own tests cover them.
const FOR_NODES_ONLY: &[&str] = &["link.driver", "link.busy_poll", "link.reconnect_min", "link.bulk_rate"];

/// It limits the pause between a node's dials. On compio, it is the least age at which a link is renewed, and
/// sets how long a lane counts as down. The other ways have no use for it.
const RECONNECT_MAX: &str = "link.reconnect_max";

/// What one way does with the keys. A key comes with its scenario, if the contract has one for that way.
#[derive(Default)]
struct Lists {
    applied: Vec<(&'static str, Option<&'static str>)>,
    warned_of: Vec<(&'static str, &'static str)>,
    /// The keys about things that this way does not have.
    unused: Vec<&'static str>,
}

impl Lists {
    fn of(way: Way) -> Self {
        let mut lists = Self::default();
        lists.applied.extend(APPLIED.iter().map(|&(key, scenario)| (key, Some(scenario))));
        let full_queue =
            (way != Way::KeepAlive).then_some("a_full_queue_refuses_a_frame_and_later_takes_more");
        lists.applied.extend(QUEUE_LIMITS.map(|key| (key, full_queue)));
        if matches!(way, Way::Node | Way::NodeQueueAsync) {
            lists.applied.push(("link.lanes", Some("a_lane_beyond_lanes_is_refused")));
            lists.applied.push(("link.link_max_age", None));
        } else {
            lists.warned_of.extend(WARNED_OF);
        }
        if matches!(way, Way::KeepAlive | Way::FramedLink) {
            lists.unused.push(RECONNECT_MAX);
        } else {
            lists.applied.push((RECONNECT_MAX, None));
        }
        lists.unused.extend(FOR_NODES_ONLY);
        lists
    }

    fn keys(&self) -> Vec<&'static str> {
        let applied = self.applied.iter().map(|&(key, _)| key);
        let warned_of = self.warned_of.iter().map(|&(key, _)| key);
        applied.chain(warned_of).chain(self.unused.iter().copied()).collect()
    }

    fn scenarios(&self) -> impl Iterator<Item = &'static str> {
        let applied = self.applied.iter().filter_map(|&(_, scenario)| scenario);
        applied.chain(self.warned_of.iter().map(|&(_, scenario)| scenario))
    }
}

/// Returns the keys that the loader accepts. It lists those of a table in its hint for an unknown key.
fn configurable_keys() -> BTreeSet<String> {
    let settings = Settings::link("qqqqqqqq = 1").and_auth("qqqqqqqq = 1");
    let errors =
        Config::parse(&settings.text(), Path::new("/cluster.toml"), &Files(0)).unwrap_err().to_string();
    let keys_of = |table: &'static str| {
        let (_, rest) =
            errors.split_once(&format!("[cluster.{table}] takes ")).unwrap_or_else(|| panic!("{errors}"));
        rest.lines().next().unwrap().split(", ").map(move |key| format!("{table}.{key}"))
    };
    keys_of("auth").chain(keys_of("link")).collect()
}

#[test]
fn every_key_is_applied_or_warned_of_or_for_nodes_only() {
    let configurable = configurable_keys();
    for way in Way::ALL {
        let listed = Lists::of(way).keys();
        for key in &configurable {
            let count = listed.iter().filter(|&listed| listed == key).count();
            assert_eq!(count, 1, "cluster.{key} must be in exactly one list for {way:?}");
        }
        for key in listed {
            assert!(configurable.contains(key), "cluster.{key} is listed, but the loader has no such key");
        }
    }
}

#[test]
fn the_scenario_of_each_key_runs_on_its_way() {
    // A node applies its settings whichever call sends its frames.
    for way in Way::ALL.into_iter().filter(|&way| way != Way::NodeQueueAsync) {
        for name in Lists::of(way).scenarios() {
            let promise = PROMISES.iter().find(|promise| promise.name == name);
            let promise = promise.unwrap_or_else(|| panic!("the contract has no scenario {name}"));
            assert_eq!(promise.exemption(way), None, "{name} does not run on {way:?}");
        }
    }
}
