//! Tests how `serve` and `check` report sealing and forward secrecy, including mismatched policies.

use crate::support::cluster::Cluster;
use crate::support::process::{Finished, Running, finish, replink};
use serde_json::Value;

const AUTH: &str = "shared_secret_file = \"cluster.key\"";

fn sealed(policy: &str) -> String {
    format!("sealed = \"{policy}\"\nreconnect_min = \"5ms\"\nreconnect_max = \"20ms\"")
}

/// Runs replica 0 (the dialer) and replica 1 with these `sealed` policies until `wait` returns. Returns their
/// output.
fn run(dialer: &str, acceptor: &str, wait: impl FnOnce(&mut [Running; 2])) -> [Finished; 2] {
    let cluster = Cluster::new("", "");
    let one = Running::serve(&cluster.write_config_of(1, AUTH, &sealed(acceptor)), 1, &[]);
    let zero = Running::serve(&cluster.write_config_of(0, AUTH, &sealed(dialer)), 0, &[]);
    let mut both = [zero, one];
    wait(&mut both);
    both.map(|serve| {
        serve.signal("TERM");
        let finished = serve.finish();
        assert!(finished.status.success(), "{}", finished.stderr);
        finished
    })
}

fn logged(serve: &Finished, parts: &[&str]) -> bool {
    serve.stderr.lines().any(|line| line.contains("WARN") && parts.iter().all(|part| line.contains(part)))
}

#[test]
fn acceptor_that_requires_sealing_rejects_and_both_ends_log_it() {
    let [zero, one] = run("off", "required", |both| {
        for (serve, by) in both.iter_mut().zip(["peer", "us"]) {
            let event = serve.event_where("rejected", |event| event["status"] == "policy_mismatch");
            assert_eq!((&event["by"], &event["authenticated"]), (&by.into(), &true.into()));
        }
    });
    for serve in [&zero, &one] {
        assert!(logged(serve, &["policy_mismatch"]), "{}", serve.stderr);
        assert!(!serve.stdout.contains("\"up\""), "an unsealed link came up");
    }
}

#[test]
fn dialer_that_requires_sealing_rejects_and_both_ends_log_it() {
    let [zero, one] = run("required", "off", |both| {
        for ((serve, by), peer) in both.iter_mut().zip(["us", "peer"]).zip([1, 0]) {
            let event = serve.event_where("rejected", |event| event["status"] == "policy_mismatch");
            assert_eq!((&event["by"], &event["peer"]), (&by.into(), &peer.into()));
            assert_eq!(event["authenticated"], true, "D-12");
        }
    });
    let log = ["policy_mismatch", "authenticated=true"];
    assert!(logged(&zero, &[&log[..], &["by=\"us\"", "we require sealed"]].concat()), "{}", zero.stderr);
    assert!(logged(&one, &[&log[..], &["by=\"peer\"", "replica 0 rejected us"]].concat()), "{}", one.stderr);
    assert!(!logged(&one, &["most likely"]), "the cause should be stated as certain: {}", one.stderr);
    for serve in [&zero, &one] {
        assert!(!serve.stdout.contains("\"up\""), "an unsealed link came up");
    }
}

#[test]
fn link_is_unsealed_if_one_end_is_off_and_neither_requires_sealing() {
    for (dialer, acceptor, expected) in
        [("off", "optional", false), ("optional", "off", false), ("optional", "required", true)]
    {
        let both = run(dialer, acceptor, |both| {
            for serve in both {
                let up = serve.event("up");
                assert_eq!((&up["sealed"], &up["forward_secret"]), (&expected.into(), &true.into()));
            }
        });
        for (serve, policy) in both.iter().zip([dialer, acceptor]) {
            let warned = logged(serve, &["is weaker than", "not sealed, so anyone on the network path"]);
            // Only the end that would have preferred sealing warns.
            assert_eq!(warned, policy == "optional" && !expected, "{}", serve.stderr);
            let events = serve.stdout.lines().filter(|line| line.contains("\"warning\""));
            assert_eq!(events.filter(|line| line.contains("is weaker than")).count(), usize::from(warned));
        }
    }
}

#[test]
fn check_reports_which_links_are_sealed_and_forward_secret() {
    let cluster = Cluster::new("", "");
    for (auth, link, sealed, forward_secret) in [
        (AUTH, "", "every link outside TLS: encrypted and authenticated", "every link outside TLS"),
        (
            AUTH,
            "sealed = \"optional\"",
            "version 2 links to peers whose sealed is not off: encrypted and authenticated; on other links",
            "version 2 links to peers whose forward_secrecy is not off; on other links anyone with the secret",
        ),
        (
            AUTH,
            "sealed = \"required\"\nforward_secrecy = \"required\"",
            "every link: encrypted and authenticated",
            "every link",
        ),
        (
            AUTH,
            "sealed = \"off\"\nforward_secrecy = \"off\"",
            "no: an on-path attacker can read and modify frames",
            "no: anyone with the secret can decrypt a sealed link",
        ),
        (AUTH, "post_quantum = \"required\"", "every link: encrypted and authenticated", "every link"),
        ("enabled = false", "", "no: authentication is disabled", "no: authentication is disabled"),
    ] {
        cluster.write_config(auth, link);
        let shown = finish(replink().args(["check", "--json", "--config"]).arg(cluster.config()));
        let report: Value = serde_json::from_str(&shown.stdout).unwrap();
        for (key, expected) in [("sealed", sealed), ("forward_secret", forward_secret)] {
            let shown = report["security"][key].as_str().unwrap();
            assert!(shown.starts_with(expected), "{shown}");
        }
        let encrypted = report["security"]["encrypted"].as_str().unwrap();
        assert!(sealed.starts_with(&format!("{encrypted}:")), "{encrypted}");
    }
}

/// S-5: both `check` and `serve` warn, the latter at startup.
#[test]
fn sealing_without_forward_secrecy_raises_a_warning() {
    const WARNING: &str = "sealed links have no forward secrecy: anyone who has the secret";
    let cluster = Cluster::new("", "");
    let has = |policy| {
        cluster.write_config(AUTH, &format!("forward_secrecy = \"{policy}\""));
        let check = finish(replink().args(["check", "--config"]).arg(cluster.config()));
        check.stdout.contains(&format!("warning: {WARNING}"))
    };
    assert!(!has("optional") && has("off"));
    let mut serve = Running::serve(&cluster.config(), 0, &[]);
    serve.event_where("warning", |event| event["message"].as_str().unwrap().contains(WARNING));
    serve.signal("TERM");
    let finished = serve.finish();
    assert!(logged(&finished, &[WARNING]), "{}", finished.stderr);
}

/// Cipher speed depends on the CPU and the build, so it has to be measured.
#[test]
fn check_and_serve_report_the_measured_cipher_speed() {
    let cluster = Cluster::new("", "");
    let check =
        |cluster: &Cluster| finish(replink().args(["check", "--json", "--config"]).arg(cluster.config()));
    let report: Value = serde_json::from_str(&check(&cluster).stdout).unwrap();
    assert_eq!(report["cipher"]["name"], "AEGIS-128X2");
    let measured = report["cipher"]["measured"].as_str().unwrap();
    assert!(measured.strip_suffix(" GB/s").unwrap().parse::<f64>().unwrap() > 0.0, "{measured}");
    let log_of = |cluster: &Cluster| {
        let serve = Running::serve(&cluster.config(), 0, &[]);
        serve.signal("TERM");
        serve.finish().stderr
    };
    let log = log_of(&cluster);
    assert!(log.lines().any(|line| line.contains("AEGIS-128X2") && line.contains("GB/s")), "{log}");
    cluster.write_config(AUTH, "sealed = \"off\"");
    assert!(!log_of(&cluster).contains("GB/s"), "the cipher is unused with sealing off");
}
