//! Tests of every setting in `cluster.toml`, and of the errors that it can cause.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::support::{FILE, Fake, FakeFile, MAKE_PRIVATE, SECRET, text, warnings};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};
use replink_frame::{ReplicaId, Version};
use replink_handshake::{App, Key, KeyRing, Secret, cluster_id};
use replink_transport::config::{
    CONFIG_FILE_BYTES_MAX, Config, DriverChoice, LinkConfig, Policy, SECRET_FILE_BYTES_MAX, SECRET_VARIABLE,
    SecretSource,
};
use replink_transport::mesh::Role;

type TestResult = Result<(), Box<dyn Error>>;

/// Parses `text` and returns its errors, without the file name that they all start with.
fn errors_of(fake: &Fake, text: &str) -> Vec<String> {
    let Err(errors) = fake.parse(text) else { return Vec::new() };
    let shown = errors.to_string();
    let lines = shown.lines().filter(|line| !line.contains("--own-key"));
    assert_eq!(lines.count(), errors.iter().count(), "one line each: {errors}");
    let prefix = format!("{FILE}:");
    let lines = errors.iter().map(|error| {
        assert_eq!(error.file.as_deref(), Some(Path::new(FILE)));
        let shown = error.to_string();
        shown.strip_prefix(&prefix).expect("the file comes first").trim_start().to_owned()
    });
    lines.collect()
}

#[track_caller]
fn assert_errors(fake: &Fake, text: &str, expected: &[&str]) {
    assert_eq!(errors_of(fake, text), expected, "\n{text}");
}

/// Returns sources with the secret in the environment, so that the file needs none.
fn with_secret() -> Fake {
    Fake::default().variable(SECRET.as_bytes())
}

#[track_caller]
fn assert_cluster(line: &str, expected: &str) {
    assert_errors(&with_secret(), &text(line, "", "", ""), &[&format!("3: cluster.{expected}")]);
}

#[track_caller]
fn assert_auth(line: &str, expected: &str) {
    assert_errors(&with_secret(), &text("", line, "", ""), &[&format!("5: cluster.auth.{expected}")]);
}

#[track_caller]
fn assert_link(line: &str, expected: &str) {
    assert_errors(&with_secret(), &text("", "", line, ""), &[&format!("7: cluster.link.{expected}")]);
}

fn ring(offered: &str, accepted: &[&str]) -> Result<KeyRing, Box<dyn Error>> {
    let key =
        |secret: &str| Secret::new(secret.as_bytes().to_vec()).map(|s| Key::derive(&App::default(), &s));
    let accepted: Result<Vec<Key>, _> = accepted.iter().map(|secret| key(secret)).collect();
    Ok(KeyRing::new(key(offered)?, accepted?))
}

#[track_caller]
fn assert_keys(config: &Config, offered: &str, accepted: &[&str]) -> TestResult {
    let keys = config.auth.keys.as_ref().ok_or("no keys")?;
    assert!(keys.ids().eq(ring(offered, accepted)?.ids()));
    Ok(())
}

const DURATION: &str =
    "must be a number with a unit (us, ms, s, m or h), such as \"5s\" or \"1m30s\", up to \"24h\"";
const POSITIVE: &str = "must be above zero: a number with a unit (us, ms, s, m or h), such as \"5s\" or \"1m30s\", up to \"24h\"";
const SIZE: &str = "must be a number with a unit (B, kB, MB, GB, KiB, MiB or GiB), such as \"64MiB\"";
#[cfg(not(target_pointer_width = "32"))]
const FRAME_SIZE: &str = "must be a size from \"256B\" to \"4294967295B\", such as \"64MiB\"";
/// On 32-bit targets the limit is lower, because an allocation cannot exceed 2 GiB.
#[cfg(target_pointer_width = "32")]
const FRAME_SIZE: &str = "must be a size from \"256B\" to \"1GiB\", such as \"64MiB\"";
const POLICY: &str = "must be \"off\", \"optional\" or \"required\"";
const ADDRESS: &str =
    "must be a host and a port, such as \"10.0.0.1:7400\", \"[fd00::1]:7400\" or \"replica-0.example:7400\"";
const NETWORK: &str = "must be an address such as \"127.0.0.1\" or a network such as \"10.0.0.0/8\"";
const APP: &str = "must be the embedding product's name, of 1 to 64 bytes without control characters";
const NODES: &str = "must be one [[cluster.nodes]] with id and address for each replica";

#[test]
fn the_defaults_are_the_documented_ones() -> TestResult {
    let config = with_secret().parse(&text("", "", "", ""))?;
    assert_eq!(config.path.as_deref(), Some(Path::new(FILE)));
    assert_eq!(config.name, "orders");
    assert_eq!(config.cluster, cluster_id("orders"));
    assert_eq!((config.replica_id, &config.listen, config.source), (None, &None, None));
    assert_eq!((config.release, &config.releases), (0, &(0..=u32::MAX)));

    let auth = &config.auth;
    assert_eq!((auth.app.as_str(), auth.enabled, auth.migrating), ("replink", true, false));
    assert_eq!((auth.min_version, auth.version), (Version::V2, Version::V2));
    assert!(auth.allow.is_empty() && auth.allows([203, 0, 113, 7].into()));
    assert_eq!(auth.handshake_timeout, Duration::from_secs(5));
    assert_eq!((auth.max_pending, auth.max_pending_per_address), (256, 16));

    let link = &config.link;
    assert_eq!(link, &LinkConfig::default());
    assert_eq!([link.sealed, link.forward_secrecy], [Policy::RequiredOutsideTls; 2]);
    assert_eq!(link.post_quantum, Policy::Optional);
    assert_eq!((link.lanes, link.driver), (1, DriverChoice::Auto));
    assert_eq!((link.max_frame_size, link.send_queue_frames), (64 << 20, 1024));
    assert_eq!((link.send_queue_bytes, link.busy_poll), (128 << 20, Duration::ZERO));
    assert_eq!(link.heartbeat_interval, Duration::from_secs(1));
    assert_eq!(link.heartbeat_timeout, Duration::from_secs(5));
    assert_eq!(link.reconnect_min, Duration::from_millis(50));
    assert_eq!(link.reconnect_max, Duration::from_secs(2));
    assert_eq!(link.link_max_age, Duration::ZERO);
    assert!(config.nodes.iter().all(|node| node.role == Role::Voter));
    Ok(())
}

/// A file that sets every key, except for the alternative sources of the secret.
const FULL: &str = r#"
[cluster]
name = "orders"
replica_id = 0
listen = "0.0.0.0:7400"
source = "::ffff:10.0.0.1"
release = 4
releases = "3..=5"

[cluster.auth]
app = "acme-ledger"
enabled = true
migrating = true
shared_secret_file = "cluster.key"
accept_secret_files = ["/run/old.key"]
accept_secrets = ["another-horse-battery-staple-0123456789"]
min_version = 1
version = 2
allow = ["10.0.0.0/8", "127.0.0.1"]
handshake_timeout = "3s"
max_pending = 100
max_pending_per_address = 100

[cluster.link]
sealed = "off"
forward_secrecy = "off"
lanes = 1
busy_poll = "0us"
driver = "auto"
max_frame_size = "1MiB"
send_queue_frames = 7
send_queue_bytes = "1MiB"
heartbeat_interval = "200ms"
heartbeat_timeout = "201ms"
reconnect_min = "1s"
reconnect_max = "1s"
link_max_age = "24h"

[[cluster.nodes]]
id = 0
address = "10.0.0.1:7400"
role = "voter"

[[cluster.nodes]]
id = 255
address = "Replica-255.example:7401"
"#;

fn full_sources() -> Fake {
    Fake::default()
        .file("/etc/orders/cluster.key", SECRET.as_bytes())
        .file("/run/old.key", b"older-horse-battery-staple-0123456789\n")
}

#[test]
fn every_setting_is_read() -> TestResult {
    let config = full_sources().parse(FULL)?;
    assert_eq!(config.replica_id, Some(ReplicaId(0)));
    assert_eq!(config.listen, Some("0.0.0.0:7400".parse()?));
    assert_eq!(config.source, Some("10.0.0.1".parse()?));
    assert_eq!((config.release, &config.releases), (4, &(3..=5)));
    assert_eq!((config.auth.app.as_str(), config.auth.migrating), ("acme-ledger", true));
    assert_eq!(config.auth.secret_source, Some(SecretSource::File("/etc/orders/cluster.key".into())));
    assert_eq!(config.auth.keys.as_ref().map(|keys| keys.ids().len()), Some(3));
    assert_eq!((config.auth.min_version, config.auth.version), (Version::V1, Version::V2));
    assert!(config.auth.allows("::ffff:10.1.2.3".parse()?) && !config.auth.allows("192.0.2.1".parse()?));
    assert_eq!(config.auth.handshake_timeout, Duration::from_secs(3));
    assert_eq!((config.auth.max_pending, config.auth.max_pending_per_address), (100, 100));
    let mut link = LinkConfig::default();
    link.sealed = Policy::Off;
    link.forward_secrecy = Policy::Off;
    link.max_frame_size = 1 << 20;
    link.send_queue_frames = 7;
    link.send_queue_bytes = 1 << 20;
    link.heartbeat_interval = Duration::from_millis(200);
    link.heartbeat_timeout = Duration::from_millis(201);
    link.reconnect_min = Duration::from_secs(1);
    link.reconnect_max = Duration::from_secs(1);
    link.link_max_age = Duration::from_hours(24);
    assert_eq!(config.link, link);

    assert!(config.roster().iter().eq([ReplicaId(0), ReplicaId(255)]));
    let last = config.node(ReplicaId(255)).ok_or("no node 255")?;
    assert_eq!(last.address, "replica-255.example:7401".parse()?);
    assert!(config.node(ReplicaId(1)).is_none());
    Ok(())
}

#[test]
fn listen_defaults_to_the_roster_address() -> TestResult {
    let config = with_secret().parse(&text("", "", "", ""))?;
    assert_eq!(config.listen_address(ReplicaId(1)), Some(&"10.0.0.2:7400".parse()?));
    assert_eq!(config.listen_address(ReplicaId(2)), None);
    let config = with_secret().parse(&text("listen = \"[::]:0\"", "", "", ""))?;
    assert_eq!(config.listen_address(ReplicaId(1)), Some(&"[::]:0".parse()?));
    assert_eq!(config.listen_address(ReplicaId(2)), None);
    Ok(())
}

#[test]
fn alternative_toml_syntax_is_accepted() -> TestResult {
    let text = r#"cluster = { name = 'orders', link.max_frame_size = "1KiB", nodes = [
        { id = 0x10, address = "a.example:1" },
        { id = 1_7, "address" = """b.example:1""" },
    ] }"#;
    let config = with_secret().parse(text)?;
    assert_eq!(config.link.max_frame_size, 1024);
    assert!(config.roster().iter().eq([ReplicaId(16), ReplicaId(17)]));
    let crlf = self::text("", "", "", "").replace('\n', "\r\n");
    assert_eq!(with_secret().parse(&crlf)?.nodes.len(), 2);
    Ok(())
}

#[test]
fn all_errors_are_reported_at_once_in_line_order() {
    let text = r#"[cluster]
nam = "orders"
replica_id = 300

[cluster.auth]
min_version = 3
shared_secret = "short"

[cluster.link]
lanes = "one"
sealed = "maybe"

[[cluster.nodes]]
id = 0

[[cluster.node]]
id = 1
"#;
    let expected = [
        "1: cluster.name: is missing; must be the name that all replicas of the cluster share, such as \"orders\"",
        "2: cluster.nam: is not a known key; did you mean name?",
        "3: cluster.replica_id: is 300; must be a whole number from 0 to 255",
        "6: cluster.auth.min_version: is 3; must be 1 or 2",
        "7: cluster.auth.shared_secret: has a secret of 5 bytes; must have at least 32 bytes",
        "10: cluster.link.lanes: is \"one\"; must be a whole number from 1 to 65535",
        "11: cluster.link.sealed: is \"maybe\"; must be \"off\", \"optional\" or \"required\"",
        &format!("13: cluster.nodes[0].address: is missing; {ADDRESS}"),
        "16: cluster.node: is not a known key; did you mean nodes?",
    ];
    assert_errors(&Fake::default(), text, &expected);
}

#[test]
fn an_error_exposes_its_parts_as_fields() -> TestResult {
    let errors = with_secret().parse(&text("", "min_version = 3", "", "")).err().ok_or("not refused")?;
    let shown = "/etc/orders/cluster.toml:5: cluster.auth.min_version: is 3; must be 1 or 2";
    assert_eq!(errors.to_string(), shown);
    let error = errors.iter().next().ok_or("empty")?;
    assert_eq!((error.file.as_deref(), error.line), (Some(Path::new(FILE)), Some(5)));
    assert_eq!(error.key, "cluster.auth.min_version");
    assert_eq!((error.problem.as_str(), error.cure.as_str()), ("is 3", "must be 1 or 2"));
    Ok(())
}

#[test]
fn unknown_keys_are_refused_with_a_hint() {
    assert_cluster("listn = \"\"", "listn: is not a known key; did you mean listen?");
    assert_cluster("\"replica id\" = 1", "\"replica id\": is not a known key; did you mean replica_id?");
    assert_cluster("sealed = \"required\"", "sealed: is not a known key; belongs in [cluster.link]");
    assert_auth("min_verison = 2", "min_verison: is not a known key; did you mean min_version?");
    assert_link("app = \"a\"", "app: is not a known key; belongs in [cluster.auth]");
    let node = text("", "", "", "adress = \"\"");
    let expected = "11: cluster.nodes[0].adress: is not a known key; did you mean address?";
    assert_errors(&with_secret(), &node, &[expected]);
    let node = text("", "", "", "\"a\\nb\" = 1");
    let expected =
        "11: cluster.nodes[0].\"a\\nb\": is not a known key; [[cluster.nodes]] takes id, address, role";
    assert_errors(&with_secret(), &node, &[expected]);
}

#[test]
fn values_of_the_wrong_type_are_refused() {
    let name = "must be the name that all replicas of the cluster share, such as \"orders\"";
    let text = text("", "", "", "").replace("\"orders\"", "7");
    assert_errors(&with_secret(), &text, &[&format!("2: cluster.name: is an integer; {name}")]);
    assert_cluster("listen = 7400", &format!("listen: is an integer; {ADDRESS}"));
    assert_cluster("replica_id = \"a\"", "replica_id: is \"a\"; must be a whole number from 0 to 255");
    assert_cluster("replica_id = 0.5", "replica_id: is 0.5; must be a whole number from 0 to 255");
    assert_auth("enabled = \"maybe\"", "enabled: is \"maybe\"; must be true or false");
    assert_auth("enabled = 1", "enabled: is 1; must be true or false");
    assert_auth("app = true", &format!("app: is a boolean; {APP}"));
    assert_auth("min_version = true", "min_version: is a boolean; must be 1 or 2");
    let networks = "must be an array of addresses and networks, such as [\"10.0.0.0/8\"]";
    assert_auth("allow = \"10.0.0.0/8\"", &format!("allow: is a string; {networks}"));
    assert_auth("allow = [\"::1\", 7]", &format!("allow[1]: is an integer; {NETWORK}"));
    assert_auth("handshake_timeout = 5", &format!("handshake_timeout: is 5, which has no unit; {POSITIVE}"));
    assert_auth("handshake_timeout = 07:32:00", &format!("handshake_timeout: is a date or time; {POSITIVE}"));
    assert_auth("accept_secrets = 7", "accept_secrets: is an integer; must be an array of secrets");
    assert_auth(
        "accept_secret_files = \"old.key\"",
        "accept_secret_files: is a string; must be an array of paths",
    );
    let file = "must be a string with the path of a file that holds the secret";
    assert_auth("accept_secret_files = [[]]", &format!("accept_secret_files[0]: is an array; {file}"));
    assert_link("max_frame_size = true", &format!("max_frame_size: is a boolean; {FRAME_SIZE}"));
    assert_link("sealed = true", &format!("sealed: is a boolean; {POLICY}"));
    assert_link("driver = {}", "driver: is a table; must be \"auto\", \"io_uring\" or \"poll\"");
    assert_link(
        "send_queue_frames = [1]",
        "send_queue_frames: is an array; must be a whole number from 1 to 4294967295",
    );

    let nodes = "[cluster]\nname = \"orders\"\nnodes = [\n7]";
    let expected = "4: cluster.nodes[0]: is an integer; must be a table: [[cluster.nodes]]";
    assert_errors(&with_secret(), nodes, &[expected]);
    let nodes = "[cluster]\nname = \"orders\"\n[cluster.nodes]\nid = 0";
    assert_errors(&with_secret(), nodes, &[&format!("3: cluster.nodes: is a table; {NODES}")]);
    let auth = self::text("auth = 1", "", "", "").replace("[cluster.auth]\n", "");
    assert_errors(
        &with_secret(),
        &auth,
        &["3: cluster.auth: is an integer; must be a table: [cluster.auth]"],
    );
    assert_errors(&with_secret(), "cluster = 1", &["1: cluster: is an integer; must be a table: [cluster]"]);
}

#[test]
fn missing_required_keys_are_reported() {
    assert_errors(&with_secret(), "", &["1: cluster: is missing; start with [cluster] and its name"]);
    let name = "must be the name that all replicas of the cluster share, such as \"orders\"";
    let missing =
        [format!("2: cluster.name: is missing; {name}"), format!("2: cluster.nodes: is missing; {NODES}")];
    assert_eq!(errors_of(&with_secret(), "\n[cluster]"), missing);
    assert_eq!(errors_of(&with_secret(), "\n[cluster.auth]"), missing);
    for empty in ["", " "] {
        let text = text("", "", "", "").replace("orders", empty);
        let is = if empty.is_empty() { "is an empty string" } else { "is \" \"" };
        assert_errors(&with_secret(), &text, &[&format!("2: cluster.name: {is}; {name}")]);
    }
    let text = "[cluster]\nname = \"orders\"\nnodes = []";
    assert_errors(&with_secret(), text, &[&format!("3: cluster.nodes: is an empty list; {NODES}")]);
}

#[test]
fn invalid_nodes_are_refused() {
    let base = text("", "", "", "");
    let expect = |from: &str, to: &str, expected: &str| {
        assert_errors(&with_secret(), &base.replace(from, to), &[expected]);
    };
    expect("id = 1", "id = 0", "13: cluster.nodes[1].id: is 0, as in line 9; each replica needs a unique id");
    for id in ["256", "-1", "99999999999999999999999"] {
        let expected = format!("13: cluster.nodes[1].id: is {id}; must be a whole number from 0 to 255");
        expect("id = 1", &format!("id = {id}"), &expected);
    }
    expect("id = 1", "", "12: cluster.nodes[1].id: is missing; must be a whole number from 0 to 255");
    for same in ["10.0.0.1:7400", "[::ffff:10.0.0.1]:7400"] {
        let expected = "14: cluster.nodes[1].address: duplicates the address in line 10; each replica needs a unique address";
        expect("10.0.0.2:7400", same, expected);
    }
    expect("10.0.0.2:7400", "10.0.0.2", &format!("14: cluster.nodes[1].address: is \"10.0.0.2\"; {ADDRESS}"));
    expect("10.0.0.2:7400", "", &format!("14: cluster.nodes[1].address: is an empty string; {ADDRESS}"));
    for undialable in ["0.0.0.0:7400", "[::]:7400", "10.0.0.2:0"] {
        let expected = "14: cluster.nodes[1].address: has a wildcard address or port 0, which peers cannot dial; \
                        use the address that peers dial, and put the bind address in cluster.listen";
        expect("10.0.0.2:7400", undialable, expected);
    }
    for role in ["leader", "voter."] {
        let text = text("", "", "", &format!("role = \"{role}\""));
        let expected = format!("11: cluster.nodes[0].role: is \"{role}\"; must be \"voter\" or \"standby\"");
        assert_errors(&with_secret(), &text, &[&expected]);
    }
}

#[test]
fn invalid_replica_ids_and_listen_addresses_are_refused() {
    assert_cluster("replica_id = 7", "replica_id: is 7, which is not in cluster.nodes; must be one of 0, 1");
    assert_cluster("replica_id = 256", "replica_id: is 256; must be a whole number from 0 to 255");
    // The invalid node may be the one that `replica_id` refers to.
    let text = text("replica_id = 7", "", "", "").replace("id = 1", "id = 256");
    let expected = "13: cluster.nodes[1].id: is 256; must be a whole number from 0 to 255";
    assert_errors(&with_secret(), &text, &[expected]);
    for listen in ["0.0.0.0", "7400", "::1:7400", "10.0.0.256:7400"] {
        assert_cluster(&format!("listen = \"{listen}\""), &format!("listen: is \"{listen}\"; {ADDRESS}"));
    }
}

#[test]
fn invalid_source_addresses_are_refused() {
    let hint = "must be an IP address of this machine without a port, such as \"10.0.0.1\"; leave the key out to let \
                the system choose";
    for source in
        ["10.0.0.1:7400", "localhost", "[::1]", "10.0.0.0/8", "0.0.0.0", "::", "224.0.0.1", "ff02::1"]
    {
        assert_cluster(&format!("source = \"{source}\""), &format!("source: is \"{source}\"; {hint}"));
    }
    assert_cluster("source = 1", &format!("source: is an integer; {hint}"));
}

#[test]
fn invalid_releases_are_refused() -> TestResult {
    let hint = "must be \"any\", or a lowest and a highest release such as \"3..=5\"";
    for releases in ["all", "3", "3..5", "-1..=5", "3..=4294967296"] {
        assert_cluster(
            &format!("releases = \"{releases}\""),
            &format!("releases: is \"{releases}\"; {hint}"),
        );
    }
    assert_cluster("releases = 3", &format!("releases: is an integer; {hint}"));
    assert_cluster(
        "releases = \"5..=3\"",
        "releases: is \"5..=3\"; must have the lowest release first, such as \"3..=5\"",
    );
    for release in ["-1", "4294967296"] {
        let expected = format!("release: is {release}; must be a whole number from 0 to 4294967295");
        assert_cluster(&format!("release = {release}"), &expected);
    }
    // A range set in code is validated too.
    let mut config = with_secret().parse(&text("releases = \"any\"", "", "", ""))?;
    config.releases = std::ops::RangeInclusive::new(2, 1);
    let errors = config.validate().expect_err("an empty range is invalid");
    assert!(errors.to_string().starts_with("cluster.releases: is \"2..=1\"; "), "{errors}");
    Ok(())
}

/// H-12
#[test]
fn migrating_needs_a_secret_and_no_required_policy() {
    assert_auth("migrating = 1", "migrating: is 1; must be true or false");
    assert_errors(&with_secret(), &text("", "migrating = true", "", ""), &[]);
    assert_auth(
        "migrating = true\nenabled = false",
        "migrating: is true, but enabled is false; set a secret and remove enabled = false",
    );
    for key in ["sealed", "forward_secrecy", "post_quantum"] {
        let expected = format!(
            "5: cluster.auth.migrating: is true, but cluster.link.{key} = \"required\" rules out unauthenticated links; remove migrating once all replicas have a key"
        );
        let link = format!("{key} = \"required\"");
        assert_errors(&with_secret(), &text("", "migrating = true", &link, ""), &[&expected]);
    }
    let none = errors_of(&Fake::default(), &text("", "migrating = true", "", ""));
    assert!(none[0].contains("cluster.auth: has no secret"), "{none:?}");
}

#[test]
fn invalid_app_names_are_refused() {
    assert_auth("app = \"\"", &format!("app: is an empty string; {APP}"));
    assert_auth("app = \"a\\tb\"", &format!("app: is \"a\\tb\"; {APP}"));
    let long = "a".repeat(65);
    let expected = format!("app: is not valid (65 bytes, not shown because it may be a secret); {APP}");
    assert_auth(&format!("app = \"{long}\""), &expected);
}

#[test]
fn versions_must_be_1_or_2() -> TestResult {
    for (line, key, number) in [("min_version = 0", "min_version", 0), ("version = 3", "version", 3)] {
        assert_auth(line, &format!("{key}: is {number}; must be 1 or 2"));
    }
    // A node may dial old peers with version 1 and still accept only version 2.
    let config = with_secret().parse(&text("", "version = 1", "", ""))?;
    assert_eq!((config.auth.min_version, config.auth.version), (Version::V2, Version::V1));
    let config = with_secret().parse(&text("", "min_version = 1\nversion = 1", "", ""))?;
    assert_eq!((config.auth.min_version, config.auth.version), (Version::V1, Version::V1));
    Ok(())
}

/// H-13
#[test]
fn version_1_has_no_forward_secrecy() -> TestResult {
    let required = "forward_secrecy = \"required\"";
    for (auth, line) in [("min_version = 1", 7), ("min_version = 1\nversion = 1", 8)] {
        let expected = format!(
            "{line}: cluster.link.forward_secrecy: is \"required\", which is impossible in version 1, and \
             cluster.auth.min_version is 1; set min_version and version to 2"
        );
        assert_errors(&with_secret(), &text("", auth, required, ""), &[&expected]);
        with_secret().parse(&text("", auth, "forward_secrecy = \"optional\"", ""))?;
    }
    let expected =
        ["7: cluster.link.forward_secrecy: is \"required\", which is impossible in version 1, and \
         cluster.auth.version is 1; set version to 2"];
    assert_errors(&with_secret(), &text("", "version = 1", required, ""), &expected);
    let expected = "7: cluster.link.forward_secrecy: is \"required\", which is impossible with \
                    cluster.auth.enabled = false; enable authentication";
    assert_errors(&with_secret(), &text("", "enabled = false", required, ""), &[expected]);
    assert_eq!(with_secret().parse(&text("", "", required, ""))?.link.forward_secrecy, Policy::Required);
    Ok(())
}

#[test]
fn choosing_links_in_plaintext_waives_sealing_and_forward_secrecy() -> TestResult {
    use Policy::{Off, Optional, Required, RequiredOutsideTls};

    for (auth, link, expected) in [
        ("enabled = false", "", [Optional, Optional]),
        ("migrating = true", "", [Optional, Optional]),
        ("min_version = 1", "", [Optional, Optional]),
        ("", "sealed = 'optional'", [Optional, Optional]),
        ("", "sealed = 'off'", [Off, Optional]),
        ("", "sealed = 'required'", [Required, RequiredOutsideTls]),
        ("", "forward_secrecy = 'off'", [RequiredOutsideTls, Off]),
    ] {
        let config = with_secret().parse(&text("", auth, link, ""))?;
        assert_eq!([config.link.sealed, config.link.forward_secrecy], expected, "{auth}{link}");
    }
    Ok(())
}

#[test]
fn invalid_allow_lists_are_refused() {
    for bad in ["10.0.0.0/33", "localhost", "10.0.0.1:7400"] {
        let line = format!("allow = [\"::1\", \"{bad}\"]");
        assert_auth(&line, &format!("allow[1]: is \"{bad}\"; {NETWORK}"));
    }
    assert_auth("allow = [\"\"]", &format!("allow[0]: is an empty string; {NETWORK}"));
    assert_auth(
        "allow = ['10.0.0.5/24']",
        "allow[0]: is \"10.0.0.5/24\", which could mean one host or its whole network; write \"10.0.0.5\" for that host, \
         or \"10.0.0.0/24\" for the network",
    );
    let hint = "list the addresses and networks that may connect";
    assert_auth("allow = []", &format!("allow: is an empty list; {hint}"));
    let lines = text("", "allow = [\n\"::1\",\n\n\"x\",\n]", "", "");
    assert_errors(&with_secret(), &lines, &[&format!("8: cluster.auth.allow[1]: is \"x\"; {NETWORK}")]);
}

#[test]
fn invalid_handshake_limits_are_refused() {
    for bad in ["", "5x", "0", "0s", "25h", "-1s"] {
        let is = if bad.is_empty() { "is an empty string".to_owned() } else { format!("is \"{bad}\"") };
        let expected = format!("handshake_timeout: {is}; {POSITIVE}");
        assert_auth(&format!("handshake_timeout = \"{bad}\""), &expected);
    }
    for key in ["max_pending", "max_pending_per_address"] {
        for bad in ["0", "-1", "4294967296"] {
            let expected = format!("{key}: is {bad}; must be a whole number from 1 to 4294967295");
            assert_auth(&format!("{key} = {bad}"), &expected);
        }
    }
    let hint = "set max_pending_per_address to at most 8, or raise max_pending";
    let config = with_secret().parse(&text("", "max_pending = 8", "", "")).unwrap();
    assert_eq!(config.auth.max_pending_per_address, 8, "the default follows max_pending");
    let both = text("", "max_pending = 8\nmax_pending_per_address = 9", "", "");
    let expected = format!(
        "6: cluster.auth.max_pending_per_address: max_pending_per_address (9) is above max_pending (8); {hint}"
    );
    assert_errors(&with_secret(), &both, &[&expected]);
}

#[test]
fn post_quantum_can_be_required_only_where_the_other_protections_can() {
    let errors = |auth, link: &str| {
        errors_of(&with_secret(), &text("", auth, &format!("post_quantum = 'required'\n{link}"), "")).concat()
    };
    for key in ["sealed", "forward_secrecy"] {
        let found = errors("", &format!("{key} = 'off'"));
        assert!(found.contains(&format!("impossible while {key} is \"off\"")), "{found}");
    }
    let found = errors("min_version = 1", "");
    assert!(found.contains("post_quantum: is \"required\", which is impossible in version 1"), "{found}");
}

#[test]
fn invalid_link_values_are_refused() {
    for key in ["sealed", "forward_secrecy", "post_quantum"] {
        assert_link(&format!("{key} = \"yes\""), &format!("{key}: is \"yes\"; {POLICY}"));
        assert_link(&format!("{key} = \"\""), &format!("{key}: is an empty string; {POLICY}"));
    }
    assert_link("driver = \"epoll\"", "driver: is \"epoll\"; must be \"auto\", \"io_uring\" or \"poll\"");
    for bad in ["0", "65536"] {
        let expected = format!("lanes: is {bad}; must be a whole number from 1 to 65535");
        assert_link(&format!("lanes = {bad}"), &expected);
    }
    for key in ["busy_poll", "heartbeat_interval", "heartbeat_timeout"] {
        assert_link(&format!("{key} = \"1 x\""), &format!("{key}: is \"1 x\"; {DURATION}"));
    }
    for key in ["reconnect_min", "reconnect_max"] {
        for bad in ["0s", "1.5x"] {
            assert_link(&format!("{key} = \"{bad}\""), &format!("{key}: is \"{bad}\"; {POSITIVE}"));
        }
    }
    assert_link("send_queue_bytes = \"64XB\"", &format!("send_queue_bytes: is \"64XB\"; {SIZE}"));
    let too_long = if cfg!(target_pointer_width = "32") { "1073741825B" } else { "4GiB" };
    for bad in ["0B", "255B", too_long, "64"] {
        let expected = format!("max_frame_size: is \"{bad}\"; {FRAME_SIZE}");
        assert_link(&format!("max_frame_size = \"{bad}\""), &expected);
    }
    let expected = "send_queue_frames: is 0; must be a whole number from 1 to 4294967295";
    assert_link("send_queue_frames = 0", expected);
}

#[test]
fn conflicting_link_values_are_refused() -> TestResult {
    assert_link(
        "send_queue_bytes = \"1MiB\"",
        "send_queue_bytes: send_queue_bytes (1MiB) is smaller than max_frame_size (64MiB); \
         set send_queue_bytes to at least \"64MiB\", or lower max_frame_size",
    );
    let both = text("", "", "heartbeat_interval = \"5s\"\nheartbeat_timeout = \"5s\"", "");
    let expected = "8: cluster.link.heartbeat_timeout: heartbeat_timeout (5s) is not above heartbeat_interval (5s); \
                    set heartbeat_timeout above \"5s\", or lower heartbeat_interval; \"0s\" means no heartbeats";
    assert_errors(&with_secret(), &both, &[expected]);
    assert_link(
        "heartbeat_timeout = \"0s\"",
        "heartbeat_timeout: heartbeat_timeout (0s) is not above heartbeat_interval (1s); \
         set heartbeat_timeout above \"1s\", or lower heartbeat_interval; \"0s\" means no heartbeats",
    );
    let both = text("", "", "reconnect_min = \"3s\"\nreconnect_max = \"2s\"", "");
    let expected = "7: cluster.link.reconnect_min: reconnect_min (3s) is above reconnect_max (2s); \
                    set reconnect_min to at most \"2s\", or raise reconnect_max";
    assert_errors(&with_secret(), &both, &[expected]);
    // Setting one value of a pair adapts the default of the other.
    let link = |line: &str| with_secret().parse(&text("", "", line, "")).map(|config| config.link);
    assert_eq!(link("max_frame_size = \"1GiB\"")?.send_queue_bytes, 1 << 30);
    assert_eq!(link("heartbeat_interval = \"5s\"")?.heartbeat_timeout.as_secs(), 25);
    assert_eq!(link("heartbeat_timeout = \"1s\"")?.heartbeat_interval.as_millis(), 200);
    assert_eq!(link("reconnect_min = \"3s\"")?.reconnect_max.as_secs(), 3);
    assert_eq!(link("reconnect_max = \"1ms\"")?.reconnect_min.as_millis(), 1);
    // With heartbeats off, the timeout is not checked.
    let off = text("", "", "heartbeat_interval = \"0s\"\nheartbeat_timeout = \"0s\"", "");
    assert!(with_secret().parse(&off)?.link.heartbeat_interval.is_zero());
    // An invalid value causes no additional conflict error.
    let text = text("", "", "heartbeat_timeout = \"x\"\nheartbeat_interval = \"10s\"", "");
    assert_errors(
        &with_secret(),
        &text,
        &[&format!("7: cluster.link.heartbeat_timeout: is \"x\"; {DURATION}")],
    );
    Ok(())
}

#[test]
fn lanes_drivers_and_roles_are_read() -> TestResult {
    let link = "lanes = 2\ndriver = \"poll\"";
    let config = with_secret().parse(&text("", "", link, "role = \"standby\""))?;
    assert_eq!((config.link.lanes, config.link.driver), (2, DriverChoice::Poll));
    let link = "busy_poll = \"50us\"\ndriver = \"io_uring\"";
    let other = with_secret().parse(&text("", "", link, ""))?;
    assert_eq!((other.link.busy_poll, other.link.driver), (Duration::from_micros(50), DriverChoice::IoUring));
    assert!(config.nodes.iter().any(|node| node.role == Role::Standby));
    let config = with_secret().parse(&text("", "", "", ""))?;
    assert_eq!((config.link.lanes, config.link.driver), (1, DriverChoice::Auto));
    assert!(config.nodes.iter().all(|node| node.role == Role::Voter));
    Ok(())
}

#[test]
fn the_secret_comes_from_one_of_three_places() -> TestResult {
    let inline = format!("shared_secret = \"{SECRET}\"");
    let config = Fake::default().parse(&text("", &inline, "", ""))?;
    assert_eq!(config.auth.secret_source, Some(SecretSource::Inline));
    assert_keys(&config, SECRET, &[])?;

    let config = with_secret().parse(&text("", "", "", ""))?;
    assert_eq!(config.auth.secret_source, Some(SecretSource::Environment));
    assert_keys(&config, SECRET, &[])?;

    for (path, resolved) in [("a/key", "/etc/orders/a/key"), ("/run/key", "/run/key")] {
        let fake = Fake::default().file(resolved, SECRET.as_bytes());
        let config = fake.parse(&text("", &format!("shared_secret_file = \"{path}\""), "", ""))?;
        assert_eq!(config.auth.secret_source, Some(SecretSource::File(PathBuf::from(resolved))));
        assert_keys(&config, SECRET, &[])?;
    }
    Ok(())
}

#[test]
fn two_sources_for_the_secret_are_refused() {
    let hint = "remove one of the two";
    let inline = format!("shared_secret = \"{SECRET}\"");
    let file = "shared_secret_file = \"k\"";
    let fake = Fake::default().file("/etc/orders/k", SECRET.as_bytes());
    for (first, second, key, other) in [
        (inline.as_str(), file, "shared_secret_file", "shared_secret"),
        (file, inline.as_str(), "shared_secret", "shared_secret_file"),
    ] {
        let text = text("", &format!("{first}\n{second}"), "", "");
        let expected = format!(
            "6: cluster.auth.{key}: is a second source of the secret, in addition to {other} in line 5; {hint}"
        );
        assert_errors(&fake, &text, &[&expected]);
    }
    let variable = format!(
        "is a second source of the secret, in addition to the environment variable {SECRET_VARIABLE}"
    );
    assert_auth(&inline, &format!("shared_secret: {variable}; {hint}"));
}

#[test]
fn a_secret_is_required_unless_authentication_is_disabled() -> TestResult {
    let expected = format!(
        "4: cluster.auth: has no secret; set shared_secret_file, or shared_secret, or pairwise, or the \
         environment variable {SECRET_VARIABLE}"
    );
    assert_errors(&Fake::default(), &text("", "", "", ""), &[&expected]);
    let config = Fake::default().parse(&text("", "enabled = false", "", ""))?;
    assert!(!config.auth.enabled && config.auth.keys.is_none() && config.auth.secret_source.is_none());
    let config = with_secret().parse(&text("", "enabled = false", "", ""))?;
    assert_keys(&config, SECRET, &[])
}

/// K-1
#[test]
fn a_short_secret_is_refused() {
    let short = &SECRET[..31];
    let expected = "has a secret of 31 bytes; must have at least 32 bytes";
    let inline = text("", &format!("shared_secret = \"{short}\""), "", "");
    assert_errors(&Fake::default(), &inline, &[&format!("5: cluster.auth.shared_secret: {expected}")]);
    let empty = text("", "shared_secret = \"\"", "", "");
    let none = "5: cluster.auth.shared_secret: has a secret of 0 bytes; must have at least 32 bytes";
    assert_errors(&Fake::default(), &empty, &[none]);
    let accepted = format!("accept_secrets = [\"{SECRET}\", \"{short}\"]");
    assert_auth(&accepted, &format!("accept_secrets[1]: {expected}"));

    // 32 bytes with the newline, which does not count.
    let fake = Fake::default().file("/etc/orders/k", format!("{short}\n").as_bytes());
    let file = text("", "shared_secret_file = \"k\"", "", "");
    let expected = "5: cluster.auth.shared_secret_file: names a file with a secret of 31 bytes; must have at least 32 bytes";
    assert_errors(&fake, &file, &[expected]);

    for value in ["", short] {
        let fake = Fake::default().variable(value.as_bytes());
        let expected = format!(
            "environment variable {SECRET_VARIABLE}: has {} bytes; must have at least 32 bytes, or be unset",
            value.len()
        );
        assert_errors(&fake, &text("", "", "", ""), &[&expected]);
    }
}

#[test]
fn an_unusable_secret_file_is_refused() {
    let file = text("", "shared_secret_file = \"k\"", "", "");
    let expected = "5: cluster.auth.shared_secret_file: names a file that can't be read: no such file; \
                    must be a file that this process can read; relative paths start at /etc/orders";
    assert_errors(&Fake::default(), &file, &[expected]);

    let mut fake = Fake::default();
    fake.files.insert("/etc/orders/k".into(), FakeFile::OpenToAll);
    let expected = &format!(
        "5: cluster.auth.shared_secret_file: names a file that is accessible to all users (mode 0644); \
         {MAKE_PRIVATE} /etc/orders/k"
    );
    assert_errors(&fake, &file, &[expected]);
    fake.files.insert("/etc/orders/k".into(), FakeFile::TooLong);
    let expected = "5: cluster.auth.shared_secret_file: names a file that has more than 65536 bytes; \
                    must be a key file of at most 65536 bytes";
    assert_errors(&fake, &file, &[expected]);

    let hint = "must be a string with the path of a file that holds the secret";
    let empty = text("", "shared_secret_file = \"\"", "", "");
    let expected = format!("5: cluster.auth.shared_secret_file: is an empty string; {hint}");
    assert_errors(&Fake::default(), &empty, &[&expected]);
    assert_auth(
        "accept_secret_files = [\"\"]",
        &format!("accept_secret_files[0]: is an empty string; {hint}"),
    );

    // Control characters in a path are escaped, so the error stays on one line and cannot drive the terminal.
    let fake = Fake::default().file("/etc/orders/a\u{1b}[31m\nk", SECRET.as_bytes());
    let path = "\"a\\u001b[31m\\nk\"";
    let shown = "is \"a\\u001B[31m\\nk\"; must be a path without control characters";
    let file = text("", &format!("shared_secret_file = {path}"), "", "");
    assert_errors(&fake, &file, &[&format!("5: cluster.auth.shared_secret_file: {shown}")]);
    assert_auth(&format!("accept_secret_files = [{path}]"), &format!("accept_secret_files[0]: {shown}"));
}

#[test]
fn blanks_around_the_secret_in_a_text_file_are_not_part_of_it() -> TestResult {
    let load = |content: &[u8]| {
        let fake = Fake::default().file("/etc/orders/k", content);
        fake.parse(&text("", "shared_secret_file = \"k\"", "", ""))
    };
    for end in ["", "\n", "\r\n"] {
        assert_keys(&load(format!("{SECRET}{end}").as_bytes())?, SECRET, &[])?;
    }
    // K-1
    for (before, after) in [("", "\n\n"), ("", "\r"), ("", " \r\n"), ("\u{FEFF}", "\r\n"), ("\n\t", "")] {
        let config = load(format!("{before}{SECRET}{after}").as_bytes())?;
        assert_keys(&config, SECRET, &[])?;
        assert_eq!(config.auth.secret_remarks, []);
    }
    // A file that is not UTF-8 counts byte for byte.
    let raw = [b" \xFF", SECRET.as_bytes(), b" "].concat();
    let keys = load(&raw)?.auth.keys.ok_or("no keys")?;
    assert!(keys.ids().eq([Key::derive(&App::default(), &Secret::new(raw)?).id()]));
    // A newline in the environment variable or an inline secret is kept.
    let config = Fake::default().variable(format!("{SECRET}\n").as_bytes()).parse(&text("", "", "", ""))?;
    assert_keys(&config, &format!("{SECRET}\n"), &[])?;
    let inline = format!("shared_secret = \"{SECRET}\\n\"");
    let config = Fake::default().parse(&text("", &inline, "", ""))?;
    assert_keys(&config, &format!("{SECRET}\n"), &[])
}

/// K-1
#[test]
fn raw_bytes_keep_a_final_newline_only_if_they_would_be_too_few_without_it() -> TestResult {
    let raw = b"\xFF\x9D\x1B\x7C\x0E\x4A\x6F\x4E\x0B\x8C\x2D\x5F\x3A\x7E\x9B\x1C\
                \x4D\x6F\x8A\x0B\x2C\x4D\x6E\x8F\x1A\x3B\x5C\x7D\x9E\x0F\x2A\xB6";
    for (kept, end, is_end_kept) in [(31, &b"\n"[..], true), (30, b"\r\n", true), (32, b"\n", false)] {
        let file = [&raw[..kept], end].concat();
        let fake = Fake::default().file("/etc/orders/k", &file);
        let keys = fake.parse(&text("", "shared_secret_file = 'k'", "", ""))?.auth.keys.ok_or("no keys")?;
        let secret = Secret::new(if is_end_kept { file } else { raw.to_vec() })?;
        assert!(keys.ids().eq([Key::derive(&App::default(), &secret).id()]));
    }
    let too_short = Fake::default().file("/etc/orders/k", format!("{}\n", &SECRET[..31]).as_bytes());
    assert!(too_short.parse(&text("", "shared_secret_file = 'k'", "", "")).is_err());
    Ok(())
}

#[test]
fn a_link_local_address_needs_an_interface_index() {
    let file = |listen: &str, address: &str| {
        text(&format!("listen = '{listen}'"), "", "", "").replace("10.0.0.2:7400", address)
    };
    let parse = |text: &str| Fake::default().variable(SECRET.as_bytes()).parse(text);
    parse(&file("[fe80::1%2]:7400", "[fe80::2%2]:7400")).unwrap();
    let errors = parse(&file("[fe80::1]:7400", "[fe80::2]:7400")).unwrap_err();
    let keys: Vec<_> = errors.iter().map(|error| error.key.as_str()).collect();
    assert_eq!(keys, ["cluster.listen", "cluster.nodes[1].address"]);
    assert!(errors.iter().all(|error| error.cure.contains("[fe80::1%2]:7400")), "{errors}");
}

/// K-2
#[test]
fn further_keys_are_accepted() -> TestResult {
    let (second, third) = (format!("{SECRET}-2"), format!("{SECRET}-3"));
    let auth = format!("accept_secrets = [\"{second}\", \"{SECRET}\"]\naccept_secret_files = [\"3\", \"3\"]");
    let fake = with_secret().file("/etc/orders/3", format!("{third}\n").as_bytes());
    let config = fake.parse(&text("", &auth, "", ""))?;
    assert_keys(&config, SECRET, &[&second, &third])?;

    let many = vec![format!("\"{SECRET}\""); 65].join(", ");
    assert_auth(
        &format!("accept_secrets = [{many}]"),
        "accept_secrets: has 65 entries; must have at most 64",
    );
    Ok(())
}

#[test]
fn syntax_errors_are_reported_once_per_line() {
    for (text, expected) in [
        ("[cluster]\nname = orders\n", "2: name: is not valid TOML: "),
        ("[cluster]\nname = \"orders\n\nlisten = 1\n", "2: name: is not valid TOML: "),
        ("[cluster]\nname\n", "2: is not valid TOML: "),
        ("[cluster\nname = \"orders\"\n", "1: is not valid TOML: "),
        ("[cluster]\nunknown = orders\n", "2: is not valid TOML: "),
        (
            "[cluster]\nname = \"a\"\nname = \"b\"\n",
            "3: name: is defined twice; remove one of the definitions",
        ),
        ("[cluster]\n\n[cluster]\n", "3: cluster: is defined twice; "),
    ] {
        let found = errors_of(&with_secret(), text);
        assert!(found.len() == 1 && found[0].starts_with(expected), "{text:?}: {found:#?}");
    }
    let two = errors_of(&with_secret(), "[cluster]\nname = orders\nreplica_id = 0\nlisten = here\n");
    assert_eq!(two.len(), 2, "{two:#?}");
    assert!(two[0].starts_with("2: name: ") && two[1].starts_with("4: listen: "), "{two:#?}");
}

#[test]
fn loads_from_the_file_system() -> TestResult {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("cluster.toml");
    let key = directory.path().join("cluster.key");
    std::fs::write(&path, text("", "shared_secret_file = \"cluster.key\"", "", ""))?;

    let shown = |path: &Path| Config::load(path).err().map_or_default(|errors| errors.to_string());
    let prefix = format!("{}:5: cluster.auth.shared_secret_file: names a file ", path.display());
    assert!(
        shown(&path).starts_with(&format!("{prefix}that can't be read: No such file")),
        "{}",
        shown(&path)
    );
    std::fs::create_dir(&key)?;
    assert!(shown(&path).starts_with(&format!("{prefix}that can't be read: ")), "{}", shown(&path));
    std::fs::remove_dir(&key)?;

    std::fs::write(&key, format!("{SECRET}\n"))?;
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        for mode in [0o644, 0o604, 0o602] {
            std::fs::set_permissions(&key, std::fs::Permissions::from_mode(mode))?;
            let expected = format!("(mode {mode:04o}); {MAKE_PRIVATE} {}", key.display());
            assert!(shown(&path).contains(&expected), "{}", shown(&path));
        }
        for mode in [0o400, 0o440, 0o600, 0o640, 0o660, 0o620] {
            std::fs::set_permissions(&key, std::fs::Permissions::from_mode(mode))?;
            Config::load(&path)?;
        }
        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o640))?;
    }
    let config = Config::load(&path)?;
    assert_keys(&config, SECRET, &[])?;
    assert_eq!(config.auth.secret_source, Some(SecretSource::File(key.clone())));

    std::fs::write(&key, vec![b'x'; SECRET_FILE_BYTES_MAX + 1])?;
    assert!(
        shown(&path).starts_with(&format!("{prefix}that has more than 65536 bytes; ")),
        "{}",
        shown(&path)
    );
    let mut longest = vec![0; SECRET_FILE_BYTES_MAX];
    Xoshiro256PlusPlus::seed_from_u64(1).fill_bytes(&mut longest);
    std::fs::write(&key, longest)?;
    Config::load(&path)?;
    Ok(())
}

#[test]
fn a_missing_binary_or_oversized_file_is_refused() -> TestResult {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("cluster.toml");
    let shown = || Config::load(&path).err().map_or_default(|errors| errors.to_string());
    let prefix = path.display();
    assert!(shown().starts_with(&format!("{prefix}: can't be read: No such file")), "{}", shown());
    std::fs::write(&path, b"[cluster]\nname = \"\xff\"")?;
    assert_eq!(shown(), format!("{prefix}:2: is not UTF-8 text; must be saved as UTF-8"));
    std::fs::write(&path, vec![b'#'; CONFIG_FILE_BYTES_MAX + 1])?;
    let expected = format!("{prefix}: has more than 1048576 bytes; check that the path names a cluster.toml");
    assert_eq!(shown(), expected);
    std::fs::write(&path, vec![b'#'; CONFIG_FILE_BYTES_MAX])?;
    assert_eq!(shown(), format!("{prefix}:1: cluster: is missing; start with [cluster] and its name"));
    Ok(())
}

#[test]
fn reordering_counts_as_a_change_only_for_secrets() -> TestResult {
    let parse = |auth: &str| with_secret().parse(&text("", auth, "", ""));
    let config = parse("allow = ['10.0.0.0/8', '::1']")?;
    let mut reordered = parse("allow = ['::1', '10.0.0.0/8', '::1']")?;
    reordered.nodes.reverse();
    assert_eq!(config.changed(&reordered), [""; 0]);
    reordered.nodes[0].role = Role::Standby;
    reordered.auth.allow.truncate(1);
    assert_eq!(config.changed(&reordered), ["cluster.auth.allow", "cluster.nodes"]);

    let accepting = |a, b| parse(&format!("accept_secrets = ['{SECRET}{a}', '{SECRET}{b}']"));
    assert_eq!(accepting(1, 2)?.changed(&accepting(2, 1)?), ["cluster.auth secrets"]);
    Ok(())
}

#[test]
fn a_name_that_differs_invisibly_raises_a_warning_and_keeps_its_bytes() -> TestResult {
    let named = |name: &str| {
        Config::builder(name)
            .node(ReplicaId(0), std::net::SocketAddr::from(([10, 0, 0, 1], 1)))
            .shared_secret_file("k")
            .build_with(&Fake::default().file("k", SECRET.as_bytes()))
    };
    for (name, flaw) in [
        ("orders ", "begins or ends with a space"),
        ("orders\n", "begins or ends with a space or a newline"),
        ("my\u{A0}orders", "contains a no-break space"),
        ("\u{FEFF}orders", "contains an invisible character"),
        ("ord\u{AD}ers", "contains an invisible character"),
        ("cafe\u{301}", "has decomposed accents"),
        ("\u{1112}\u{1161}\u{11AB}", "has decomposed accents"),
        ("'orders'", "includes surrounding quotes"),
        ("NAME=orders", "begins with an assignment"),
        ("${CLUSTER}", "contains an unexpanded variable"),
    ] {
        let config = named(name)?;
        assert_eq!(config.cluster, cluster_id(name));
        let warnings = warnings(&config);
        assert!(
            warnings.len() == 1 && warnings[0].starts_with(&format!("cluster.name {flaw}")),
            "{warnings:?}"
        );
    }
    for name in ["orders", "my orders", "caf\u{E9}", "\u{D55C}", "ORDERS_EU", "eu/orders"] {
        assert_eq!(warnings(&named(name)?), [""; 0], "{name}");
    }
    let app = with_secret().parse(&text("", "app = 'acme '", "", ""))?;
    assert_eq!(app.auth.app.as_str(), "acme ");
    assert!(warnings(&app)[0].starts_with("cluster.auth.app begins or ends"));
    Ok(())
}
