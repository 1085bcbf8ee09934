//! Tests that the manifests in `deploy/kubernetes` match the published schemas, and that their configuration
//! and command line work.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use crate::support::cluster::Cluster;
use crate::support::process::{Running, finish, replink};
use crate::support::scrape::http;
use replink_tests::children::Guard;
use replink_tests::free_addresses::free_addresses;
use replink_tests::packages::root;
use replink_tests::skip::skipped;
use replink_transport::config::Config;
use yaml_rust2::{Yaml, YamlLoader};

/// The oldest supported version (the first with the pod index label), and a recent one.
const KUBERNETES: [&str; 2] = ["1.28", "1.34"];

fn manifests() -> Vec<PathBuf> {
    let folder = fs::read_dir(root().join("deploy/kubernetes")).unwrap();
    let files = folder.map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "yaml")).collect()
}

/// Returns the only object of this kind in the manifests.
fn object(kind: &str) -> Yaml {
    let texts = manifests().into_iter().map(|path| fs::read_to_string(path).unwrap());
    let mut objects: Vec<_> = texts
        .flat_map(|text| YamlLoader::load_from_str(&text).unwrap())
        .filter(|object| object["kind"].as_str() == Some(kind))
        .collect();
    assert_eq!(objects.len(), 1, "{kind}");
    objects.remove(0)
}

fn configuration() -> String {
    object("ConfigMap")["data"]["cluster.toml"].as_str().unwrap().to_owned()
}

/// Returns the path of `kubernetes-validate`, installing it into a Python virtual environment if needed.
fn validator() -> Result<PathBuf, String> {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("kubernetes-validate");
    let command = folder.join("bin/kubernetes-validate");
    let run = |command: &mut Command| -> Result<Output, String> {
        let output = command.output_guarded().map_err(|error| format!("{command:?}: {error}"))?;
        let problem = || format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr));
        if output.status.success() { Ok(output) } else { Err(problem()) }
    };
    if !command.exists() {
        run(Command::new("python3").args(["-m", "venv"]).arg(&folder))?;
        let install =
            ["-m", "pip", "install", "--quiet", "--retries=1", "--timeout=10", "kubernetes-validate==1.37.0"];
        run(Command::new("timeout").arg("120").arg(folder.join("bin/python")).args(install))?;
    }
    Ok(command)
}

#[test]
fn manifests_match_the_published_schemas() {
    let validator = match validator() {
        Ok(validator) => validator,
        Err(problem) => return skipped(format_args!("kubernetes-validate is unavailable: {problem}")),
    };
    for version in KUBERNETES {
        let mut validate = Command::new(&validator);
        let output = validate.args(["--strict", "-k", version]).args(manifests()).output_guarded().unwrap();
        let [out, error] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
        assert!(output.status.success(), "{version}: {out}{error}");
    }
}

#[test]
fn configuration_passes_check_without_warnings() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::new("", "");
    let path = folder.path().join("cluster.toml");
    let toml = configuration().replace("/run/replink/keys", cluster.path("").to_str().unwrap());
    fs::write(&path, toml).unwrap();
    let mut check = replink();
    check.args(["check", "--json", "--config"]).arg(path);
    let checked = finish(&mut check);
    assert!(checked.status.success(), "{}{}", checked.stdout, checked.stderr);
    let report: serde_json::Value = serde_json::from_str(&checked.stdout).unwrap();
    assert_eq!(report["warnings"], serde_json::json!([]), "{report}");
}

/// A restarted pod has a new address. If the rollout stopped the next pod while the third still dialed the
/// old address, the cluster would lose its majority.
#[test]
fn a_rollout_waits_until_every_peer_has_found_the_pod() {
    const DNS_CACHE_TTL: Duration = Duration::from_secs(30); // CoreDNS's default in Kubernetes
    let cluster = Cluster::new("", "");
    let toml = configuration().replace("/run/replink/keys", cluster.path("").to_str().unwrap());
    fs::write(cluster.config(), toml).unwrap();
    let config = Config::load(cluster.config()).unwrap();
    let set = object("StatefulSet");
    let probe = &set["spec"]["template"]["spec"]["containers"][0]["readinessProbe"];
    let number = |name: &str| u32::try_from(probe[name].as_i64().unwrap_or(1)).unwrap();
    let (period, probes) = (Duration::from_secs(number("periodSeconds").into()), number("successThreshold"));
    let found = DNS_CACHE_TTL + config.auth.handshake_timeout + config.link.reconnect_max;
    assert!(period * (probes - 1) >= found, "{probes} probes, {period:?} apart, for {found:?}");
}

/// `rotate-key` and the manual run `status` in one pod, with the metrics addresses of all.
#[test]
fn pods_may_reach_each_others_ports() {
    let policy = &object("NetworkPolicy")["spec"];
    let service = object("Service");
    for (direction, end) in [("ingress", "from"), ("egress", "to")] {
        let rules = policy[direction].as_vec().unwrap();
        let among_pods =
            rules.iter().find(|rule| rule[end][0]["podSelector"] == policy["podSelector"]).unwrap();
        let allowed = among_pods["ports"].as_vec().unwrap();
        for port in service["spec"]["ports"].as_vec().unwrap() {
            assert!(allowed.iter().any(|other| other["port"] == port["port"]), "{direction} lacks {port:?}");
        }
    }
}

/// The schemas do not cover Pod Security Standards, so check the "restricted" requirements here, and that the
/// pod can read its key.
#[test]
fn pods_are_restricted_and_can_read_their_keys() {
    let level = &object("Namespace")["metadata"]["labels"]["pod-security.kubernetes.io/enforce"];
    assert_eq!(level.as_str(), Some("restricted"));
    let set = object("StatefulSet");
    let pod = &set["spec"]["template"]["spec"];
    let (user, container) = (&pod["securityContext"], &pod["containers"][0]["securityContext"]);
    assert_eq!(user["runAsNonRoot"].as_bool(), Some(true));
    assert_eq!(user["seccompProfile"]["type"].as_str(), Some("RuntimeDefault"));
    assert_eq!(container["allowPrivilegeEscalation"].as_bool(), Some(false));
    assert_eq!(container["readOnlyRootFilesystem"].as_bool(), Some(true));
    assert_eq!(container["capabilities"]["drop"][0].as_str(), Some("ALL"));
    let account = object("ServiceAccount");
    for holder in [pod, &account] {
        assert_eq!(holder["automountServiceAccountToken"].as_bool(), Some(false));
    }
    // Root owns the secret's files, so the pod reads them through its group. This YAML parser reads the mode
    // as decimal, but Kubernetes reads it as octal.
    let keys =
        pod["volumes"].as_vec().unwrap().iter().find(|volume| !volume["secret"].is_badvalue()).unwrap();
    assert_eq!(keys["secret"]["defaultMode"].as_i64(), Some(440));
    assert!(user["fsGroup"].as_i64().is_some_and(|group| Some(group) == user["runAsGroup"].as_i64()));
}

/// Returns the command of pod `id`, without its arguments. All pods share this machine's host name, so the
/// variable that selects the host name gets the ordinal instead.
fn pod_command(id: u8) -> std::process::Command {
    let set = object("StatefulSet");
    let variable = &set["spec"]["template"]["spec"]["containers"][0]["env"][0];
    assert_eq!(variable["value"].as_str(), Some("hostname"));
    let mut command = replink();
    command.env(variable["name"].as_str().unwrap(), id.to_string());
    command
}

#[test]
fn pods_become_ready_on_the_first_start() {
    let set = object("StatefulSet");
    let (spec, service) = (&set["spec"], object("Service"));
    // A pod is ready only once it has links, so pods must start in parallel and have DNS names before they
    // are ready.
    assert_eq!(spec["podManagementPolicy"].as_str(), Some("Parallel"));
    assert_eq!(service["spec"]["publishNotReadyAddresses"].as_bool(), Some(true));
    let count = u8::try_from(spec["replicas"].as_i64().unwrap()).unwrap();

    let (peers, metrics) = (free_addresses(count.into()), free_addresses(count.into()));
    let cluster = Cluster::of(peers.clone());
    let mut toml = configuration().replace("listen = \"[::]:7400\"\n", "");
    toml = toml.replace("/run/replink/keys", cluster.path("").to_str().unwrap());
    for (id, address) in peers.iter().enumerate() {
        let name = format!("{0}-{id}.{0}:7400", service["metadata"]["name"].as_str().unwrap());
        assert!(toml.contains(&name), "{toml}");
        toml = toml.replace(&name, &address.to_string());
    }
    fs::write(cluster.config(), toml).unwrap();

    let container = &spec["template"]["spec"]["containers"][0];
    let page = |id: usize, probe: &str| {
        let path = container[probe]["httpGet"]["path"].as_str().unwrap();
        http(metrics[id], &format!("GET {path} HTTP/1.1\r\nHost: replink\r\n\r\n"))
    };
    let mut pods = Vec::new();
    for id in 0..count {
        let arguments = container["args"].as_vec().unwrap().iter().map(|argument| {
            let argument =
                argument.as_str().unwrap().replace("[::]:9400", &metrics[usize::from(id)].to_string());
            let argument = argument.replace("/etc/replink/cluster.toml", cluster.config().to_str().unwrap());
            assert!(!argument.contains('$'), "{argument}");
            argument
        });
        pods.push(Running::listening(pod_command(id).args(arguments)));
        if id == 0 {
            assert!(page(0, "startupProbe").starts_with("HTTP/1.1 200"));
            assert!(page(0, "livenessProbe").starts_with("HTTP/1.1 200"));
            assert!(page(0, "readinessProbe").starts_with("HTTP/1.1 503"));
        }
    }
    for (id, pod) in pods.iter_mut().enumerate() {
        pod.event("up");
        assert!(page(id, "readinessProbe").starts_with("HTTP/1.1 200"));
    }
}

#[cfg(target_os = "linux")]
#[test]
fn pod_works_on_an_ipv6_only_cluster() {
    replink_tests::alone::in_own_network(|| assert_pod_is_reachable(["fd00::1", "fd00::2", "fd00::3"]));
}

#[cfg(target_os = "linux")]
#[test]
fn pod_works_on_an_ipv4_only_cluster() {
    replink_tests::alone::in_own_network(|| assert_pod_is_reachable(["10.0.0.1", "10.0.0.2", "10.0.0.3"]));
}

/// Runs the last pod with the manifests' own listen addresses, and connects as a peer, as the kubelet and as
/// `replink status` inside the pod. `pod_ips` replace the DNS names, and are added to the test's loopback
/// interface.
#[cfg(target_os = "linux")]
fn assert_pod_is_reachable(pod_ips: [&str; 3]) {
    use std::net::SocketAddr;

    let address = |id: usize, port| SocketAddr::new(pod_ips[id].parse().unwrap(), port);
    let cluster = Cluster::new("", "");
    let mut toml = configuration().replace("/run/replink/keys", cluster.path("").to_str().unwrap());
    for (id, pod_ip) in pod_ips.iter().enumerate() {
        let flags = if pod_ip.contains(':') { " nodad" } else { "" };
        if !crate::support::hosts::ip(&format!("address add {pod_ip} dev lo{flags}")) {
            return skipped(format_args!("cannot add the address {pod_ip}"));
        }
        toml = toml.replace(&format!("replink-{id}.replink:7400"), &address(id, 7400).to_string());
    }
    fs::write(cluster.config(), toml).unwrap();
    let set = object("StatefulSet");
    let arguments = set["spec"]["template"]["spec"]["containers"][0]["args"].as_vec().unwrap();
    let arguments = arguments.iter().map(|argument| {
        argument.as_str().unwrap().replace("/etc/replink/cluster.toml", cluster.config().to_str().unwrap())
    });
    let _pod = Running::listening(pod_command(2).args(arguments));

    let peer = finish(
        replink().args(["probe", "--replica-id", "0", "--peer", "2", "--config"]).arg(cluster.config()),
    );
    assert!(peer.status.success(), "{}{}", peer.stdout, peer.stderr);
    // The kubelet and Prometheus use the pod's IP, and `status` defaults to loopback.
    for arguments in [&["status", "--metrics", &address(2, 9400).to_string()][..], &["status"]] {
        let status = finish(replink().args(arguments));
        assert!(status.status.success(), "{arguments:?}: {}{}", status.stdout, status.stderr);
    }
}
