//! A minimal DNS server for the host names of a test cluster.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;

use replink_tests::children::Guard;

use super::cluster::Cluster;
use super::hosts::TEST_ADDRESS;

/// The address of each name, or `None` once the server has stopped answering.
type Names = Arc<Mutex<Option<BTreeMap<String, Ipv4Addr>>>>;

pub struct NameServer(Names);

impl NameServer {
    /// Replaces the addresses in the cluster's configuration with host names, and starts a server for them.
    /// Also mounts a new `/etc/resolv.conf`, so the test must have [its own mount
    /// namespace](replink_tests::alone::in_own_network).
    pub fn of(cluster: &Cluster) -> Self {
        let mut toml = fs::read_to_string(cluster.config()).unwrap();
        let mut names = BTreeMap::new();
        for (id, address) in (0_u8..).zip(&cluster.addresses) {
            toml = toml.replace(&format!("\"{address}\""), &format!("\"{}:{}\"", name(id), address.port()));
            let std::net::IpAddr::V4(ip) = address.ip() else { panic!("{address}") };
            names.insert(name(id), ip);
        }
        // Listen on all addresses, because a host's address may change.
        let listen = format!("[cluster]\nlisten = \"0.0.0.0:{}\"\n", cluster.addresses[0].port());
        fs::write(cluster.config(), toml.replacen("[cluster]\n", &listen, 1)).unwrap();
        let settings = cluster.path("resolv.conf");
        fs::write(&settings, format!("nameserver {TEST_ADDRESS}\noptions timeout:1 attempts:1\n")).unwrap();
        let mount =
            Command::new("mount").arg("--bind").arg(&settings).arg("/etc/resolv.conf").status_guarded();
        assert!(mount.unwrap().success());
        let socket = UdpSocket::bind((TEST_ADDRESS, 53)).unwrap();
        let names: Names = Arc::new(Mutex::new(Some(names)));
        let known = Arc::clone(&names);
        thread::spawn(move || {
            let mut question = [0; 512];
            while let Ok((length, from)) = socket.recv_from(&mut question) {
                if let Some(answer) =
                    known.lock().unwrap().as_ref().map(|names| answer(&question[..length], names))
                {
                    socket.send_to(&answer, from).unwrap();
                }
            }
        });
        Self(names)
    }

    /// Points a replica's name at a new address.
    pub fn set_address(&self, replica: u8, to: Ipv4Addr) {
        self.0.lock().unwrap().as_mut().unwrap().insert(name(replica), to);
    }

    /// Stops answering queries.
    pub fn stop_answering(&self) {
        *self.0.lock().unwrap() = None;
    }
}

/// Returns a replica's host name.
pub fn name(replica: u8) -> String {
    format!("replica-{replica}.test")
}

/// Builds the response to a query (RFC 1035). A query is a 12-byte header, length-prefixed labels ending with
/// an empty one, a type and a class.
fn answer(question: &[u8], names: &BTreeMap<String, Ipv4Addr>) -> Vec<u8> {
    const HEAD: usize = 12;
    const ADDRESS: [u8; 2] = [0, 1];
    let (mut at, mut labels) = (HEAD, Vec::new());
    while question[at] != 0 {
        let end = at + 1 + usize::from(question[at]);
        labels.push(std::str::from_utf8(&question[at + 1..end]).unwrap());
        at = end;
    }
    let found = names.get(&labels.join("."));
    let address = found.filter(|_| question[at + 1..at + 3] == ADDRESS);
    // The header: NOERROR or NXDOMAIN, one question, and at most one answer.
    let code = if found.is_some() { 0 } else { 3 };
    let mut answer =
        [&question[..2], &[0x81, 0x80 | code, 0, 1, 0, u8::from(address.is_some()), 0, 0, 0, 0]].concat();
    answer.extend_from_slice(&question[HEAD..at + 5]);
    if let Some(address) = address {
        // An A record: a pointer to the name at offset 12, a TTL of 0 and four bytes of data.
        answer.extend_from_slice(&[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
        answer.extend_from_slice(&address.octets());
    }
    answer
}
