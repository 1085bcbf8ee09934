//! A 1 Gbit/s link between two private network namespaces, with or without a delay.
//!
//! The namespaces have no names, so the kernel removes them and the link when the process ends.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::process::{self, Command};

use anyhow::{Context, Result, ensure};
use nix::errno::Errno;
use nix::sched::{CloneFlags, setns, unshare};
use nix::unistd::geteuid;

use crate::delay_line;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    /// Sends the stream, leads the quorum, or makes the requests.
    Sender,
    /// All followers share this end, and therefore one core.
    Receiver,
}

/// The token bucket on each end's device.
const SHAPER: &str = "tbf rate 1000mbit burst 128kb latency 5ms";

/// Both constructors leave the calling thread in the receiver's namespace. Without root, the process must
/// have only one thread.
pub(crate) struct ShapedLink {
    /// Indexed by [`End`].
    namespaces: [File; 2],
}

impl ShapedLink {
    /// Creates a link with no delay, from a pair of veth devices.
    pub(crate) fn without_delay() -> Result<Self> {
        let link = Self::unconnected()?;
        let sender = format!("/proc/{}/fd/{}", process::id(), link.namespaces[0].as_raw_fd());
        // If both devices had the same index, the kernel could take a second to notice their carrier.
        run(&format!("ip link add end1 index 11 type veth peer name end0 index 10 netns {sender}"))?;
        for end in [End::Sender, End::Receiver] {
            link.enter(end)?;
            run(&format!("tc qdisc add dev {} root {SHAPER}", device(end)))?;
            bring_up(end)?;
        }
        Ok(link)
    }

    /// Creates a link through the [delay line](delay_line).
    pub(crate) fn with_delay() -> Result<Self> {
        let link = Self::unconnected()?;
        let create_device = |end| -> Result<_> {
            link.enter(end)?;
            let tun = delay_line::create_device(&device(end))?;
            bring_up(end)?;
            Ok(tun)
        };
        delay_line::start(create_device(End::Sender)?, create_device(End::Receiver)?);
        Ok(link)
    }

    fn unconnected() -> Result<Self> {
        Ok(Self { namespaces: new_namespaces().context("cannot create network namespaces; run as root")? })
    }

    pub(crate) fn address(end: End) -> Ipv4Addr {
        Ipv4Addr::new(192, 0, 2, 1 + end as u8)
    }

    /// Moves the calling thread into the namespace of `end`.
    pub(crate) fn enter(&self, end: End) -> Result<()> {
        Ok(setns(&self.namespaces[end as usize], CloneFlags::CLONE_NEWNET)?)
    }

    /// Returns the bytes that have reached the receiver. The calling thread must be in its namespace.
    pub(crate) fn received_bytes() -> Result<u64> {
        let devices = fs::read_to_string("/proc/thread-self/net/dev")?;
        let counters = devices.lines().find_map(|line| line.trim_start().strip_prefix("end1:"));
        let bytes = counters.and_then(|counters| counters.split_whitespace().next());
        Ok(bytes.context("the receiver's device has no counters")?.parse()?)
    }
}

fn device(end: End) -> String {
    format!("end{}", end as usize)
}

/// Gives the device of `end` its address, and enables it. The calling thread must be in its namespace.
fn bring_up(end: End) -> Result<()> {
    run(&format!("ip address add {}/24 dev {}", ShapedLink::address(end), device(end)))?;
    run(&format!("ip link set {} up", device(end)))
}

fn new_namespaces() -> Result<[File; 2]> {
    match unshare(CloneFlags::CLONE_NEWNET) {
        Err(Errno::EPERM) => {
            // `ip` and `tc` keep their capabilities only if they run as root of the new user namespace.
            let user = geteuid();
            unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNET)?;
            fs::write("/proc/self/uid_map", format!("0 {user} 1"))?;
        }
        result => result?,
    }
    let sender = File::open("/proc/thread-self/ns/net")?;
    unshare(CloneFlags::CLONE_NEWNET)?;
    Ok([sender, File::open("/proc/thread-self/ns/net")?])
}

/// Runs a command in the calling thread's namespace.
fn run(line: &str) -> Result<()> {
    let words: Vec<_> = line.split(' ').collect();
    let status = Command::new(words[0]).args(&words[1..]).status();
    let status = status.with_context(|| format!("cannot run `{}`; install iproute2", words[0]))?;
    ensure!(status.success(), "`{line}` failed: {status}");
    Ok(())
}
