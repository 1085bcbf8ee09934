//! Runs the two whole servers on tokio: `tokio-server`, with the default queues and more requests than they
//! hold, and `page-cluster`.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::fs::{self, File, Permissions};
use std::io::Write;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use replink_tests::children::{Guard, Guarded};
use replink_tests::fixtures::{OTHER_SECRET, SECRET};
use replink_tests::free_addresses::free_addresses;
use replink_tests::packages::build_cli;
use replink_tests::shard_threads::wait_until;
use replink_transport::config::SECRET_VARIABLE;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

const FRAME_MAX: usize = 4096;

struct Site {
    directory: TempDir,
    metrics: Vec<SocketAddr>,
}

impl Site {
    fn new(replicas: usize) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut addresses = free_addresses(2 * replicas);
        let metrics = addresses.split_off(replicas);
        let nodes: Vec<_> = (0..)
            .zip(addresses)
            .map(|(id, address)| format!("{{ id = {id}, address = '{address}' }}"))
            .collect();
        let config = format!(
            "[cluster]\nname = 'orders'\nnodes = [{}]\n\
             [cluster.auth]\nshared_secret_file = 'old.key'\n\
             [cluster.link]\nheartbeat_timeout = '1m'\nmax_frame_size = {FRAME_MAX}\n",
            nodes.join(", ")
        );
        for (name, content) in
            [("cluster.toml", config.as_bytes()), ("old.key", SECRET), ("new.key", OTHER_SECRET)]
        {
            let path = directory.path().join(name);
            fs::write(&path, content).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        }
        Self { directory, metrics }
    }

    fn start(&self, id: usize) -> Server {
        self.start_with_log(id, Stdio::inherit())
    }

    fn start_with_log(&self, id: usize, log: Stdio) -> Server {
        self.spawn(id, Command::new(env!("CARGO_BIN_EXE_tokio-server")).arg("cluster.toml").stderr(log))
    }

    fn start_on_cluster(&self, id: usize) -> Server {
        self.spawn(id, &mut Command::new(env!("CARGO_BIN_EXE_page-cluster")))
    }

    fn rotate_command(&self) -> Command {
        let mut rotate = Command::new(build_cli());
        rotate.args("rotate --config cluster.toml --new-key new.key --wait 120 --metrics".split(' '));
        rotate.args(self.metrics.iter().map(ToString::to_string)).current_dir(&self.directory);
        rotate
    }

    fn spawn(&self, id: usize, command: &mut Command) -> Server {
        let output = self.directory.path().join(format!("{id}.out"));
        command.args([id.to_string(), self.metrics[id].to_string()]);
        command.current_dir(&self.directory).env_remove(SECRET_VARIABLE);
        command.stdin(Stdio::piped()).stdout(File::create(&output).unwrap());
        Server { process: command.spawn_guarded().unwrap(), output }
    }
}

struct Server {
    process: Guarded,
    output: PathBuf,
}

impl Server {
    fn request(&mut self, numbers: Range<u32>) {
        for number in numbers {
            writeln!(self.process.stdin.as_ref().unwrap(), "{number}").unwrap();
        }
    }

    /// Makes a request that is too large. Its failure shows that the node has taken all earlier ones.
    fn flush(&mut self) {
        writeln!(self.process.stdin.as_ref().unwrap(), "{}", "x".repeat(FRAME_MAX)).unwrap();
        wait_until("the request has failed", || self.printed().contains("cluster.link.max_frame_size"));
    }

    fn printed(&self) -> String {
        thread::sleep(Duration::from_millis(20));
        fs::read_to_string(&self.output).unwrap()
    }

    /// Returns the requests that the server has printed after `verb`.
    fn requests(&self, verb: &str) -> Vec<u32> {
        let parse = |line: &str| line.strip_prefix(verb)?.strip_circumfix(" b\"", '"')?.parse().ok();
        self.printed().lines().filter_map(parse).collect()
    }

    fn expect(&self, verb: &str, numbers: Range<u32>) {
        let expected: Vec<_> = numbers.collect();
        wait_until(verb, || {
            let requests = self.requests(verb);
            assert!(expected.starts_with(&requests), "{verb}: {requests:?}");
            requests == expected
        });
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }

    fn freeze(&self) {
        self.signal(Signal::STOP);
        let status = format!("/proc/{}/status", self.process.id());
        wait_until("the server is frozen", || fs::read_to_string(&status).unwrap().contains("(stopped)"));
    }

    fn end(&mut self, signal: Signal) {
        self.signal(signal);
        assert_eq!(self.process.wait().unwrap().success(), signal != Signal::KILL);
    }
}

#[test]
fn every_request_is_executed_once_despite_a_late_leader_full_queues_and_a_rotation() {
    let site = Site::new(2);
    let mut rotate = site.rotate_command();
    let mut follower = site.start(1);
    follower.request(0..5_000);
    let mut leader = site.start(0);
    follower.expect("answered", 0..5_000);

    let mut rotation = rotate.spawn_guarded().unwrap();
    let mut requests = 5_000;
    while rotation.try_wait().unwrap().is_none() {
        follower.request(requests..requests + 5);
        requests += 5;
        thread::sleep(Duration::from_millis(1));
    }
    assert!(rotation.wait().unwrap().success());
    leader.expect("executed", 0..requests);
    follower.expect("answered", 0..requests);
    leader.end(Signal::TERM);
    follower.end(Signal::INT);
}

#[test]
fn sighup_does_not_end_the_server() {
    let site = Site::new(2);
    let mut leader = site.start(0);
    leader.request(0..1);
    leader.expect("executed", 0..1);
    leader.signal(Signal::HUP);
    leader.request(1..2);
    leader.expect("executed", 0..2);
    leader.end(Signal::TERM);
}

#[test]
fn a_leader_whose_log_cannot_be_written_survives_a_restart_of_its_peer() {
    let site = Site::new(2);
    let mut leader = site.start_with_log(0, Stdio::piped());
    for request in 0..2 {
        let mut follower = site.start(1);
        follower.request(request..request + 1);
        follower.expect("answered", request..request + 1);
        drop(leader.process.stderr.take());
        follower.end(Signal::TERM);
    }
    leader.end(Signal::TERM);
}

/// Returns a follower whose leader has died with the requests 1 to 99 in its socket.
fn follower_with_lost_requests(site: &Site) -> Server {
    let mut leader = site.start(0);
    let mut follower = site.start(1);
    follower.request(0..1);
    follower.expect("answered", 0..1);
    leader.freeze();
    follower.request(1..100);
    follower.flush();
    leader.end(Signal::KILL);
    follower
}

#[test]
fn a_restarted_leader_gets_the_requests_that_were_lost() {
    let site = Site::new(2);
    let follower = follower_with_lost_requests(&site);
    let leader = site.start(0);
    leader.expect("executed", 1..100);
    follower.expect("answered", 0..100);
}

#[test]
fn a_shutdown_names_the_requests_that_have_no_answer() {
    let site = Site::new(2);
    let mut follower = follower_with_lost_requests(&site);
    follower.end(Signal::TERM);
    assert_eq!(follower.requests("unanswered"), (1..100).collect::<Vec<_>>());
    assert!(follower.printed().contains("stopped after 101 requests"));
}

/// Returns the numbers of the entries that `page-cluster` has received from `peer`.
fn entries(server: &Server, peer: usize) -> Vec<u32> {
    let prefix = format!("replica {peer} sent b\"entry ");
    let parse = |line: &str| line.strip_circumfix(&prefix, '"')?.parse().ok();
    server.printed().lines().filter_map(parse).collect()
}

/// Waits for a further entry between each two servers. Each stream must have begun at 0 as often as `starts`
/// says for its sender, and must have no gap.
fn expect_streams(servers: &[Server; 3], starts: [usize; 3]) {
    for (receiver, sender) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        let before = entries(&servers[receiver], sender).len();
        wait_until("a further entry has arrived", || {
            let entries = entries(&servers[receiver], sender);
            let runs: Vec<_> = entries.chunk_by(|earlier, later| earlier + 1 == *later).collect();
            let is_sound = runs.len() <= starts[sender] && runs.iter().all(|run| run[0] == 0);
            assert!(is_sound, "from {sender} to {receiver}: {entries:?}");
            entries.len() > before && runs.len() == starts[sender]
        });
    }
}

#[test]
fn three_servers_on_a_cluster_go_through_a_rotation_a_crash_and_sigterm() {
    let site = Site::new(3);
    let mut rotate = site.rotate_command();
    let mut servers = [0, 1, 2].map(|id| site.start_on_cluster(id));
    expect_streams(&servers, [1, 1, 1]);

    servers[0].signal(Signal::HUP);
    assert!(rotate.status_guarded().unwrap().success());
    expect_streams(&servers, [1, 1, 1]);

    servers[2].end(Signal::KILL);
    servers[2] = site.start_on_cluster(2);
    expect_streams(&servers, [1, 1, 2]);

    for server in &mut servers {
        server.end(Signal::TERM);
        assert!(!server.printed().contains("was not sent"), "{}", server.printed());
    }
}

/// The link outlasts such a mistake, so no `PeerUp` starts another sending task.
#[test]
fn a_server_on_a_cluster_keeps_sending_to_a_peer_that_was_briefly_removed() {
    let site = Site::new(2);
    let [sender, receiver] = [0, 1].map(|id| site.start_on_cluster(id));
    wait_until("an entry has arrived", || !entries(&receiver, 0).is_empty());
    receiver.freeze();

    let file = site.directory.path().join("cluster.toml");
    let roster = fs::read_to_string(&file).unwrap();
    fs::write(&file, roster.replace(", { id = 1", "] # { id = 1")).unwrap();
    wait_until("the peer is removed", || {
        let printed = sender.printed();
        printed.contains("not a peer in the roster") || printed.contains("link down")
    });
    fs::write(&file, roster).unwrap();
    wait_until("the peer is a member again", || sender.printed().matches("\"cluster.nodes").count() >= 2);
    receiver.signal(Signal::CONT);

    // Only the first few rounds can be met by entries from before the removal.
    for _ in 0..20 {
        let before = entries(&receiver, 0).len();
        wait_until("a further entry has arrived", || entries(&receiver, 0).len() > before);
    }
}
