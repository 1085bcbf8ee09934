//! Tests that the rules in `deploy/firewall` admit replicas and drop unlisted hosts.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::support::cluster::Cluster;
use crate::support::hosts::{Host, Router, ip};
use crate::support::process::{Running, TEST_TIMEOUT, finish, replink, serve_command};
use replink_tests::alone::in_own_network;
use replink_tests::children::Guard;
use replink_tests::packages::root;
use replink_tests::skip::skipped;

fn rules(name: &str) -> PathBuf {
    root().join("deploy/firewall").join(name)
}

#[test]
fn nftables_admits_replicas_and_drops_unlisted_hosts() {
    in_own_network(|| {
        let checked = Command::new("nft").args(["-c", "-f"]).arg(rules("replink.nft")).output_guarded();
        match checked {
            Ok(output) => assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr)),
            Err(error) => return skipped(format_args!("nft can't be run here: {error}")),
        }
        if let Some(router) = Router::new() {
            assert_unlisted_host_is_blocked(&router);
        }
    });
}

fn assert_unlisted_host_is_blocked(router: &Router) {
    let [zero, one, unlisted] = [1, 2, 9].map(|last| router.host(last));
    let cluster = Cluster::of(vec![(zero.address, 7400).into(), (one.address, 7400).into()]);
    let configure = |auth: &str| {
        cluster.write_for_hosts(&format!("shared_secret_file = \"cluster.key\"\n{auth}"), "");
    };
    configure("");
    let serve = |host: &Host, replica: u8| {
        let metrics = format!("{}:9400", host.address);
        Running::listening(
            &mut host.command(serve_command(&cluster.config(), replica).args(["--metrics", &metrics])),
        )
    };
    // Without the rules, the key works from any host. So it is the firewall that blocks the later probe.
    let probe = |from: &Host| {
        let mut probe = replink();
        probe.args(["probe", "--json", "--replica-id", "0", "--peer", "1", "--config"]).arg(cluster.config());
        let probe = finish(&mut from.command(&probe));
        let report: serde_json::Value = serde_json::from_str(&probe.stdout).unwrap();
        (probe.status.code(), report["reason"].as_str().unwrap_or_default().to_owned())
    };
    let mut served = serve(&one, 1);
    assert_eq!(probe(&unlisted).0, Some(0));
    let mut load = Command::new("nft");
    load.arg("-f").arg(rules("replink.nft"));
    for _ in 0..2 {
        assert!(
            one.command(&load).status_guarded().unwrap().success(),
            "loading the rules must be repeatable"
        );
    }
    configure("handshake_timeout = \"500ms\"");
    assert_eq!(probe(&unlisted), (Some(3), "timed_out".to_owned()));
    configure("");
    assert_eq!(probe(&zero).0, Some(0));
    let _dials = serve(&zero, 0);
    served.event("up");

    // The metrics port is open to Prometheus (this test's address), and to replica hosts for `replink
    // rotate`.
    let metrics = (one.address, 9400).into();
    let connects = || TcpStream::connect_timeout(&metrics, TEST_TIMEOUT).is_ok();
    assert!(connects() && one.run(connects) && zero.run(connects));
    assert!(unlisted.run(|| TcpStream::connect_timeout(&metrics, Duration::from_millis(500)).is_err()));
}

#[test]
fn firewalld_accepts_the_rules() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    // No daemon runs here, so redirect `firewall-cmd` to the offline tool, which writes the same files.
    let offline = format!("firewall-offline-cmd --system-config={}", folder.path().display());
    let as_root = |command: &str| {
        let mut unshare = Command::new("unshare");
        unshare.args(["--map-root-user", command]);
        unshare
    };
    let tried = as_root("firewall-offline-cmd").arg("--version").output_guarded();
    if !tried.as_ref().is_ok_and(|output| output.status.success()) {
        return skipped(format_args!("firewalld is unavailable: {tried:?}"));
    }
    let stand_in = format!(
        "#!/bin/sh\n[ $1 = --reload ] && exit\n[ $1 = --permanent ] && shift\nexec {offline} \"$@\"\n"
    );
    fs::write(path("firewall-cmd"), stand_in).unwrap();
    fs::set_permissions(path("firewall-cmd"), PermissionsExt::from_mode(0o755)).unwrap();
    let search = format!("{}:{}", folder.path().display(), std::env::var("PATH").unwrap());
    let output = as_root("sh").arg(rules("firewalld.sh")).env("PATH", search).output_guarded().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let zone = fs::read_to_string(path("zones/public.xml")).unwrap();
    for (port, count) in [("7400", 3), ("9400", 4)] {
        assert_eq!(
            zone.matches(&format!("<port port=\"{port}\" protocol=\"tcp\"/>")).count(),
            count,
            "{zone}"
        );
    }
    assert_eq!(zone.matches("<accept/>").count(), zone.matches("<source address=").count(), "{zone}");
}

#[test]
fn nftables_admits_listed_ipv6_addresses_only() {
    in_own_network(|| {
        let Some(router) = Router::new() else { return };
        let host = router.host(2);
        let run = |command: &mut Command| {
            host.command(command).status_guarded().is_ok_and(|status| status.success())
        };
        if !run(Command::new("nft").arg("--version"))
            || !run(Command::new("ip").args("address add 2001:db8::2/64 dev eth0 nodad".split(' ')))
        {
            return skipped("needs nft and IPv6");
        }
        assert!(run(Command::new("nft").arg("-f").arg(rules("replink.nft"))));
        let listeners =
            host.run(|| [7400, 9400].map(|port| TcpListener::bind(("2001:db8::2", port)).unwrap()));
        // Another replica, Prometheus and an unlisted host; whether each reaches the replica and metrics
        // ports.
        for (source, expected) in [("1", [true, true]), ("10", [false, true]), ("99", [false, false])] {
            let address = format!("2001:db8::{source}/64 dev {}", host.port);
            assert!(ip(&format!("address add {address} nodad")));
            for (listener, is_allowed) in listeners.iter().zip(expected) {
                let timeout = if is_allowed { TEST_TIMEOUT } else { Duration::from_secs(3) };
                let to = listener.local_addr().unwrap();
                assert_eq!(TcpStream::connect_timeout(&to, timeout).is_ok(), is_allowed, "{address} to {to}");
            }
            assert!(ip(&format!("address delete {address}")));
        }
    });
}
