//! Simulated hosts and the router between them, with fault injection. Each host is a network namespace. The
//! test itself must run [in a private one](replink_tests::alone::in_own_network).

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Write;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use replink_tests::children::{Guard, Guarded};
use replink_tests::skip::skipped;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::process::TEST_TIMEOUT;

/// The test's own address, which the files in `deploy/` assign to Prometheus.
pub const TEST_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 10);

/// The test's network namespace, which forwards all packets between hosts and can filter them with nftables.
pub struct Router {
    address: Ipv4Addr,
    /// The nftables table that holds the fault rules.
    table: &'static str,
}

impl Router {
    /// Enables forwarding. Reports the test as skipped and returns `None` if forwarding or veth devices are
    /// unavailable.
    pub fn new() -> Option<Self> {
        let (forward, probe) =
            ("/proc/sys/net/ipv4/ip_forward", "link add name probe type veth peer name eborp");
        if let Err(error) = fs::write(forward, "1") {
            skipped(format_args!("cannot enable forwarding: {forward}: {error}"));
            return None;
        }
        if !ip(probe) || !ip("link delete dev probe") {
            skipped(format_args!("cannot create a veth pair (ip {probe})"));
            return None;
        }
        Some(Self { address: TEST_ADDRESS, table: "inet faults" })
    }

    /// Adds a host at 10.0.0.`last`.
    pub fn host(&self, last: u8) -> Host {
        let holder = Command::new("unshare")
            .args(["--net", "sleep", "600"])
            .stdin(Stdio::null())
            .spawn_guarded()
            .unwrap();
        let host = Host {
            holder,
            port: format!("port{last}"),
            router: self.address,
            address: Ipv4Addr::new(10, 0, 0, last),
        };
        let network = |process: &str| fs::read_link(format!("/proc/{process}/ns/net")).unwrap();
        let (id, deadline) = (host.holder.id(), Instant::now() + TEST_TIMEOUT);
        while network(&id.to_string()) == network("self") {
            assert!(Instant::now() < deadline, "the host's namespace was not created");
            thread::sleep(Duration::from_millis(1));
        }
        let port = &host.port;
        for set in [
            format!("link add name {port} type veth peer name eth0 netns {id}"),
            format!("link set {port} up"),
        ] {
            assert!(ip(&set), "{set}");
        }
        host.ip("link set lo up");
        host.ip("link set eth0 up");
        host.connect();
        host
    }

    /// Replaces all fault rules with these nftables chains.
    pub fn filter(&self, chains: &str) {
        self.try_filter(chains).unwrap();
    }

    /// Removes all fault rules.
    pub fn heal(&self) {
        self.filter("");
    }

    /// Checks that nftables supports the kinds of rule that the tests use.
    pub fn try_rules(&self) -> Result<(), String> {
        self.try_filter(
            "chain probe { type filter hook prerouting priority -300;
                 ct zone set 1; ct state established accept; numgen random mod 100 < 3 drop; }",
        )?;
        self.try_filter("")
    }

    fn try_filter(&self, chains: &str) -> Result<(), String> {
        let mut nft = Command::new("nft");
        nft.args(["-f", "-"]).stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut child = nft.spawn_guarded().map_err(|error| format!("nft can't be run: {error}"))?;
        // Create the table first, because deleting a missing table is an error.
        let table = self.table;
        let rules = format!("table {table} {{}}\ndelete table {table}\ntable {table} {{\n{chains}\n}}\n");
        child.stdin.take().unwrap().write_all(rules.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        if output.status.success() {
            return Ok(());
        }
        Err(format!("nft: {}", String::from_utf8_lossy(&output.stderr)))
    }
}

/// A network namespace connected to the router by a veth pair. Dropping it removes both.
pub struct Host {
    /// A sleeping process that keeps the namespace alive.
    holder: Guarded,
    /// The name of the router's end of the veth pair.
    pub port: String,
    router: Ipv4Addr,
    pub address: Ipv4Addr,
}

impl Host {
    /// Changes the host's only address to 10.0.0.`last`.
    pub fn move_to(&mut self, last: u8) {
        assert!(ip(&format!("address flush dev {}", self.port)));
        self.ip("address flush dev eth0");
        self.address = Ipv4Addr::new(10, 0, 0, last);
        self.connect();
    }

    /// Configures addresses and routes on both ends. The addresses are point-to-point, so the kernel restores
    /// their routes when the interface comes back up.
    fn connect(&self) {
        let Self { port, router, address, .. } = self;
        let set = format!("address add {router} peer {address} dev {port}");
        assert!(ip(&set), "{set}");
        self.ip(&format!("address add {address} peer {router} dev eth0"));
        self.ip(&format!("route add default via {router} src {address}"));
    }

    /// Runs `ip` on this host.
    fn ip(&self, arguments: &str) {
        let on_host = self.command(Command::new("ip").args(arguments.split(' '))).status_guarded();
        assert!(on_host.unwrap().success(), "{arguments}");
    }

    /// Wraps `command` so that it runs on this host.
    pub fn command(&self, command: &Command) -> Command {
        let mut on_host = Command::new("nsenter");
        on_host.arg(format!("--net=/proc/{}/ns/net", self.holder.id()));
        on_host.arg(command.get_program()).args(command.get_args()).stdin(Stdio::null());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => on_host.env(name, value),
                None => on_host.env_remove::<&OsStr>(name),
            };
        }
        on_host
    }

    /// Runs `work` in this host's network namespace.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let network = File::open(format!("/proc/{}/ns/net", self.holder.id())).unwrap();
        let on_host = || {
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            work()
        };
        // Network namespaces are per thread, so the rest of the test is unaffected.
        thread::scope(|scope| scope.spawn(on_host).join().unwrap())
    }

    /// Takes the host's interface down, like unplugging its cable.
    pub fn unplug(&self) {
        assert!(ip(&format!("link set {} down", self.port)));
    }

    /// Brings the interface back up.
    pub fn plug(&self) {
        assert!(ip(&format!("link set {} up", self.port)));
    }

    /// Limits traffic to this host to `megabits` per second. Returns `false` if `tc` cannot do that.
    pub fn throttle(&self, megabits: u32) -> bool {
        let mut limit = Command::new("tc");
        limit.args(["qdisc", "add", "dev", &self.port, "root", "tbf", "burst", "64kb", "latency", "50ms"]);
        limit.args(["rate", &format!("{megabits}mbit")]).status_guarded().is_ok_and(|status| status.success())
    }

    /// Sets the MTU of the host's interface, which new connections announce to their peers.
    pub fn set_own_mtu(&self, bytes: u32) {
        self.ip(&format!("link set eth0 mtu {bytes}"));
    }

    /// Sets the MTU of the router's port for this host. The host does not learn of it.
    pub fn set_mtu(&self, bytes: u32) {
        assert!(ip(&format!("link set {} mtu {bytes}", self.port)));
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // The kernel destroys namespaces asynchronously, and a new host may need this interface name at once.
        ip(&format!("link delete dev {}", self.port));
    }
}

/// Runs `ip` in the test's own namespace and returns whether it succeeded.
pub fn ip(arguments: &str) -> bool {
    Command::new("ip").args(arguments.split(' ')).status_guarded().is_ok_and(|status| status.success())
}
