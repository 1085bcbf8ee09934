//! Tests every combination of the `sealed` and `forward_secrecy` policies of two ends: which flags the link
//! gets, which end refuses it, and what the nodes report.

use replink_frame::{Flags, ReplicaId, Status, Version};
use replink_handshake::{DialError, FlagPolicy};
use replink_tests::fixtures::{HYBRID, SECRET};
use replink_tests::links::{ACCEPTOR, AUTH, PLAIN_PEERS, config_with, endpoint_with, shake_hands};
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, poll_until};
use replink_tests::raw_peer::{RawPeer, at, put};
use replink_tests::watchdog::with_watchdog;
use replink_transport::config::Policy::{self, Off, Optional, Required};
use replink_transport::exchange::{AcceptFailure, DialFailure};
use replink_transport::mesh::MeshWarning;
use replink_transport::node::{NodeOptions, RejectedBy, Warning};
use replink_transport::{Endpoint, EndpointError, EndpointSettings};
use std::assert_matches;

const POLICIES: [Policy; 3] = [Off, Optional, Required];

/// The result for one flag: the link has it, lacks it, or is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    With,
    Without,
    /// The acceptor sends an authenticated reject.
    RefusedByAcceptor,
    /// The dialer sees the mismatch in the challenge and sends an authenticated reject (D-12).
    RefusedByDialer,
}
use Outcome::{RefusedByAcceptor, RefusedByDialer, With, Without};

/// Rows are the dialer's policy and columns are the acceptor's, both in the order of `POLICIES`.
const TABLE: [[Outcome; 3]; 3] = [
    [Without, Without, RefusedByAcceptor], //
    [Without, With, With],
    [RefusedByDialer, With, With],
];

const SETTINGS: [(&str, Flags); 2] = [("sealed", Flags::SEALED), ("forward_secrecy", Flags::EPHEMERAL)];

/// Returns every pair of indexes into `POLICIES`, one index for each entry of `SETTINGS`.
fn combinations() -> impl Iterator<Item = [usize; 2]> {
    (0..POLICIES.len()).flat_map(|one| (0..POLICIES.len()).map(move |other| [one, other]))
}

fn link_settings(policies: [usize; 2]) -> String {
    let line = |index: usize| {
        let (setting, _) = SETTINGS[index];
        format!("{setting} = \"{}\"\n", POLICIES[policies[index]].as_str())
    };
    line(0) + &line(1)
}

#[test]
fn every_policy_combination_gives_the_expected_outcome() {
    with_watchdog(|| {
        for (dialer, acceptor) in combinations().flat_map(|one| combinations().map(move |other| (one, other)))
        {
            let what = format!("dialer {dialer:?}, acceptor {acceptor:?}");
            let dialing = endpoint_with(0, AUTH, &link_settings(dialer));
            let answering = endpoint_with(ACCEPTOR, AUTH, &link_settings(acceptor));
            let outcomes = [0, 1].map(|index| TABLE[dialer[index]][acceptor[index]]);
            let (dialed, accepted) = shake_hands(&dialing, &answering);
            if outcomes.contains(&RefusedByAcceptor) {
                let Err(AcceptFailure::Rejected(rejection)) = accepted else {
                    panic!("{what}: {accepted:?}")
                };
                assert_eq!(
                    (rejection.status, rejection.authenticated),
                    (Status::POLICY_MISMATCH, true),
                    "{what}"
                );
                let Err(DialFailure::Handshake(DialError::Rejected(reject))) = dialed else {
                    panic!("{what}: {dialed:?}")
                };
                assert_eq!((reject.status, reject.authenticated), (Status::POLICY_MISMATCH, true), "{what}");
            } else if outcomes.contains(&RefusedByDialer) {
                let Err(DialFailure::Handshake(error @ DialError::Policy { .. })) = dialed else {
                    panic!("{what}: {dialed:?}")
                };
                assert_eq!(
                    (error.status(), error.is_proved()),
                    (Some(Status::POLICY_MISMATCH), true),
                    "{what}"
                );
                let Err(AcceptFailure::RejectedByPeer(reject)) = accepted else {
                    panic!("{what}: {accepted:?}")
                };
                let found = (reject.from, reject.status, reject.authenticated);
                assert_eq!(found, (ReplicaId(0), Status::POLICY_MISMATCH, true), "{what}");
            } else {
                let expected = SETTINGS.iter().zip(outcomes).filter(|(_, outcome)| *outcome == With);
                let expected = expected.fold(Flags::NONE, |all, ((_, flag), _)| all | *flag);
                let expected = if outcomes == [With; 2] { HYBRID } else { expected };
                for end in [dialed.unwrap(), accepted.unwrap()] {
                    assert_eq!(end.peer().flags, expected, "{what}");
                }
            }
        }
    });
}

#[test]
fn every_combination_of_post_quantum_gives_the_expected_outcome() {
    with_watchdog(|| {
        let with = |replica, index: usize| {
            endpoint_with(replica, AUTH, &format!("post_quantum = '{}'", POLICIES[index].as_str()))
        };
        for [dialer, acceptor] in combinations() {
            let outcome = match shake_hands(&with(0, dialer), &with(ACCEPTOR, acceptor)) {
                (Ok(near), Ok(far)) => {
                    assert_eq!(near.peer().flags, far.peer().flags);
                    assert_eq!(near.peer().flags | Flags::POST_QUANTUM, HYBRID);
                    assert_eq!(with(0, dialer).warnings(near.peer(), false).count(), 0);
                    if near.peer().flags == HYBRID { With } else { Without }
                }
                (Err(near), Err(far)) => {
                    assert_eq!(near.status(), Some(Status::POLICY_MISMATCH));
                    for text in [near.to_string(), far.to_string()] {
                        assert!(text.contains("cluster.link.post_quantum"), "{text}");
                    }
                    if matches!(far, AcceptFailure::Rejected(_)) {
                        RefusedByAcceptor
                    } else {
                        RefusedByDialer
                    }
                }
                ends => panic!("{ends:?}"),
            };
            assert_eq!(outcome, TABLE[dialer][acceptor], "dialer {dialer}, acceptor {acceptor}");
        }
    });
}

/// H-12, H-13: unauthenticated and version 1 links have no flags, so an end that requires one gets no such
/// link.
#[test]
fn links_without_flags_are_refused_if_a_flag_is_required() {
    with_watchdog(|| {
        let version_1 = format!("{AUTH}\nversion = 1\nmin_version = 1");
        for auth in [&version_1[..], "enabled = false"] {
            for policies in combinations().filter(|policies| !policies.contains(&2)) {
                let [dialing, answering] =
                    [0, ACCEPTOR].map(|replica| endpoint_with(replica, auth, &link_settings(policies)));
                let (dialed, accepted) = shake_hands(&dialing, &answering);
                for end in [dialed.unwrap(), accepted.unwrap()] {
                    assert_eq!(end.peer().flags, Flags::NONE, "{policies:?}");
                }
            }
        }
        // An acceptor that allows version 1 and requires a flag. The configuration file forbids this, but the
        // API allows it.
        for (setting, flag) in SETTINGS {
            let config = config_with(AUTH, "");
            let local = config.endpoint(ReplicaId(ACCEPTOR), 7, 1).unwrap().local().clone();
            let mut settings = EndpointSettings::new(local, config.auth.keys.clone(), config.roster());
            settings.flags = FlagPolicy::new(Flags::NONE, flag);
            settings.min_version = Version::V1;
            let answering = Endpoint::new(settings.clone()).unwrap();
            let dialing = endpoint_with(0, &version_1, "sealed = \"optional\"");
            let (dialed, accepted) = shake_hands(&dialing, &answering);
            let Err(AcceptFailure::Rejected(rejection)) = accepted else { panic!("{accepted:?}") };
            assert_eq!(rejection.status, Status::POLICY_MISMATCH, "{setting}");
            assert_matches!(dialed, Err(DialFailure::Handshake(DialError::Rejected(_))));

            settings.version = Version::V1;
            let error = Endpoint::new(settings).unwrap_err();
            assert_eq!(error, EndpointError::Unavailable { flags: flag }, "{setting}");
        }
    });
}

/// Starts replica 0 (the dialer) and replica 1, each with its own link settings.
fn start_pair(dialer: &str, acceptor: &str) -> (ClusterFixture, [Replica; 2]) {
    let fixture = ClusterFixture::new(2, "");
    let start = |id, link: &str| {
        let config = fixture.config(AUTH, &format!("{FAST_RECONNECT}{link}"));
        Replica::start(&fixture, config, NodeOptions::new(ReplicaId(id)), 1)
    };
    let replicas = [start(0, dialer), start(1, acceptor)];
    (fixture, replicas)
}

#[test]
fn both_nodes_report_a_policy_mismatch() {
    with_watchdog(|| {
        for (setting, flag) in SETTINGS.into_iter().chain([("post_quantum", Flags::POST_QUANTUM)]) {
            let others = if flag == Flags::EPHEMERAL { "sealed = \"off\"\n" } else { "" };
            let [required, off] =
                ["required", "off"].map(|policy| format!("{others}{setting} = \"{policy}\"\n"));

            // The end that requires the flag sends the reject, and both ends see it as authenticated.
            for (dialer, acceptor, by) in [
                (&off, &required, [RejectedBy::Peer, RejectedBy::Us]),
                (&required, &off, [RejectedBy::Us, RejectedBy::Peer]),
            ] {
                let (_fixture, mut replicas) = start_pair(dialer, acceptor);
                poll_until(&mut replicas, "both nodes report a refusal", |replicas| {
                    replicas.iter().all(|replica| replica.refusals().count() > 0)
                });
                for ((replica, by), peer) in replicas.iter().zip(by).zip([1, 0]) {
                    let refusal = replica.refusals().next().unwrap();
                    assert_eq!((refusal.status, refusal.authenticated), (Status::POLICY_MISMATCH, true));
                    assert_eq!((refusal.by, refusal.peer), (by, Some(ReplicaId(peer))));
                    let named = format!("cluster.link.{setting}");
                    assert!(refusal.explanation.contains(&named), "{}", refusal.explanation);
                    let counted = replica.handle().stats().handshakes;
                    assert!(counted.iter().any(|&(status, who, count)| {
                        (status, who) == (Status::POLICY_MISMATCH, by) && count > 0
                    }));
                    let declined = |warning: &&Warning| matches!(warning, Warning::Declined { .. });
                    assert_eq!(
                        replica.warnings().filter(declined).count(),
                        0,
                        "no `Declined` warning when the reason is known"
                    );
                    assert_eq!(replica.ups().count(), 0, "no link without the required flag");
                }
            }
        }
    });
}

/// The node that offered the missing flag warns once per peer, but counts every weaker link.
#[test]
fn node_warns_once_about_links_that_lack_an_optional_flag() {
    with_watchdog(|| {
        for (setting, flag) in SETTINGS {
            let lanes = "lanes = 2\n";
            let [optional, off] =
                ["optional", "off"].map(|policy| format!("{lanes}{setting} = \"{policy}\"\n"));
            for (files, offering) in [([&optional, &off], 0), ([&off, &optional], 1)] {
                let (_fixture, mut replicas) = start_pair(files[0], files[1]);
                let up = |replicas: &mut [Replica]| replicas.iter().all(|replica| replica.ups().count() == 2);
                poll_until(&mut replicas, "all links are up", up);
                poll_until(&mut replicas, "the node warns", |replicas| {
                    replicas[offering].warnings().count() > 0
                });
                let other = ReplicaId(u8::from(offering == 0));
                let warnings: Vec<_> = replicas[offering].warnings().collect();
                let Warning::Mesh(MeshWarning::Weaker { peer, missing, .. }) = warnings[0] else {
                    panic!("{warnings:?}")
                };
                assert_eq!((warnings.len(), *peer, *missing), (1, other, flag), "{warnings:?}");
                assert_eq!(replicas[offering].handle().stats().weaker_links, [(other, 2)]);
                let declining = &replicas[1 - offering];
                assert_eq!(
                    (declining.warnings().count(), declining.handle().stats().weaker_links),
                    (0, vec![])
                );
            }
        }
    });
}

/// A minimal configuration enables both protections.
#[test]
fn links_are_sealed_and_forward_secret_by_default() {
    with_watchdog(|| {
        let (_fixture, mut replicas) = start_pair("", "");
        poll_until(&mut replicas, "the link is up", |replicas| {
            replicas.iter().all(|replica| replica.ups().count() == 1)
        });
        for replica in &replicas {
            let up = replica.ups().next().unwrap();
            assert_eq!(up.peer.flags, HYBRID | Flags::RENEWAL);
            assert_eq!(replica.warnings().count(), 0);
        }
    });
}

/// A dialer that does not implement D-12 closes the connection without a reject. If the acceptor declined one
/// of its flags, the acceptor warns that this is the likely cause.
#[test]
fn silent_close_after_a_declined_flag_causes_a_warning() {
    with_watchdog(|| {
        for (setting, flag) in SETTINGS {
            let fixture = ClusterFixture::new(2, "");
            let others = if flag == Flags::EPHEMERAL { PLAIN_PEERS } else { "" };
            let config = fixture.config(AUTH, &format!("{FAST_RECONNECT}{others}{setting} = \"off\"\n"));
            let mut replicas = [Replica::start(&fixture, config, NodeOptions::new(ReplicaId(1)), 1)];
            let mut older = fixture.raw(1, 1);
            let mut hello = RawPeer::new(0, SECRET).hello();
            put(&mut hello, at::FLAGS, &flag.0.to_le_bytes());
            older.send(&hello);
            older.stop_sending();
            poll_until(&mut replicas, "the node warns", |replicas| replicas[0].warnings().count() > 0);
            let warning = replicas[0].warnings().next().unwrap();
            let Warning::Declined { peer, flags, .. } = warning else { panic!("{warning}") };
            assert_eq!((*peer, *flags), (ReplicaId(0), flag));
            let text = warning.to_string();
            assert!(text.contains("policy_mismatch") && text.contains(&flag.to_string()), "{text}");
            assert_eq!(replicas[0].refusals().count(), 0);
        }
    });
}

/// If no flag was declined, a peer that disconnects after the challenge is only counted.
#[test]
fn silent_close_without_a_declined_flag_causes_no_warning() {
    with_watchdog(|| {
        let fixture = ClusterFixture::new(2, "");
        let config = fixture.config(AUTH, PLAIN_PEERS);
        let mut replicas = [Replica::start(&fixture, config, NodeOptions::new(ReplicaId(1)), 1)];
        let mut client = fixture.raw(1, 1);
        client.send(&RawPeer::new(0, SECRET).hello());
        drop(client);
        poll_until(&mut replicas, "the broken handshake is counted", |replicas| {
            replicas[0].handle().stats().broken > 0
        });
        assert_eq!(replicas[0].warnings().count(), 0);
    });
}
