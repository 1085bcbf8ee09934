//! Files and metrics pages with control characters, implausible values or a huge size.

use std::fmt::Write as _;
use std::fs;
use std::process::Command;

use replink_tests::fixtures::OTHER_SECRET;
use replink_tests::free_addresses::free_addresses;
use replink_transport::config::Config;
use serde_json::Value;

use crate::support::cluster::Cluster;
use crate::support::embedder::serve_page;
use crate::support::process::{Finished, finish, replink};

/// Clears the screen, in 7-bit and in 8-bit form, and then forges a line.
const HOSTILE: &str = "\x1b[2J\u{9b}2J\r\nforged";

/// Serves the metrics page of replica 0 with these further `samples`, and returns its address.
fn page(samples: &str) -> String {
    let (address, page) = (free_addresses(1)[0], format!("replink_build_info{{replica=\"0\"}} 1\n{samples}"));
    serve_page(address, move || page.clone());
    address.to_string()
}

/// Runs `status` with 256 MiB of address space and a stack of 512 KiB.
fn limited_status(address: &str, arguments: &[&str]) -> Finished {
    let mut command = Command::new("sh");
    command.args([
        "-c",
        "ulimit -v 262144 && ulimit -s 512 && exec \"$@\"",
        "sh",
        env!("CARGO_BIN_EXE_replink"),
    ]);
    finish(command.args(["status", "--metrics", address]).args(arguments))
}

fn assert_harmless(ended: &Finished) {
    let text = format!("{}\n{}", ended.stdout, ended.stderr);
    assert!(!text.contains(|character: char| character.is_control() && character != '\n'), "{text:?}");
    assert!(!text.contains("\nforged"), "{text:?}");
}

#[test]
fn control_characters_in_a_path_are_escaped_by_every_command() {
    let cluster = Cluster::new("", "");
    let (valid, invalid) = (cluster.path(HOSTILE), cluster.path(&format!("{HOSTILE}.invalid")));
    fs::copy(cluster.config(), &valid).unwrap();
    fs::write(&invalid, "[cluster]\n").unwrap();
    let (valid, invalid) = (valid.to_str().unwrap(), invalid.to_str().unwrap());
    let out = cluster.path(&format!("{HOSTILE}.pairs"));
    for arguments in [
        &["check", "--config", valid][..],
        &["check", "--json", "--config", valid],
        &["check", "--config", invalid],
        &["serve", "--config", invalid],
        &["serve", "--log", "json", "--config", invalid],
        &["probe", "--peer", "1", "--config", invalid],
        &["rotate", "--new-key", valid, "--config", invalid],
        &["keygen", "--pairwise", "--config", valid, "--out", out.to_str().unwrap()],
        &["demo", "--input", &format!("{valid}.missing")],
    ] {
        let ended = finish(replink().args(arguments));
        assert!(ended.stdout.contains("forged") || ended.stderr.contains("forged"), "{arguments:?}");
        assert_harmless(&ended);
    }
}

#[test]
fn control_characters_in_a_usage_error_are_escaped() {
    let flag = format!("--{HOSTILE}");
    for arguments in [&[HOSTILE][..], &["check", &flag], &["probe", "--peer", HOSTILE]] {
        let ended = finish(replink().args(arguments));
        assert_eq!(ended.status.code(), Some(1), "{arguments:?}");
        assert!(ended.stderr.contains(r"\r\nforged"), "{:?}", ended.stderr);
        assert_harmless(&ended);
    }
}

#[test]
fn rotate_neither_prints_nor_ignores_a_link_with_a_hostile_label() {
    let cluster = Cluster::of(free_addresses(1));
    cluster.write_secret("new.key", OTHER_SECRET);
    cluster.write_config("shared_secret_file = 'new.key'", "");
    let key = Config::load(cluster.config()).unwrap().auth.keys.unwrap().offered().id();
    cluster.write_config("shared_secret_file = 'cluster.key'", "");
    let address = page(&format!(
        "replink_key_links{{key_id=\"{key}\",offered=\"true\"}} 0\nreplink_links 0\n\
         replink_peer_up{{peer=\"{}\",lane=\"0\"}} 0\n",
        HOSTILE.replace('\n', "\\n")
    ));
    let mut command = replink();
    command.arg("rotate").arg("--config").arg(cluster.config()).arg("--new-key").arg(cluster.path("new.key"));
    let ended = finish(command.args(["--wait", "0.1", "--metrics", &address]));
    assert_eq!(ended.status.code(), Some(4), "{}", ended.stdout);
    assert_harmless(&ended);
}

#[test]
fn implausible_values_are_treated_as_missing() {
    for value in ["NaN", "+Inf", "-1", "2e9", "1e18", "1e300"] {
        let mut samples = format!("replink_healthy {value}\nreplink_ready {value}\n");
        for name in ["peer_up", "link_up_seconds", "link_round_trip_seconds", "link_queue_frames"] {
            writeln!(samples, "replink_{name}{{peer=\"1\",lane=\"0\"}} {value}").unwrap();
        }
        let address = page(&samples);
        let ended = limited_status(&address, &["--json", "--expect", "healthy"]);
        assert_eq!(ended.status.code(), Some(2), "{value}: {}", ended.stderr);
        let status: Value = serde_json::from_str(&ended.stdout).unwrap();
        assert_eq!((&status["healthy"], &status["links"][0]["up"]), (&Value::Null, &false.into()), "{value}");
        assert!(limited_status(&address, &[]).status.success(), "{value}");
    }
}

fn links(count: u32) -> String {
    (0..count).fold(String::new(), |mut samples, link| {
        writeln!(samples, "replink_peer_up{{peer=\"{}\",lane=\"{}\"}} 0", link >> 16, link & 0xffff).unwrap();
        samples
    })
}

/// A quadratic algorithm would need minutes for this page, which is beyond the deadline of `finish`.
#[test]
fn many_links_are_shown_in_linear_time_and_bounded_memory() {
    const COUNT: u32 = 30_000;
    let address = page(&links(COUNT));
    let json = limited_status(&address, &["--json"]);
    assert_eq!(json.stdout.matches("\"lane\"").count(), COUNT as usize, "{}", json.stderr);
    let table = limited_status(&address, &[]);
    assert_eq!(table.stdout.matches(" down ").count(), COUNT as usize, "{}", table.stderr);
}

#[test]
fn page_beyond_a_limit_is_refused_with_that_limit() {
    for (samples, problem) in [
        (links(100_001), "more than 100000 links"),
        ("replink_key_links{key_id=\"a\"} 0\n".repeat(5000), "more than 4096 keys"),
        (format!("other{{{}}} 1\n", "a=\"\",".repeat(1 << 20)), "line 2 is longer than 64 KiB"),
    ] {
        let ended = limited_status(&page(&samples), &[]);
        assert_eq!(ended.status.code(), Some(3), "{}", ended.stderr);
        assert!(ended.stderr.contains(problem), "{}", ended.stderr);
    }
}
