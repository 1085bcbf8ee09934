//! Tests of `ClusterSettings` as a field of a server's configuration, with figment and config-rs.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use figment::Figment;
use figment::providers::{Env, Format, Serialized, Toml};
use replink_tests::children::Guard;
use replink_transport::config::{
    ClusterSettings, Config, Origin, SecretFileError, SecretSource, Sources, SystemSources,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use zeroize::Zeroizing;

const SECRET: &str = "correct-horse-battery-staple-0123456789";

#[derive(Default, Debug, Deserialize, Serialize)]
struct Server {
    http_port: u16,
    cluster: ClusterSettings,
}

/// The variables that both libraries layer over the file.
const VARIABLES: [(&str, &str); 6] = [
    ("ORDERS_CLUSTER__REPLICA_ID", "1"),
    ("ORDERS_CLUSTER__AUTH__MIGRATING", "false"),
    ("ORDERS_CLUSTER__AUTH__ALLOW", "10.0.0.0/8,::1"),
    ("ORDERS_CLUSTER__LINK__LANES", "4"),
    ("ORDERS_CLUSTER__LINK__MAX_FRAME_SIZE", "65536"),
    ("ORDERS_CLUSTER__LINK__HEARTBEAT_INTERVAL", "250ms"),
];

fn file(auth: &str, link: &str) -> String {
    format!(
        "http_port = 3000\n[cluster]\nname = 'orders'\n[cluster.auth]\nshared_secret = '{SECRET}'\n{auth}\n\
         [cluster.link]\n{link}\n\
         [[cluster.nodes]]\nid = 0\naddress = '10.0.0.1:7400'\n[[cluster.nodes]]\nid = 1\naddress = '10.0.0.2:7400'\n"
    )
}

fn parse(text: &str) -> Result<Config, replink_transport::config::ConfigErrors> {
    Config::parse(text, Path::new("server.toml"), &SystemSources)
}

fn from_toml(text: &str) -> Server {
    Figment::from(Toml::string(text)).extract().unwrap()
}

/// Asserts that `server` equals a file with the values of [`VARIABLES`].
fn assert_layered(server: &Server) {
    let link = "lanes = 4\nmax_frame_size = '64KiB'\nheartbeat_interval = '250ms'";
    let expected = parse(&file("allow = ['10.0.0.0/8', '::1']", link)).unwrap();
    let config = server.cluster.build().unwrap();
    assert_eq!(config.changed(&expected), [""; 0]);
    assert_eq!((server.http_port, config.replica_id.map(|id| id.0)), (3000, Some(1)));
    assert_eq!(config.origins["cluster.link.lanes"], Origin::Settings);
}

#[test]
fn figment_layers_the_environment_over_a_file() {
    // figment reads only the real environment, so the test runs itself in a child process.
    if std::env::var_os(VARIABLES[0].0).is_none() {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", "figment_layers_the_environment_over_a_file"]).envs(VARIABLES);
        let output = String::from_utf8(child.output_guarded().unwrap().stdout).unwrap();
        return assert!(output.contains("ok. 1 passed"), "{output}");
    }
    let figment = Figment::from(Serialized::defaults(Server::default()))
        .merge(Toml::string(&file("", "lanes = 2")))
        .merge(Env::prefixed("ORDERS_").split("__"));
    assert_layered(&figment.extract().unwrap());
}

#[test]
fn config_rs_layers_the_environment_over_a_file() {
    for guesses_types in [false, true] {
        let variables = VARIABLES.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let environment = config::Environment::with_prefix("ORDERS").prefix_separator("_").separator("__");
        let layers = config::Config::builder()
            .add_source(config::File::from_str(&file("", "lanes = 2"), config::FileFormat::Toml))
            .add_source(environment.try_parsing(guesses_types).source(Some(variables.into())));
        assert_layered(&layers.build().unwrap().try_deserialize().unwrap());
    }
}

/// Returns the settings that figment makes of `variables`, and those of config-rs with and without type
/// guessing.
fn from_variables(variables: &[(String, String)]) -> [ClusterSettings; 3] {
    // This is how figment's `Env` treats each variable.
    let figment = variables.iter().fold(Figment::new(), |figment, (name, value)| {
        figment
            .merge((name.to_lowercase().replace("__", "."), value.parse::<figment::value::Value>().unwrap()))
    });
    let config_rs = |guesses_types| {
        let environment = config::Environment::default().separator("__").try_parsing(guesses_types);
        let environment = environment.source(Some(variables.iter().cloned().collect()));
        config::Config::builder().add_source(environment).build().unwrap().try_deserialize().unwrap()
    };
    [figment.extract().unwrap(), config_rs(false), config_rs(true)]
}

#[test]
fn variables_alone_can_set_lists_the_roster_and_numeric_names() {
    use std::os::unix::fs::PermissionsExt;

    let directory = tempfile::tempdir().unwrap();
    for name in ["1", "2", "b.key"] {
        let path = directory.path().join(name);
        std::fs::write(&path, format!("{name}{SECRET}")).unwrap();
        std::fs::set_permissions(path, PermissionsExt::from_mode(0o600)).unwrap();
    }
    let secret = format!("{SECRET},with-a-comma");
    for (lists, keys) in [
        (&[("ACCEPT_SECRET_FILES", "2"), ("ACCEPT_SECRETS", secret.as_str())][..], 3),
        (&[("ACCEPT_SECRET_FILES", "2,b.key"), ("ACCEPT_SECRETS", "")], 3),
        (&[("ACCEPT_SECRET_FILES__0", "b.key"), ("ACCEPT_SECRETS__0", SECRET), ("ALLOW__0", "::1")], 3),
        (&[("ACCEPT_SECRET_FILES", "")], 1),
    ] {
        let auth = [("APP", "true"), ("SHARED_SECRET_FILE", "1")].iter().chain(lists);
        let mut variables: Vec<_> =
            auth.map(|&(name, value)| (format!("AUTH__{name}"), value.into())).collect();
        variables.push(("NAME".to_owned(), "2024".to_owned()));
        for id in 0..12 {
            variables.push((format!("NODES__{id}__ID"), id.to_string()));
            variables.push((format!("NODES__{id}__ADDRESS"), format!("10.0.0.{id}:7400")));
        }
        for settings in from_variables(&variables) {
            let config = Config::loader().build(&settings, directory.path()).unwrap();
            assert_eq!((config.name.as_str(), config.auth.app.as_str()), ("2024", "true"));
            assert!(config.nodes.iter().map(|node| node.id.0).eq(0..12));
            assert_eq!(config.auth.keys.unwrap().ids().count(), keys, "{lists:?}");
            let shown = format!("{settings:?}");
            assert!(shown.contains("10.0.0.11:7400") && !shown.contains("horse"), "{shown}");
        }
    }
}

#[test]
fn settings_get_the_errors_of_a_file() {
    let auth = "min_version = 3\nalow = []\naccept_secrets = ['short', 7]\nhandshake_timeout = 1.5";
    let text = file(auth, "lanes = -1\nsealed = true\nreconnect_min = '3s'\nreconnect_max = '2s'");
    let sorted = |errors: &replink_transport::config::ConfigErrors| {
        let parts = errors.iter().map(|error| [&error.key, &error.problem, &error.cure].map(String::clone));
        parts.collect::<std::collections::BTreeSet<_>>()
    };
    let errors = from_toml(&text).cluster.build().unwrap_err();
    assert_eq!(sorted(&errors), sorted(&parse(&text).unwrap_err()));
    assert_eq!(errors.iter().count(), 8, "{errors}");
    assert!(errors.iter().all(|error| error.file.is_none() && error.line.is_none()), "{errors}");
}

#[test]
fn settings_cannot_bring_a_guessable_secret_or_drop_the_allow_list() {
    let error_of = |auth: Value| {
        let settings =
            json!({"name": "orders", "auth": auth, "nodes": [{"id": 0, "address": "10.0.0.1:7400"}]});
        serde_json::from_value::<ClusterSettings>(settings).unwrap().build().unwrap_err().to_string()
    };
    assert!(error_of(json!({"shared_secret": "0".repeat(64)})).contains("others could guess"));
    // YAML gives null for a list whose entries are all commented out.
    assert!(error_of(json!({"shared_secret": SECRET, "allow": null})).contains("allow: is an empty list"));
}

#[test]
fn a_secret_from_a_file_that_all_users_can_read_is_refused() {
    let (stored, text) = (tempfile::NamedTempFile::new().unwrap(), file("", ""));
    let build = || Config::loader().build_for_file(&from_toml(&text).cluster, stored.path());
    fs::write(&stored, &text).unwrap();
    build().unwrap();
    fs::set_permissions(&stored, Permissions::from_mode(0o644)).unwrap();
    let errors = build().unwrap_err().to_string();
    assert!(errors.contains("readable by all users"), "{errors}");
    // Now the secret comes from another layer.
    fs::write(&stored, text.replace(SECRET, "")).unwrap();
    build().unwrap();
}

/// Another user could also have deleted the file since the server has read it.
#[test]
fn settings_from_a_directory_that_all_users_can_write_to_are_refused() {
    // `$TMPDIR` may be below a private directory, which would exempt everything.
    let directory = tempfile::tempdir_in("/tmp").unwrap();
    let (path, text) = (directory.path().join("server.toml"), file("enabled = false", ""));
    let build = || Config::loader().build_for_file(&from_toml(&text).cluster, &path);
    build().unwrap();
    fs::set_permissions(&directory, Permissions::from_mode(0o777)).unwrap();
    assert!(build().unwrap_err().to_string().contains("run chmod o-w"));
    fs::write(&path, &text).unwrap();
    assert!(build().unwrap_err().to_string().contains("run chmod o-w"));
}

#[test]
fn settings_from_a_file_get_the_variables_for_the_protections() {
    struct Variables;

    impl Sources for Variables {
        fn environment(&self, name: &str) -> Option<Zeroizing<Vec<u8>>> {
            let value = match name {
                "REPLINK_CLUSTER_AUTH_ALLOW" => "10.0.0.0/8",
                "REPLINK_CLUSTER_LINK_LANES" => "4",
                _ => return None,
            };
            Some(Zeroizing::new(value.into()))
        }

        fn secret_file(&self, path: &Path) -> Result<Zeroizing<Vec<u8>>, SecretFileError> {
            SystemSources.secret_file(path)
        }
    }

    let (loader, settings) = (Config::loader().sources(&Variables), from_toml(&file("", "")).cluster);
    let config = loader.build_for_file(&settings, "server.toml").unwrap();
    assert_eq!((config.auth.allow, config.link.lanes), (vec!["10.0.0.0/8".parse().unwrap()], 1));
    assert!(loader.build(&settings, "").unwrap().auth.allow.is_empty());
}

#[test]
fn secrets_are_never_serialized_or_printed() {
    let auth = format!("accept_secrets = ['{SECRET}']\nshared_secert = '{SECRET}'\n{SECRET} = 1");
    let server = from_toml(&file(&auth, &format!("lanes = 2\nsealed = {{ key = '{SECRET}' }}")));
    let value = serde_json::to_value(&server).unwrap();
    let errors = server.cluster.build().unwrap_err();
    for shown in [value.to_string(), format!("{server:?}"), errors.to_string()] {
        assert!(!shown.contains("horse"), "{shown}");
    }
    assert_eq!(value["cluster"]["link"]["lanes"], 2);
    assert_eq!(value["cluster"]["nodes"][1], json!({"id": 1, "address": "10.0.0.2:7400"}));
    // The placeholder of a hidden value never becomes a secret, and the typo is still an error.
    let errors = serde_json::from_value::<Server>(value).unwrap().cluster.build().unwrap_err().to_string();
    assert!(
        errors.contains("has no secret") && errors.contains("shared_secert: is not a known key"),
        "{errors}"
    );
}

/// A library that guesses types turns a secret of digits into a float, which loses most of them.
#[test]
fn a_secret_that_became_a_number_is_refused() {
    let mut cluster = serde_json::to_value(from_toml(&file("", "")).cluster).unwrap();
    cluster["auth"]["shared_secret"] = 1.234_567_890_123e40.into();
    let errors = serde_json::from_value::<ClusterSettings>(cluster).unwrap().build().unwrap_err().to_string();
    assert!(errors.starts_with("cluster.auth.shared_secret: is a float"), "{errors}");
}

#[test]
fn a_loader_adds_own_keys_and_a_directory() {
    use std::io::Write;

    let mut key = tempfile::NamedTempFile::new().unwrap();
    key.write_all(SECRET.as_bytes()).unwrap();
    let settings: ClusterSettings = serde_json::from_value(json!({
        "name": "orders",
        "listen": Value::Null,
        "auth": {"shared_secret_file": key.path().file_name().unwrap().to_str()},
        "nodes": [{"id": 0, "address": "10.0.0.1:7400", "http_port": 80}],
    }))
    .unwrap();
    let loader = Config::loader().own_keys(["cluster.nodes.http_port"]);
    let config = loader.build(&settings, key.path().parent().unwrap()).unwrap();
    assert_eq!(config.auth.secret_source, Some(SecretSource::File(key.path().to_owned())));
    assert_eq!(settings.build().unwrap_err().iter().count(), 2);
}

#[test]
fn own_keys_beside_flattened_settings_survive_a_round_trip() {
    #[derive(Deserialize, Serialize)]
    struct ClusterTable {
        view_timeout_ms: u64,
        #[serde(flatten)]
        replink: ClusterSettings,
    }

    let text = file("", "").replace("[cluster]\n", "[cluster]\nview_timeout_ms = 750\n");
    let table: ClusterTable = Figment::from(Toml::string(&text)).extract_inner("cluster").unwrap();
    assert_eq!(table.replink.build().unwrap().name, "orders");
    let written = serde_json::to_value(&table).unwrap();
    assert_eq!((&written["view_timeout_ms"], &written["name"]), (&json!(750), &json!("orders")));
}

#[test]
fn a_secret_in_place_of_a_path_is_hidden_and_a_real_path_is_kept() {
    let path = "/run/secrets/orders-replica-shared-secret";
    let auth = format!("accept_secret_files = ['{path}', '{}']", "9f2c41d7".repeat(8));
    let written = serde_json::to_value(from_toml(&file(&auth, "")).cluster).unwrap();
    assert_eq!(written["auth"]["accept_secret_files"], json!([path, "(not shown)"]));
}
