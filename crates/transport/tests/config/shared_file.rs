//! Tests of `[cluster]` inside a server's own file.

use std::path::Path;

use replink_transport::config::{Address, Config, ConfigErrors, NodeConfig, Origin, Policy};
use replink_transport::frame::ReplicaId;
use replink_transport::handshake::App;
use replink_transport::mesh::Role;

use crate::support::{FILE, Fake, SECRET, text, warnings};

fn parse(text: &str, own_keys: &[&str]) -> Result<Config, ConfigErrors> {
    let sources = Fake::default().variable(SECRET.as_bytes());
    Config::loader().sources(&sources).own_keys(own_keys.iter().copied()).parse(text, Path::new(FILE))
}

/// Returns a valid configuration that follows `before`.
fn after(before: &str) -> String {
    format!("{before}\n{}", text("", "", "", ""))
}

#[test]
fn other_tables_and_keys_are_left_alone() {
    let alone = parse(&after(""), &[]).unwrap();
    for other in [
        "data_dir = '/var/lib/orders'\ncluster_mode = 'raft'\nstarted = 1979-05-27T07:32:00.123456789012Z",
        "[http]\nport = 3000\nenabled = false\n[http.auth]\nshared_secret = 'short'",
        "[auth]\nusers = ['root']\n[link]\nurl = 'x'",
        "[counter]\nname = 'requests'\n[app]\nname = 'x'\n[[nodes]]\nlabel = 'a'",
    ] {
        let config = parse(&format!("{}[storage]\npath = 'data'\n", after(other)), &[]).unwrap();
        assert_eq!(config.changed(&alone), [""; 0], "{other}");
        assert_eq!(warnings(&config), [""; 0], "{other}");
    }
}

#[test]
fn a_misspelled_cluster_table_is_an_error() {
    for (header, key, meant) in [
        ("[clutser.auth]", "clutser", "[cluster]"),
        ("[Cluster.link]", "Cluster", "[cluster]"),
        ("[clusters]", "clusters", "[cluster]"),
        ("[[klustr.nodes]]", "klustr", "[cluster]"),
        ("[cluster_auth]", "cluster_auth", "[cluster.auth]"),
        ("['cluster.link']", "\"cluster.link\"", "[cluster.link]"),
        ("[[cluster-node]]", "cluster-node", "[[cluster.nodes]]"),
    ] {
        let errors = parse(&after(&format!("[http]\n{header}")), &[]).unwrap_err();
        assert_eq!(errors.to_string(), format!("{FILE}:2: {key}: is not a known key; did you mean {meant}?"));
    }
    parse(&after("[clusters]"), &["clusters"]).unwrap();
}

#[test]
fn a_protection_outside_the_cluster_table_is_refused_unless_it_is_declared() {
    for (other, key, line, home) in [
        ("[auth]\nusers = []\nallow = ['::1']", "auth.allow", 3, "[cluster.auth]"),
        ("[link]\nsealed = 'required'", "link.sealed", 2, "[cluster.link]"),
        ("[auth]\npost_quantum = 'required'", "auth.post_quantum", 2, "[cluster.link]"),
        ("[link]\nallow = ['::1']", "link.allow", 2, "[cluster.auth]"),
        ("[Auth]\nallow = ['::1']", "Auth.allow", 2, "[cluster.auth]"),
        ("[auth]\nAllow = ['::1']", "auth.Allow", 2, "[cluster.auth]"),
        ("[link]\npost-quantum = 'required'", "link.post-quantum", 2, "[cluster.link]"),
        ("allow = ['::1']", "allow", 1, "[cluster.auth]"),
        ("forward_secrecy = 'required'", "forward_secrecy", 1, "[cluster.link]"),
    ] {
        let errors = parse(&after(other), &[]).unwrap_err().to_string();
        assert!(errors.starts_with(&format!("{FILE}:{line}: {key}: is outside [cluster]")), "{errors}");
        assert!(errors.contains(&format!("move it to {home}")), "{errors}");
        assert_eq!(warnings(&parse(&after(other), &[key]).unwrap()), [""; 0]);
    }
}

#[test]
fn another_setting_outside_the_cluster_table_causes_a_warning() {
    for (other, key, line, advice) in [
        ("[LINK]\nlisten = '[::]:80'", "LINK.listen", 2, "move it to [cluster]"),
        ("listen = '[::]:80'", "listen", 1, "move it to [cluster]"),
        ("[[nodes]]\nid = 2\naddress = 'a:1'", "nodes", 1, "move it to [[cluster.nodes]]"),
        ("[auth]\nenabled = false", "auth.enabled", 2, "remove it"),
    ] {
        let config = parse(&after(other), &[]).unwrap();
        let [warning] = &warnings(&config)[..] else { panic!("{other}: {:?}", warnings(&config)) };
        assert!(warning.starts_with(&format!("{key} in line {line} is outside [cluster]")), "{warning}");
        assert!(warning.ends_with(advice), "{warning}");
        assert_eq!(warnings(&parse(&after(other), &[key]).unwrap()), [""; 0]);
    }
}

#[test]
fn only_declared_keys_are_accepted_under_the_cluster_table() {
    let own = ["cluster.tls", "cluster.auth.realm", "cluster.link.window", "cluster.nodes.ports"];
    let file = text("tls.enabled = true", "realm = 'x'", "window = 3", "ports = { http = 80 }");
    assert_eq!(parse(&file, &own).unwrap().nodes.len(), 2);
    assert_eq!(parse(&file, &[]).unwrap_err().iter().count(), 4);
    // A declaration covers one table, and does not turn off the validation of replink's keys.
    let file = text("window = 3", "", "lanes = 0", "");
    let errors = parse(&file, &["cluster.link.window", "window", "cluster.link.lanes"]).unwrap_err();
    let keys: Vec<_> = errors.iter().map(|error| error.key.as_str()).collect();
    assert_eq!(keys, ["cluster.window", "cluster.link.lanes"]);
}

#[test]
fn the_first_line_says_how_to_declare_the_servers_keys() {
    let file = text("enabled = true\ncommit_interval = '500ms'", "", "", "ports = { http = 80 }");
    let errors = parse(&file, &[]).unwrap_err();
    assert_eq!(errors.iter().count(), 3);
    let shown = errors.to_string();
    let (first, rest) = shown.split_once('\n').unwrap();
    assert!(first.starts_with(FILE) && first.contains("--own-key") && first.contains("own_keys"), "{first}");
    assert_eq!(rest.lines().count(), 3, "{rest}");
    assert!(!rest.contains("--own-key"), "{rest}");
}

/// Declaring such a key would silently drop the setting.
#[test]
fn a_misspelled_or_misplaced_setting_is_not_taken_for_the_servers_key() {
    for file in [text("sealed = 'required'", "", "", ""), text("", "alow = ['::1']", "", "")] {
        let shown = parse(&file, &[]).unwrap_err().to_string();
        assert_eq!(shown.lines().count(), 1, "{shown}");
    }
}

#[test]
fn a_consensus_timer_is_not_redirected_to_the_links() {
    for key in ["heartbeat_timeout", "heartbeat_interval"] {
        let file = text(&format!("{key} = '300ms'"), "", "", "");
        let shown = parse(&file, &[]).unwrap_err().to_string();
        assert!(shown.contains("--own-key") && !shown.contains("belongs in"), "{shown}");
        let config = parse(&file, &[&format!("cluster.{key}")]).unwrap();
        assert_eq!(config.link, parse(&after(""), &[]).unwrap().link);
    }
}

#[test]
fn lines_count_from_the_top_of_the_file() {
    let before = "[http]\nbanner = '''\none\ntwo'''\n";
    let errors = parse(&format!("{before}{}", text("", "", "lanes = 0", "")), &[]).unwrap_err();
    assert_eq!(errors.iter().map(|error| error.line).collect::<Vec<_>>(), [Some(11)]);
    let config = parse(&format!("{before}{}", text("", "", "lanes = 2", "")), &[]).unwrap();
    assert_eq!(config.origins["cluster.link.lanes"], Origin::Line(11));
}

#[test]
fn a_declared_table_covers_its_contents_and_replinks_keys_are_still_read() {
    let file = text(
        "",
        "realm = 'x'\nsecret = 1",
        "batch = 8\ntls.ca = 'a'\nsealed = 'required'",
        "name = 'a'\nroles = []",
    );
    for own in [&["cluster.auth", "cluster.link", "cluster.nodes"][..], &["cluster"]] {
        let config = parse(&file, own).unwrap();
        assert_eq!((config.link.sealed, config.nodes.len()), (Policy::Required, 2));
        assert_eq!(warnings(&config), [""; 0]);
    }
    assert_eq!(parse(&file, &["cluster.link"]).unwrap_err().iter().count(), 4);
}

#[test]
fn a_declared_table_does_not_cover_a_near_miss() {
    for (file, key) in [
        (text("", "alow = ['::1']", "", ""), "cluster.auth.alow"),
        (text("", "Allow = ['::1']", "", ""), "cluster.auth.Allow"),
        (text("", "enabld = false", "", ""), "cluster.auth.enabld"),
        (text("", "sealed = 'required'", "", ""), "cluster.auth.sealed"),
        (text("", "", "forward-secrecy = 'required'", ""), "cluster.link.forward-secrecy"),
        (text("auht.allow = ['::1']", "", "", ""), "cluster.auht"),
    ] {
        let shown = parse(&file, &["cluster", "cluster.auth", "cluster.link"]).unwrap_err().to_string();
        assert!(shown.contains(key) && shown.ends_with("declare it by its full name)"), "{shown}");
        assert_eq!(shown.lines().count(), 1, "{shown}");
        parse(&file, &[key]).unwrap();
    }
}

/// Values of `cluster.nodes` that have no entry in replink's format.
const FOREIGN_ROSTERS: [&str; 6] = [
    "[{ name = 'a', ip = '10.0.0.1', replica_id = 7, ports = { tcp = 8090 } }]",
    "[{ id = 'a', address = '10.0.0.1:80' }]",
    "[{ id = 7, address = '10.0.0.1', role = 'primary' }]",
    "['10.0.0.1:80']",
    "{ a = { port = 80 } }",
    "3",
];

fn with_nodes(nodes: &str) -> String {
    format!("[cluster]\nname = 'orders'\nnodes = {nodes}\n")
}

fn roster_in_code() -> [NodeConfig; 1] {
    [NodeConfig::new(ReplicaId(7), "10.0.0.7:7400".parse::<Address>().unwrap(), Role::Voter)]
}

fn parse_with_roster(text: &str, own_keys: &[&str]) -> Result<Config, ConfigErrors> {
    let sources = Fake::default().variable(SECRET.as_bytes());
    let roster = roster_in_code();
    let loader = Config::loader().sources(&sources).own_keys(own_keys.iter().copied());
    loader.default_nodes(&roster).parse(text, Path::new(FILE))
}

#[test]
fn default_nodes_apply_only_to_a_file_without_a_roster() {
    let sources = Fake::default().variable(SECRET.as_bytes());
    let file = tempfile::NamedTempFile::new().unwrap();
    let load = |text: &str, nodes: &[NodeConfig]| {
        std::fs::write(&file, text).unwrap();
        Config::load_with_default_nodes(&file, &sources, nodes).map(|config| config.nodes)
    };
    let without_roster = "[cluster]\nname = 'orders'\n";
    assert_eq!(load(without_roster, &roster_in_code()).unwrap(), roster_in_code());
    assert!(load(without_roster, &[]).unwrap_err().to_string().contains("cluster.nodes"));

    let with_roster = text("", "", "", "");
    assert_eq!(load(&with_roster, &roster_in_code()).unwrap(), load(&with_roster, &[]).unwrap());
}

#[test]
fn the_roster_in_code_replaces_one_in_the_servers_format() {
    let similar = ["[{ id = 7, address = '10.0.0.1:80', replica_port = 7400 }]", "[]"];
    for nodes in FOREIGN_ROSTERS.into_iter().chain(similar) {
        let config = parse_with_roster(&with_nodes(nodes), &["cluster.nodes"]).unwrap();
        assert_eq!(config.nodes, roster_in_code(), "{nodes}");
        assert!(!config.origins.contains_key("cluster.nodes"), "{nodes}");
        config.endpoint(ReplicaId(7), None, 1).unwrap();
        parse_with_roster(&with_nodes(nodes), &[]).unwrap_err();
    }
}

#[test]
fn declaring_the_roster_does_not_change_a_file_that_loads_without_that() {
    let file = text("", "", "", "http_port = 80");
    let undeclared = parse_with_roster(&file, &["cluster.nodes.http_port"]).unwrap();
    let declared = parse_with_roster(&file, &["cluster.nodes", "cluster.nodes.http_port"]).unwrap();
    assert_eq!((declared.nodes.len(), &declared.nodes), (2, &undeclared.nodes));
    assert_eq!(declared.origins, undeclared.origins);
}

#[test]
fn a_roster_in_the_servers_format_needs_one_in_code() {
    let sources = Fake::default().variable(SECRET.as_bytes());
    let optional = Config::loader().sources(&sources).own_keys(["cluster.nodes"]).optional_nodes();
    for nodes in FOREIGN_ROSTERS {
        let shown = parse(&with_nodes(nodes), &["cluster.nodes"]).unwrap_err().to_string();
        assert!(shown.lines().count() == 1 && shown.contains("default_nodes"), "{shown}");
        assert_eq!(optional.parse(&with_nodes(nodes), Path::new(FILE)).unwrap().nodes, []);
    }
    // A mistake in one entry does not make the whole list the server's.
    let mistyped = with_nodes("[{ id = 0, address = '10.0.0.1:1' }, { id = 1, adress = '10.0.0.2:1' }]");
    let shown = optional.parse(&mistyped, Path::new(FILE)).unwrap_err().to_string();
    assert!(shown.contains("cluster.nodes[1].address: is missing"), "{shown}");
}

#[test]
fn the_first_line_says_how_to_declare_a_roster_in_the_servers_format() {
    for nodes in FOREIGN_ROSTERS {
        let file = format!("{}enabled = true\n", with_nodes(nodes));
        for errors in [parse(&file, &[]).unwrap_err(), parse_with_roster(&file, &[]).unwrap_err()] {
            let shown = errors.to_string();
            assert!(shown.lines().next().unwrap().contains("--own-key cluster.nodes "), "{shown}");
            assert_eq!(shown.lines().count(), 1 + errors.iter().count(), "{shown}");
        }
    }
    let mistyped = with_nodes("[{ id = 0, address = '10.0.0.1:1' }, { id = 1, adress = '10.0.0.2:1' }]");
    let shown = parse(&mistyped, &[]).unwrap_err().to_string();
    assert!(!shown.contains("--own-key"), "{shown}");
}

#[test]
fn the_app_in_code_gives_the_key_of_that_app_unless_the_file_names_one() {
    let sources = Fake::default().variable(SECRET.as_bytes());
    let loader = Config::loader().sources(&sources).default_app(App::new("ledger").unwrap());
    for (line, app) in [("", "ledger"), ("app = 'shop'", "shop")] {
        let config = loader.parse(&text("", line, "", ""), Path::new(FILE)).unwrap();
        let written = parse(&text("", &format!("app = '{app}'"), "", ""), &[]).unwrap();
        assert_eq!(config.changed(&written), [""; 0]);
        config.endpoint(ReplicaId(0), None, 1).unwrap();
    }
}

#[test]
fn an_error_in_a_roster_from_code_is_not_blamed_on_the_file() {
    let node = |id, address: &str| {
        let address: std::net::SocketAddr = address.parse().unwrap();
        NodeConfig::new(ReplicaId(id), address, Role::Voter)
    };
    let roster = [node(0, "0.0.0.0:7400"), node(0, "[fe80::1]:7400")];
    let loader = Config::loader().default_nodes(&roster).own_keys(["cluster.nodes"]);
    let without_roster = format!("[cluster]\nname = 'job'\nauth.shared_secret = '{SECRET}'\n");
    let with_own_roster = format!("{without_roster}nodes = [{{ address = 'a' }}, {{ id = 'b' }}]\n");
    for file in [without_roster, with_own_roster] {
        let errors = loader.parse(&file, FILE.as_ref()).unwrap_err();
        assert_eq!(errors.iter().count(), 3, "{errors}");
        let shown = errors.to_string();
        assert!(!shown.contains("cluster.toml") && !shown.contains("line"), "{shown}");
        assert!(errors.iter().all(|error| error.cure.contains("--node or from the server")), "{errors}");
    }
}
