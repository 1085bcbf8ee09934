//! Tests of the hints for unknown keys, which must never lead to a weaker configuration.

use replink_transport::config::ConfigError;

use crate::support::{Fake, SECRET, text};

const CLUSTER: usize = 0;
const AUTH: usize = 1;
const LINK: usize = 2;
const NODE: usize = 3;

/// Returns the only error of a file that has `line` in the given table.
#[track_caller]
fn error(table: usize, line: &str) -> ConfigError {
    let mut lines = [""; 4];
    lines[table] = line;
    let text = text(lines[CLUSTER], lines[AUTH], lines[LINK], lines[NODE]);
    let errors = Fake::default().variable(SECRET.as_bytes()).parse(&text).unwrap_err();
    assert_eq!(errors.iter().count(), 1, "{errors}");
    errors.iter().next().unwrap().clone()
}

#[test]
fn a_value_that_would_weaken_security_is_never_redirected() {
    for (table, line) in [
        (CLUSTER, "enabled = false"),
        (LINK, "enabled = false"),
        (NODE, "enabled = false"),
        (AUTH, "enable = false"),
        (AUTH, "Enabled = 'False'"),
        (CLUSTER, "version = 1"),
        (LINK, "min_version = 1"),
        (AUTH, "max_version = 1"),
        (CLUSTER, "migrating = true"),
        (CLUSTER, "sealed = 'off'"),
        (LINK, "unsealed = false"),
        (AUTH, "forward_secrecy = 'OFF'"),
    ] {
        let hint = error(table, line).cure;
        assert!(hint.starts_with("remove it; ") && !hint.contains("[cluster."), "{line}: {hint}");
    }
}

#[test]
fn keys_of_other_products_point_to_their_equivalent() {
    for (table, line, expected) in [
        (AUTH, "previous_shared_secret = ''", "accept_secrets"),
        (NODE, "replica_id = 0", "use id"),
        (NODE, "ip = '127.0.0.1'", "use address"),
        (NODE, "ports = { tcp = 8090 }", "use address"),
        (NODE, "name = 'node-0'", "only an id"),
        (CLUSTER, "tls.enabled = true", "encrypted by default"),
        (LINK, "SEALED = 'required'", "did you mean sealed?"),
    ] {
        let hint = error(table, line).cure;
        assert!(hint.contains(expected), "{line}: {hint}");
    }
}

#[test]
fn a_long_key_is_shown_only_if_it_consists_of_lowercase_words() {
    let words = "request_start_view_retransmit_interval";
    assert_eq!(error(CLUSTER, &format!("{words} = 1")).key, format!("cluster.{words}"));
    for secret in [
        "qzkvwxjrtmplndhgfsbcqzkvwxjrtmplndhg",
        "qzkvwxjrtmplndhgfsbcqzkvwxjr_tmplndhg",
        "q83vEjRW_eJCrze8S_NFZ4kKvN_7xI0VniQ",
        "3f9a01bc_77de42aa_90b1c2d3_e4f5a6b7",
        SECRET,
    ] {
        assert!(error(CLUSTER, &format!("{secret} = 1")).key.contains("not shown"), "{secret}");
    }
}
