//! Derives the replica id from the host name, for the pods of a Kubernetes `StatefulSet`.

use std::net::{IpAddr, Ipv4Addr};

use replink_frame::ReplicaId;

use super::reader::{Entry, integer_hint};
use super::text::quoted;
use super::{Address, NodeConfig, Sources};

/// The value of `cluster.replica_id` that selects the host name.
const KEYWORD: &str = "hostname";

/// Returns the replica id at the end of a host name: 2 for `db-2` or `db-2.db.svc`.
///
/// `replica_id = "hostname"` applies this to [`Sources::host_name`]. Returns `None` unless the first label
/// ends in a hyphen and a number from 0 to 255.
///
/// ```
/// use replink_transport::ReplicaId;
/// use replink_transport::config::replica_id_of_host;
///
/// assert_eq!(replica_id_of_host("orders-db-2"), Some(ReplicaId(2)));
/// assert_eq!(replica_id_of_host("laptop"), None);
/// ```
pub fn replica_id_of_host(host_name: &str) -> Option<ReplicaId> {
    let (_, ordinal) = first_label(host_name).rsplit_once('-')?;
    // `parse` alone would accept a plus sign.
    ordinal.parse().ok().filter(|_| ordinal.bytes().all(|byte| byte.is_ascii_digit())).map(ReplicaId)
}

/// Reads `cluster.replica_id`, which is a number or [`KEYWORD`]. Also returns the host name if the id came
/// from it.
pub(super) fn read_id(entry: &Entry<'_>, sources: &dyn Sources) -> Option<(ReplicaId, Option<String>)> {
    if !entry.is_keyword(KEYWORD) {
        return entry.integer(&integer_hint(0, u8::MAX)).map(|id| (ReplicaId(id), None));
    }
    let host_name = sources.host_name();
    let id = host_name.as_deref().and_then(replica_id_of_host);
    if id.is_none() {
        let name = host_name.as_deref().map_or_else(|| "unknown".to_owned(), quoted);
        entry.report(
            format!("is \"{KEYWORD}\", but the host name is {name}"),
            "set a number, or use a host name that ends in a hyphen and an id from 0 to 255, such as db-2",
        );
    }
    Some((id?, host_name))
}

/// Returns whether `chosen`, the entry that `host_name` selects in `nodes`, seems to be another machine's.
///
/// Names that merely differ prove nothing, because peers may reach a host through a proxy or an alias.
pub(crate) fn host_disagrees(host_name: &str, chosen: &NodeConfig, nodes: &[NodeConfig]) -> bool {
    let spelled = spelled_address(host_name);
    let is_this_host = |node: &NodeConfig| match &node.address {
        Address::Ip(address) => spelled == Some(address.ip().to_canonical()),
        Address::Name { host, .. } => {
            first_label(host).eq_ignore_ascii_case(first_label(host_name))
                || spelled.is_some() && spelled_address(host) == spelled
        }
    };
    // The number in a name that several entries share, such as a proxy's, is not a replica's.
    let has_other_number = host_of(chosen).is_some_and(|host| {
        replica_id_of_host(host).is_some_and(|id| id != chosen.id)
            && nodes.iter().filter(|node| host_of(node) == Some(host)).count() == 1
    });
    !is_this_host(chosen) && (spelled.is_some() || has_other_number || nodes.iter().any(is_this_host))
}

fn host_of(node: &NodeConfig) -> Option<&str> {
    match &node.address {
        Address::Name { host, .. } => Some(host),
        Address::Ip(_) => None,
    }
}

/// Returns the address in a name such as `ip-10-0-7-2`. The last number of such a name is not an ordinal.
fn spelled_address(host_name: &str) -> Option<IpAddr> {
    let mut numbers = first_label(host_name).rsplit('-').map(|number| number.parse().ok());
    let mut octets = [0; 4];
    for octet in octets.iter_mut().rev() {
        *octet = numbers.next()??;
    }
    Some(Ipv4Addr::from(octets).into())
}

fn first_label(host_name: &str) -> &str {
    host_name.split_once('.').map_or(host_name, |(label, _)| label)
}
