//! Tests the status page in a headless browser.

use std::process::{Command, Stdio};
use std::time::Duration;

use replink_tests::children::Guard;
use replink_tests::skip::skipped;
use tempfile::TempDir;

use super::{Cluster, TIMEOUT, request, shared, wait_for};

/// The names under which Chromium may be installed.
const BROWSERS: [&str; 4] = ["chromium", "chromium-browser", "google-chrome", "google-chrome-stable"];

const BROWSER_TIMEOUT: Duration = Duration::from_secs(240);

/// Returns the page's DOM after five seconds of virtual time, or `None` if no browser is installed.
fn browse(url: &str) -> Option<String> {
    for browser in BROWSERS {
        let (profile, output) = (TempDir::new().unwrap(), tempfile::tempfile().unwrap());
        let started = Command::new(browser)
            .args(["--headless", "--disable-gpu", "--disable-quic", "--no-first-run"])
            // Chromium refuses to start as root with its sandbox on.
            .args(rustix::process::geteuid().is_root().then_some("--no-sandbox"))
            .args(["--disable-background-networking", "--disable-component-update", "--disable-sync"])
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .args(["--virtual-time-budget=5000", "--dump-dom", url])
            .stdin(Stdio::null())
            .stdout(output.try_clone().unwrap())
            .stderr(Stdio::null())
            .spawn_guarded();
        let Ok(mut child) = started else { continue };
        wait_for("the browser", BROWSER_TIMEOUT, || child.try_wait().unwrap());
        let mut output = output;
        std::io::Seek::rewind(&mut output).unwrap();
        return Some(std::io::read_to_string(output).unwrap());
    }
    None
}

#[test]
fn page_shows_the_cluster_status() {
    let _slot = shared();
    let mut cluster = Cluster::start(3);
    cluster.wait_until_healthy(&[0, 1, 2]);
    let page = request(cluster.http(0), "GET", "/", b"", TIMEOUT).unwrap();
    assert!(page.head.contains("content-type: text/html"), "{}", page.head);
    assert!(page.head.contains("default-src 'none'"), "{}", page.head);
    // The page must load no external resources.
    for word in ["src=", "@import", "url(", "https://"] {
        assert!(!page.text().contains(word), "the page has {word}");
    }
    let url = format!("http://{}/", cluster.http(0));
    let Some(healthy) = browse(&url) else {
        skipped("no chromium on this machine: the page is not tested in a browser");
        return;
    };
    let leader = cluster.leader();
    let shows = |page: &str, what: &str| assert!(page.contains(what), "no {what} in\n{page}");
    shows(&healthy, &format!("data-leader=\"{leader}\""));
    shows(&healthy, "data-verdict=\"good\"");
    shows(&healthy, "data-sealed=\"6/6\"");
    shows(&healthy, &format!("Replica {leader} is the leader in term"));
    shows(&healthy, "class=\"area\""); // the chart appears after the second poll
    assert_eq!(healthy.matches("class=\"link sealed\" d=\"M").count() - 1, 6, "not counting the legend");
    assert_eq!(healthy.matches("<article").count(), 3);

    let gone = (1..3).find(|&id| id != leader).unwrap();
    cluster.kill(gone);
    wait_for("links down", TIMEOUT, || {
        let links = &cluster.status(0)?["replicas"][0]["links"];
        (links.as_array()?.len() == 2).then_some(())
    });
    let broken = browse(&url).unwrap();
    shows(&broken, "data-verdict=\"warn\"");
    shows(&broken, "data-sealed=\"2/6\"");
    shows(&broken, &format!("data-replica=\"{gone}\" data-state=\"unreachable\""));
    shows(&broken, "2 of 3 replicas responding");
}

#[test]
fn a_wrong_key_and_a_leader_without_followers_are_named() {
    let _slot = shared();
    let mut cluster = Cluster::start(2);
    cluster.wait_until_healthy(&[0, 1]);
    let leader = cluster.leader();
    let other = 1 - leader;
    cluster.kill(other);
    cluster.write_key("other.key", 'b');
    cluster.configure(other, "shared_secret_file = \"other.key\"", true);
    cluster.launch(other);
    let status = wait_for("the refusal, and the end of the leadership", TIMEOUT, || {
        let status = cluster.status(leader)?;
        let is_refused = status["replicas"][usize::from(other)]["cause"]["reason"] == "unknown_key";
        (is_refused && status["leader"].is_null()).then_some(status)
    });
    assert_ne!(status["replicas"][usize::from(leader)]["state"], "leader", "{status}");
    let Some(page) = browse(&format!("http://{}/", cluster.http(leader))) else {
        return skipped("no chromium on this machine: the page is not tested in a browser");
    };
    assert!(page.contains("unknown_key (the two have different keys)."), "{page}");
    assert!(page.contains("data-leader=\"none\"") && !page.contains("data-state=\"leader\""), "{page}");
}
