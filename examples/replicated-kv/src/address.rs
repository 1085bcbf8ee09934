//! Canonical replica addresses. A node rejects a roster in which two replicas share an address, however it is
//! spelled.

use replink_transport::config::Address;

/// Returns the same value for all spellings of an address, or `None` if no peer could connect to it.
///
/// This must be as strict as the node's own validation, or the log could hold a membership that the node
/// rejects.
pub(crate) fn canonical_address(address: &str) -> Option<Address> {
    let canonical = match address.parse().ok()? {
        Address::Ip(mut address) => {
            address.set_ip(address.ip().to_canonical());
            Address::Ip(address)
        }
        Address::Name { host, port, .. } => format!("{}:{port}", host.trim_end_matches('.')).parse().ok()?,
        other => other,
    };
    let unspecified = matches!(canonical, Address::Ip(address) if address.ip().is_unspecified());
    (canonical.port() != 0 && !unspecified).then_some(canonical)
}

/// Returns whether two usable addresses differ at most in their spelling.
pub(crate) fn is_same_address(one: &str, other: &str) -> bool {
    canonical_address(one).is_some_and(|one| Some(one) == canonical_address(other))
}

#[cfg(test)]
mod tests {
    use replink_transport::config::Config;
    use replink_transport::frame::ReplicaId;
    use replink_transport::handshake::Secret;

    use super::*;

    /// Returns whether a node accepts a roster with both addresses.
    fn node_accepts(one: &str, other: &str) -> bool {
        let config = Config::builder("test").shared_secret(Secret::new(vec![7; 32]).unwrap());
        let nodes = config.node(ReplicaId(0), one.parse::<Address>().unwrap());
        nodes.node(ReplicaId(1), other.parse::<Address>().unwrap()).build().is_ok()
    }

    #[test]
    fn canonical_addresses_agree_with_the_node_s_validation() {
        let addresses = [
            "10.0.0.2:7400",
            "[::ffff:10.0.0.2]:7400",
            "10.0.0.2:7401",
            "[fe80::1%1]:7400",
            "[fe80::1%2]:7400",
            "replica-1.example:7400",
            "Replica-1.example.:7400",
            "replica-1.example:0",
            "0.0.0.0:7400",
            "[::ffff:0.0.0.0]:7400",
            "[::]:7400",
        ];
        for (index, one) in addresses.iter().enumerate() {
            for other in &addresses[index + 1..] {
                let canonical = (canonical_address(one), canonical_address(other));
                let differ = canonical.0.is_some() && canonical.1.is_some() && canonical.0 != canonical.1;
                assert_eq!(node_accepts(one, other), differ, "{one} and {other}");
            }
        }
    }
}
