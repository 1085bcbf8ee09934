//! The example parses its file itself, so it must keep an inline secret out of the parser's errors.

use std::fs;

use replink_tests::watchdog::with_watchdog;

use crate::cluster::{Cluster, OLD_KEY, Tuning, wait_until};

#[test]
fn a_refused_file_is_not_quoted_at_the_start_or_on_a_reload() {
    with_watchdog(|| {
        let cluster = Cluster::new(Tuning::default(), [OLD_KEY; 3]);
        let valid = fs::read_to_string(cluster.path("0.toml")).unwrap();
        let secret = fs::read_to_string(cluster.path("old.key")).unwrap();
        let secret = secret.trim_end();
        let inline = valid.replace(OLD_KEY, &format!("shared_secret = '{secret}'"));

        for (invalid, place) in [
            (inline.replace("shared_secret =", "shared_secret:"), "0.toml:8: "),
            (inline.replace("polling", "poling"), "0.toml:4: "),
        ] {
            cluster.configure(&[0], &valid);
            let server = cluster.start(0);
            wait_until("it runs", || !cluster.page(0).is_empty());
            cluster.configure(&[0], &invalid);
            wait_until("it logs its refusal", || server.printed().contains("expected"));
            let on_reload = server.printed();
            drop(server);
            let at_start = cluster.start(0).finish();

            for printed in [on_reload, at_start] {
                assert!(!printed.contains(secret), "{printed}");
                assert!(printed.contains(place), "{printed}");
            }
        }
    });
}
