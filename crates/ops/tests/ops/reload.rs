//! Tests of reloads on file changes, on SIGHUP and on request.

use std::fs;
use std::os::unix::fs::symlink;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::channel;
use std::time::Duration;

use replink_ops::{Reloader, RunningReloader, Value};
use replink_tests::alone::alone;
use replink_tests::fixtures::{OTHER_SECRET, SECRET, key};
use replink_tests::process::throttled;
use replink_tests::shard_threads::wait_until;
use replink_tests::watchdog::TEST_TIME_MAX;
use replink_transport::config::Config;

use crate::server::{Cluster, Server, write_private};

/// Starts `reloader` with a function that loads `cluster.toml`. Also returns the number of its calls.
fn start(reloader: Reloader, cluster: &Cluster, server: &Server) -> (RunningReloader, Arc<AtomicU32>) {
    let (path, calls) = (cluster.path("cluster.toml"), Arc::new(AtomicU32::new(0)));
    let counted = Arc::clone(&calls);
    let running = reloader.start(&server.monitor, move |handle| {
        counted.fetch_add(1, Ordering::SeqCst);
        Ok(handle.reload(Config::load(&path)?)?)
    });
    (running.unwrap(), calls)
}

fn watching() -> Reloader {
    Reloader::new().on_file_change().with_poll_interval(Duration::from_millis(5))
}

fn wait_for_key(server: &Server, secret: &[u8]) {
    let id = key(secret).id().to_string();
    wait_until("the key is active", || server.sample("replink_key_links", &[("key_id", &id)]).is_some());
}

fn reloads(server: &Server, result: &str) -> Option<Value> {
    server.sample("replink_reloads_total", &[("result", result)])
}

#[test]
fn changes_to_the_configuration_and_to_the_key_files_that_it_names_are_loaded() {
    const THIRD_SECRET: &[u8] = b"a-third-secret-for-tests-32-bytes-or-more";

    let cluster = Cluster::new(1);
    let server = cluster.start(0);
    let _reloader = start(watching(), &cluster, &server);
    write_private(&cluster.path("old.key"), OTHER_SECRET);
    cluster.write_config(
        "cluster.toml",
        "shared_secret_file = 'cluster.key'\naccept_secret_files = ['old.key']",
    );
    wait_for_key(&server, OTHER_SECRET);
    write_private(&cluster.path("old.key"), THIRD_SECRET);
    wait_for_key(&server, THIRD_SECRET);
}

#[test]
fn a_throttled_process_loads_a_new_key() {
    alone(None, || {
        throttled(|| {
            let cluster = Cluster::new(1);
            let server = cluster.start(0);
            let _reloader = start(Reloader::new().on_file_change(), &cluster, &server);
            write_private(&cluster.path("cluster.key"), OTHER_SECRET);
            wait_for_key(&server, OTHER_SECRET);
        });
    });
}

/// Kubernetes links each file through `..data`, and updates a volume by replacing that link.
#[test]
fn swap_of_a_linked_directory_is_loaded() {
    let cluster = Cluster::new(1);
    for (version, secret) in [("..1", SECRET), ("..2", OTHER_SECRET)] {
        fs::create_dir(cluster.path(version)).unwrap();
        write_private(&cluster.path(version).join("cluster.key"), secret);
    }
    symlink("..1", cluster.path("..data")).unwrap();
    fs::remove_file(cluster.path("cluster.key")).unwrap();
    symlink("..data/cluster.key", cluster.path("cluster.key")).unwrap();
    let server = cluster.start(0);
    let _reloader = start(watching(), &cluster, &server);

    symlink("..2", cluster.path("..data_tmp")).unwrap();
    fs::rename(cluster.path("..data_tmp"), cluster.path("..data")).unwrap();
    wait_for_key(&server, OTHER_SECRET);
}

#[test]
fn configuration_that_arrives_before_its_key_fails_once_and_then_loads() {
    let cluster = Cluster::new(1);
    let server = cluster.start(0);
    let (_reloader, calls) = start(watching(), &cluster, &server);
    cluster.write_config("cluster.toml", "shared_secret_file = 'late.key'");
    wait_until("the reload is retried", || calls.load(Ordering::SeqCst) >= 3);
    assert_eq!(reloads(&server, "failed"), Some(Value::Integer(1)));
    wait_for_key(&server, SECRET);

    write_private(&cluster.path("late.key"), OTHER_SECRET);
    wait_for_key(&server, OTHER_SECRET);
}

#[test]
fn panic_in_the_reload_function_is_a_failed_reload() {
    let cluster = Cluster::new(1);
    let (server, (sender, problems)) = (cluster.start(0), channel());
    let reloader =
        Reloader::new().with_failure_handler(move |problem| sender.send(problem.to_owned()).unwrap());
    let reloader = reloader.start(&server.monitor, |_| panic!("a bug of the embedder's")).unwrap();
    for count in 1..=2 {
        reloader.request();
        assert_eq!(problems.recv_timeout(TEST_TIME_MAX).unwrap(), "the reload function panicked");
        assert_eq!(reloads(&server, "failed"), Some(Value::Integer(count)));
    }
}

#[test]
fn panic_in_the_failure_handler_does_not_end_later_reloads() {
    let cluster = Cluster::new(1);
    let (server, (sender, problems)) = (cluster.start(0), channel());
    let reloader = Reloader::new().with_failure_handler(move |problem| {
        sender.send(problem.to_owned()).unwrap();
        panic!("a bug of the embedder's");
    });
    let reloader = reloader.start(&server.monitor, |_| Err("no such file".into())).unwrap();
    for _ in 0..2 {
        reloader.request();
        assert_eq!(problems.recv_timeout(TEST_TIME_MAX).unwrap(), "no such file");
    }
}

/// This is the only test that handles SIGHUP, which is sent to the whole process.
#[test]
#[cfg(target_os = "linux")]
fn sighup_reloads_and_the_process_is_identified_for_rotate() {
    let cluster = Cluster::new(1);
    let reloader = Reloader::new().on_sighup().unwrap();
    let server = cluster.start(0);
    let pid = std::process::id().try_into().unwrap();

    // A signal during startup is kept.
    write_private(&cluster.path("cluster.key"), OTHER_SECRET);
    signal_hook::low_level::raise(signal_hook::consts::SIGHUP).unwrap();
    let (reloader, _) = start(reloader, &cluster, &server);
    wait_for_key(&server, OTHER_SECRET);
    wait_until("the reload is counted", || reloads(&server, "ok") == Some(Value::Integer(1)));
    let path = cluster.path("cluster.toml");
    let info = || server.sample("replink_reload_info", &[("config", path.to_str().unwrap())]);
    assert!(info().is_some());
    let mut identity = String::new();
    server.monitor.visit(|family| {
        if family.name == "replink_process_info" {
            identity.clone_from(&family.samples[0].labels[0].1);
        }
    });
    // A listing of /proc can skip a thread while the threads of other tests exit.
    wait_until("the thread is found", || replink_ops::reloads_on_sighup_by_identity(pid, &identity));
    assert!(!replink_ops::reloads_on_sighup_by_identity(pid, "0123456789abcdef"));

    drop(reloader);
    assert_eq!(info(), None);
    wait_until("the thread has ended", || !replink_ops::reloads_on_sighup_by_identity(pid, &identity));
}
