//! What real networks do to a cluster: cables, firewalls, and routers that pass on a part. Each test has machines of its
//! own; what happened is read from what replicas tell.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use crate::support::deployed::{
    BACK, Deployed, HEARTBEAT_TIMEOUT, ITS_LINKS, Plan, TROUBLED, assert_logged, in_network,
};
use crate::support::hosts::Router;
use crate::support::load::Shape;
use crate::support::process::{Finished, Running};
use crate::support::sandbox::Sandbox;
use crate::support::troubles::{self, ALL_LINKS};
use replink_tests::random::for_each_seed;
use replink_tests::skipped::skipped;

/// Who tells of links of the replica in trouble, and with whom.
const BOTH_ENDS: [(u8, u8); 5] = [(1, TROUBLED), (3, TROUBLED), (TROUBLED, 0), (TROUBLED, 1), (TROUBLED, 3)];

#[test]
fn a_cable_is_cut_and_mended() {
    in_network(|router| {
        cut(router, &Plan::default(), Duration::ZERO);
    });
}

#[test]
#[ignore = "takes more than a minute: just networks"]
fn a_cable_is_cut_for_a_minute() {
    in_network(|router| {
        cut(router, &Plan::default(), Duration::from_secs(60));
    });
}

/// Where nobody may use `io_uring`, as in most containers, links go through the same by `epoll`.
#[test]
fn a_cable_is_cut_without_io_uring() {
    in_network(|router| {
        let profile = Sandbox::denying(&["io_uring_setup", "io_uring_enter", "io_uring_register"]);
        let start = |_, command: &mut Command| {
            Running::new(profile.spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped())))
        };
        let told = cut(router, &Plan { start: &start, ..Plan::default() }, Duration::ZERO);
        for finished in told.values() {
            assert_logged(&finished.stderr, &["io_uring can't be used here, so the driver is poll"]);
        }
    });
}

/// Gives what replicas have told of it.
fn cut(router: &Router, plan: &Plan<'_>, longer: Duration) -> BTreeMap<u8, Finished> {
    let mut cluster = Deployed::start(router, plan);
    cluster.troubled().unplug();
    for (at, peer) in BOTH_ENDS {
        cluster.expect_down(at, peer, &["silent"]);
    }
    cluster.expect(1, "unreachable", |event| event["peer"] == TROUBLED);
    thread::sleep(longer);
    cluster.troubled().plug();
    cluster.expect_links(&ITS_LINKS, BACK);
    let (_, told) = cluster.end(&ITS_LINKS);
    assert_logged(&told[&1].stderr, &["WARN", "peer=2", "nothing was heard"]);
    told
}

/// What goes from one machine to two others is lost, and what comes back is not. It is dialed by one of them, and dials the
/// other.
#[test]
fn one_direction_is_gone() {
    in_network(|router| {
        let mut cluster = Deployed::start(router, &Plan::default());
        let [from, dials, is_dialed] = [TROUBLED, 1, 3].map(|id| cluster.hosts[usize::from(id)].address);
        router.filter(&format!(
            "chain lose {{ type filter hook forward priority 0;
                 ip saddr {from} ip daddr {{ {dials}, {is_dialed} }} drop; }}"
        ));
        for other in [1, 3] {
            cluster.expect_down(other, TROUBLED, &["silent"]);
            cluster.expect_down(TROUBLED, other, &["ended", "reset", "silent"]);
        }
        for (dialer, peer) in [(1, TROUBLED), (TROUBLED, 3)] {
            let unreachable = cluster.expect(dialer, "unreachable", |event| event["peer"] == peer);
            assert_eq!(unreachable["reason"], "timed_out", "{unreachable}");
        }
        router.heal();
        let pairs = [(1, TROUBLED), (TROUBLED, 3)];
        cluster.expect_links(&pairs, BACK);
        let (_, told) = cluster.end(&pairs);
        assert_logged(&told[&3].stderr, &["WARN", "peer=2", "nothing was heard"]);
        for (dialer, peer) in [(1, "peer=2"), (TROUBLED, "peer=3")] {
            assert_logged(&told[&dialer].stderr, &["WARN", peer, "does a firewall drop the connection?"]);
        }
    });
}

/// Both ends lose the links of the replica in trouble, while new connections get through: so whoever dials may have made a
/// link before the other end misses the old one.
fn expect_lost(cluster: &mut Deployed) {
    for (at, peer) in BOTH_ENDS {
        let dials = at < peer; // H-1
        cluster.expect_down(at, peer, if dials { &["silent"] } else { &["silent", "superseded"] });
    }
}

/// A firewall starts anew and drops what it has not seen the beginning of, without a word.
#[test]
fn a_firewall_forgets_its_connections() {
    in_network(|router| {
        // Connections of another zone are others. Replica 2 has 10.0.0.3.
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
        let mut cluster = Deployed::start(router, &Plan::default());
        firewall(2);
        expect_lost(&mut cluster);
        // The firewall stays as it is: new connections are let through.
        cluster.expect_links(&ITS_LINKS, BACK);
        let (report, _) = cluster.end(&ITS_LINKS);
        assert_eq!(report.downs.len(), 1);
    });
}

/// Large packets are lost on the way to a machine, and whoever sends them is not told.
#[test]
fn large_packets_are_lost() {
    in_network(|router| {
        let mut cluster = Deployed::start(router, &Plan::default());
        router.filter(
            "chain hush { type filter hook output priority 0; icmp type destination-unreachable drop; }",
        );
        cluster.troubled().set_packet_max(1100);
        let pair = [(0, TROUBLED)];
        cluster.expect_down(TROUBLED, 0, &["silent"]);
        // It comes up, for small packets get through, and falls silent again.
        cluster.expect_links(&pair, BACK);
        // As docs/deployment.md has it; on the machine that sends, and for connections from now on.
        let probing = || fs::write("/proc/sys/net/ipv4/tcp_mtu_probing", "2").unwrap();
        cluster.hosts[0].run(probing);
        cluster.expect_down(TROUBLED, 0, &["silent"]);
        cluster.expect_links(&pair, BACK);
        let (report, told) = cluster.end(&pair);
        assert_eq!(report.downs.len(), 2, "{:?}", report.downs);
        assert_logged(&told[&TROUBLED].stderr, &["WARN", "peer=0", "tcp_mtu_probing"]);
    });
}

/// Single frames take longer than a silent peer is waited for.
#[test]
fn a_slow_network_carries_large_frames() {
    in_network(|router| {
        let large = Shape { body_max: 4 << 20, under_way_max: 2, rest: Duration::from_millis(500) };
        let cluster = Deployed::start(router, &Plan { load: large, ..Plan::default() });
        if !cluster.troubled().throttle(4) {
            return skipped("no traffic can be slowed down here (tc, tbf)");
        }
        thread::sleep(Duration::from_secs(12));
        let (report, _) = cluster.end(&[(0, TROUBLED)]);
        assert!(report.downs.is_empty(), "{:?}", report.downs);
        let pause = report.pause_max(TROUBLED);
        assert!(pause > HEARTBEAT_TIMEOUT, "no frame took long enough: {pause:?}");
    });
}

/// A replica moves to another machine, and its name with it.
#[test]
fn a_replica_moves_to_another_machine() {
    in_network(|router| {
        let mut cluster = Deployed::start(router, &Plan { named: true, ..Plan::default() });
        // The old machine is gone, and nobody says so.
        router.filter("chain lose { type filter hook prerouting priority 0; ip daddr 10.0.0.3 drop; }");
        cluster.replica(TROUBLED).signal("KILL");
        cluster.hosts[usize::from(TROUBLED)] = router.host(7);
        cluster.names.as_ref().unwrap().moves(TROUBLED, cluster.troubled().address);
        cluster.restart(TROUBLED);
        cluster.expect_links(&ITS_LINKS, BACK);
        cluster.end(&ITS_LINKS);
    });
}

/// A machine gets another address while its replica runs, and its name goes with it.
#[test]
fn an_address_changes() {
    in_network(|router| {
        let mut cluster = Deployed::start(router, &Plan { named: true, ..Plan::default() });
        cluster.hosts[usize::from(TROUBLED)].move_to(7);
        cluster.names.as_ref().unwrap().moves(TROUBLED, cluster.troubled().address);
        expect_lost(&mut cluster);
        cluster.expect_links(&ITS_LINKS, BACK);
        cluster.end(&ITS_LINKS);
    });
}

/// Nobody looks names up any more: links stay, and one that ends is made again where its peer was.
#[test]
fn the_name_server_is_gone() {
    in_network(|router| {
        let mut cluster = Deployed::start(router, &Plan { named: true, ..Plan::default() });
        cluster.names.as_ref().unwrap().is_gone();
        cluster.troubled().unplug();
        cluster.expect_down(1, TROUBLED, &["silent"]);
        cluster.expect_down(TROUBLED, 1, &["silent"]);
        // Its resolver waits for a second, twice.
        thread::sleep(Duration::from_millis(2500));
        cluster.troubled().plug();
        cluster.expect_links(&ITS_LINKS, BACK);
        let (_, told) = cluster.end(&ITS_LINKS);
        assert_logged(&told[&1].stderr, &["WARN", "peer=2", "can't look up replica-2.test:7400"]);
    });
}

/// Of a hundred packets three are lost, whichever.
#[test]
fn packets_are_lost_at_random() {
    in_network(|router| {
        let cluster = Deployed::start(router, &Plan::default());
        router.filter("chain lose { type filter hook forward priority 0; numgen random mod 100 < 3 drop; }");
        thread::sleep(Duration::from_secs(8));
        cluster.end(&[]);
    });
}

/// Round after round of what chance chooses, for every seed that is given.
#[test]
#[ignore = "takes minutes: just networks"]
fn whatever_chance_chooses() {
    in_network(|router| {
        for_each_seed(1, |random| {
            let mut cluster = Deployed::start(router, &Plan::default());
            troubles::go_through(8, &mut cluster, router, random);
            cluster.end(&ALL_LINKS);
        });
    });
}
