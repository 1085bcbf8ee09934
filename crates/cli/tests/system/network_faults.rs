//! Network faults: unplugged cables, firewalls, packet loss and address changes. Each test runs its own
//! cluster on simulated hosts, and checks the replicas' events and logs.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use crate::support::cluster::Cluster;
use crate::support::deployment::{
    Deployment, HEARTBEAT_TIMEOUT, Plan, TARGET, TARGET_LINKS, assert_logged, in_network,
};
use crate::support::hosts::Router;
use crate::support::load::Shape;
use crate::support::process::{Finished, Running, finish, replink, serve_command};
use crate::support::random_faults::{self, ALL_LINKS};
use crate::support::sandbox::Sandbox;
use replink_tests::random::for_each_seed;
use replink_tests::shard_threads::wait_until;
use replink_tests::skip::skipped;

/// The ends of the target replica's links, as (reporting replica, peer). Replica 0 prints no events.
const BOTH_ENDS: [(u8, u8); 5] = [(1, TARGET), (3, TARGET), (TARGET, 0), (TARGET, 1), (TARGET, 3)];

#[test]
fn links_recover_after_a_cable_is_unplugged() {
    in_network(|router| {
        cut(router, &Plan::default(), Duration::ZERO);
    });
}

#[test]
#[ignore = "takes more than a minute: just networks"]
fn links_recover_after_a_one_minute_outage() {
    in_network(|router| {
        cut(router, &Plan::default(), Duration::from_secs(60));
    });
}

/// Most containers forbid `io_uring`. The `epoll` driver must recover in the same way.
#[test]
fn links_recover_from_an_outage_without_io_uring() {
    in_network(|router| {
        let profile = Sandbox::denying(&["io_uring_setup", "io_uring_enter", "io_uring_register"]);
        let start = |_, command: &mut Command| {
            Running::new(profile.spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped())))
        };
        let outputs = cut(router, &Plan { start: &start, ..Plan::default() }, Duration::ZERO);
        for finished in outputs.values() {
            assert_logged(&finished.stderr, &["io_uring can't be used here, so the driver is poll"]);
        }
    });
}

/// Unplugs the target replica until its links time out, plus `longer`. Checks recovery and returns each
/// replica's output.
fn cut(router: &Router, plan: &Plan<'_>, longer: Duration) -> BTreeMap<u8, Finished> {
    let mut cluster = Deployment::start(router, plan);
    cluster.target_host().unplug();
    for (at, peer) in BOTH_ENDS {
        cluster.expect_down(at, peer, &["silent"]);
    }
    cluster.expect(1, "unreachable", |event| event["peer"] == TARGET);
    cluster.expect_others_to_progress();
    thread::sleep(longer);
    cluster.target_host().plug();
    cluster.expect_links(&TARGET_LINKS);
    let (_, outputs) = cluster.end(&TARGET_LINKS);
    assert_logged(&outputs[&1].stderr, &["WARN", "peer=2", "nothing was heard"]);
    outputs
}

/// Drops the target replica's packets to replica 1 (its dialer) and replica 3 (which it dials), but not
/// theirs to it.
#[test]
fn links_recover_from_one_way_packet_loss() {
    in_network(|router| {
        let mut cluster = Deployment::start(router, &Plan::default());
        let [from, dials, is_dialed] = [TARGET, 1, 3].map(|id| cluster.hosts[usize::from(id)].address);
        router.filter(&format!(
            "chain lose {{ type filter hook forward priority 0;
                 ip saddr {from} ip daddr {{ {dials}, {is_dialed} }} drop; }}"
        ));
        for other in [1, 3] {
            cluster.expect_down(other, TARGET, &["silent"]);
            cluster.expect_down(TARGET, other, &["ended", "reset", "silent"]);
        }
        for (dialer, peer) in [(1, TARGET), (TARGET, 3)] {
            let unreachable = cluster.expect(dialer, "unreachable", |event| event["peer"] == peer);
            assert_eq!(unreachable["reason"], "timed_out", "{unreachable}");
        }
        cluster.expect_others_to_progress();
        router.heal();
        let pairs = [(1, TARGET), (TARGET, 3)];
        cluster.expect_links(&pairs);
        let (_, outputs) = cluster.end(&pairs);
        assert_logged(&outputs[&3].stderr, &["WARN", "peer=2", "nothing was heard"]);
        for (dialer, peer) in [(1, "peer=2"), (TARGET, "peer=3")] {
            assert_logged(&outputs[&dialer].stderr, &["WARN", peer, "does a firewall drop the connection?"]);
        }
    });
}

/// Expects both ends to lose the target replica's links while new connections still work. A dialer may then
/// reconnect before the acceptor times out, which supersedes the old link.
fn expect_lost(cluster: &mut Deployment) {
    for (at, peer) in BOTH_ENDS {
        let dials = at < peer; // H-1
        // If the new link comes first, an acceptor closes the old one, and gets no answer (D-14).
        let replaced = &["silent", "superseded", "timed_out"];
        cluster.expect_down(at, peer, if dials { &["silent"] } else { replaced });
    }
}

/// A restarted stateful firewall silently drops connections whose SYN it has not seen.
#[test]
fn links_recover_after_a_firewall_loses_its_state() {
    in_network(|router| {
        // Changing the conntrack zone discards the known connections. Replica 2 is at 10.0.0.3.
        let firewall = |zone: u8| {
            router.filter(&format!(
                "chain remember {{ type filter hook prerouting priority -300; ct zone set {zone}; }}
                 chain know {{ type filter hook forward priority 0;
                     ip saddr != 10.0.0.3 ip daddr != 10.0.0.3 accept
                     ct state established accept
                     tcp flags & (fin | syn | rst | ack) == syn accept
                     drop; }}"
            ));
        };
        firewall(1);
        let mut cluster = Deployment::start(router, &Plan::default());
        firewall(2);
        expect_lost(&mut cluster);
        // The firewall stays in place, and admits new connections.
        cluster.expect_links(&TARGET_LINKS);
        let (report, _) = cluster.end(&TARGET_LINKS);
        assert_eq!(report.downs.len(), 1);
    });
}

/// Drops packets of more than `mtu` bytes on the target replica's cable, without an ICMP error. Waits until
/// that has stalled its link with replica 0, which carries the load.
fn open_mtu_black_hole(router: &Router, cluster: &mut Deployment, mtu: u32) {
    router
        .filter("chain hush { type filter hook output priority 0; icmp type destination-unreachable drop; }");
    cluster.target_host().set_mtu(mtu);
    cluster.expect_down(TARGET, 0, &["silent"]);
}

#[test]
fn mtu_black_hole_is_reported_and_fixed_by_mtu_probing() {
    in_network(|router| {
        let mut cluster = Deployment::start(router, &Plan::default());
        // The handshake fits into the smallest MTU of IPv6, so the link comes up and then times out again.
        open_mtu_black_hole(router, &mut cluster, 1280);
        let pair = [(0, TARGET)];
        cluster.expect_links(&pair);
        // Apply the remedy from `docs/troubleshooting.md` on the sender. It affects only new connections.
        let probing = || fs::write("/proc/sys/net/ipv4/tcp_mtu_probing", "2").unwrap();
        cluster.hosts[0].run(probing);
        cluster.expect_down(TARGET, 0, &["silent"]);
        cluster.expect_links(&pair);
        let (report, outputs) = cluster.end(&pair);
        assert_eq!(report.downs.len(), 2, "{:?}", report.downs);
        assert_logged(&outputs[&TARGET].stderr, &["WARN", "peer=0", "tcp_mtu_probing"]);
    });
}

#[test]
fn mtu_black_hole_for_kem_records_is_reported_and_fixed_by_a_lower_mtu() {
    in_network(|router| {
        let mut cluster = Deployment::start(router, &Plan::default());
        open_mtu_black_hole(router, &mut cluster, 1100);
        cluster.wait_until("a handshake has timed out", |all| {
            all.metrics(TARGET).get("replink_handshakes_broken_total") > 0.0
        });
        // This is the remedy from `docs/troubleshooting.md`.
        cluster.target_host().set_own_mtu(1100);
        let pair = [(0, TARGET)];
        cluster.expect_links(&pair);
        let (_, outputs) = cluster.end(&pair);
        assert_logged(&outputs[&TARGET].stderr, &["WARN", "ML-KEM", "MTU"]);
    });
}

/// The dialer's handshake completes, because only its last message is lost.
#[test]
fn probe_and_status_report_a_black_hole_towards_the_acceptor() {
    in_network(|router| {
        let [dialer, acceptor] = [1, 2].map(|last| router.host(last));
        let cluster = Cluster::of(vec![(dialer.address, 7400).into(), (acceptor.address, 7400).into()]);
        cluster.write_for_hosts("shared_secret_file = \"cluster.key\"", "");
        router.filter(&format!(
            "chain lose {{ type filter hook forward priority 0; ip daddr {} meta length > 1100 drop; }}",
            acceptor.address
        ));
        let metrics = ["--metrics", &format!("{}:9400", acceptor.address)];
        let _serve =
            Running::listening(&mut acceptor.command(serve_command(&cluster.config(), 1).args(metrics)));

        let arguments = ["probe", "--replica-id", "0", "--peer", "1", "--config"];
        let probe = finish(&mut dialer.command(replink().args(arguments).arg(cluster.config())));
        assert_eq!(probe.status.code(), Some(3), "{}", probe.stdout);
        assert!(probe.stdout.contains("MTU"), "{}", probe.stdout);
        wait_until("the acceptor's status names the cause", || {
            let shown = finish(&mut acceptor.command(replink().arg("status").args(metrics))).stdout;
            shown.contains("kem_unfinished") && shown.contains("MTU")
        });
    });
}

/// A single frame takes longer than the heartbeat timeout, but the link must stay up.
#[test]
fn a_slow_network_carries_large_frames() {
    in_network(|router| {
        let large = Shape { body_max: 4 << 20, in_flight_max: 2, interval: Duration::from_millis(500) };
        let cluster = Deployment::start(router, &Plan { load: large, ..Plan::default() });
        if !cluster.target_host().throttle(4) {
            return skipped("cannot limit bandwidth (tc, tbf)");
        }
        thread::sleep(Duration::from_secs(12));
        let (report, _) = cluster.end(&[(0, TARGET)]);
        assert!(report.downs.is_empty(), "{:?}", report.downs);
        let pause = report.pause_max(TARGET);
        assert!(pause > HEARTBEAT_TIMEOUT, "no frame took long enough: {pause:?}");
    });
}

/// The replica's DNS name is updated to point at the new host.
#[test]
fn a_replica_moves_to_another_machine() {
    in_network(|router| {
        let mut cluster = Deployment::start(router, &Plan { named: true, ..Plan::default() });
        // The old host disappears without sending a reset.
        router.filter("chain lose { type filter hook prerouting priority 0; ip daddr 10.0.0.3 drop; }");
        cluster.replica(TARGET).signal("KILL");
        cluster.hosts[usize::from(TARGET)] = router.host(7);
        cluster.names.as_ref().unwrap().set_address(TARGET, cluster.target_host().address);
        cluster.restart(TARGET);
        cluster.expect_links(&TARGET_LINKS);
        cluster.end(&TARGET_LINKS);
    });
}

/// A host's address changes while its replica runs, and its DNS name is updated.
#[test]
fn links_recover_after_an_address_change() {
    in_network(|router| {
        let mut cluster = Deployment::start(router, &Plan { named: true, ..Plan::default() });
        cluster.hosts[usize::from(TARGET)].move_to(7);
        cluster.names.as_ref().unwrap().set_address(TARGET, cluster.target_host().address);
        expect_lost(&mut cluster);
        cluster.expect_links(&TARGET_LINKS);
        cluster.end(&TARGET_LINKS);
    });
}

/// While DNS is down, links stay up, and a dialer reconnects to the peer's last known address.
#[test]
fn links_recover_during_a_dns_outage() {
    in_network(|router| {
        let mut cluster = Deployment::start(router, &Plan { named: true, ..Plan::default() });
        cluster.names.as_ref().unwrap().stop_answering();
        cluster.target_host().unplug();
        cluster.expect_down(1, TARGET, &["silent"]);
        cluster.expect_down(TARGET, 1, &["silent"]);
        cluster.expect_others_to_progress();
        // Wait for two resolver timeouts of one second each.
        thread::sleep(Duration::from_millis(2500));
        cluster.target_host().plug();
        cluster.expect_links(&TARGET_LINKS);
        let (_, outputs) = cluster.end(&TARGET_LINKS);
        assert_logged(&outputs[&1].stderr, &["WARN", "peer=2", "can't look up replica-2.test:7400"]);
    });
}

/// Drops 3% of all packets.
#[test]
fn links_survive_random_packet_loss() {
    in_network(|router| {
        let cluster = Deployment::start(router, &Plan::default());
        router.filter("chain lose { type filter hook forward priority 0; numgen random mod 100 < 3 drop; }");
        thread::sleep(Duration::from_secs(8));
        cluster.end(&[]);
    });
}

/// Runs eight rounds of random faults for each seed.
#[test]
#[ignore = "takes minutes: just networks"]
fn cluster_recovers_from_random_faults() {
    in_network(|router| {
        for_each_seed(1, |random| {
            let mut cluster = Deployment::start(router, &Plan::default());
            random_faults::run_rounds(8, &mut cluster, router, random);
            cluster.end(&ALL_LINKS);
        });
    });
}
