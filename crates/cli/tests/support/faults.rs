//! What goes wrong on the way between machines, at the router that passes their packets on.

use std::io::Write;
use std::process::{Command, Stdio};

use super::hosts::{Host, Router, ip};

impl Host {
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
        limit.args(["rate", &format!("{megabits}mbit")]).status().is_ok_and(|status| status.success())
    }

    /// Sets the MTU for traffic to this host.
    pub fn set_packet_max(&self, bytes: u32) {
        assert!(ip(&format!("link set {} mtu {bytes}", self.port)));
    }
}

impl Router {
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
        let mut child = nft.spawn().map_err(|error| format!("nft can't be run: {error}"))?;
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
