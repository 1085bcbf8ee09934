//! Derives the replica id from the host name, for the pods of a Kubernetes `StatefulSet`.

use replink_frame::ReplicaId;

use super::Sources;
use super::reader::{Entry, integer_hint};
use super::text::quoted;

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
    let (_, ordinal) = host_name.split('.').next()?.rsplit_once('-')?;
    // `parse` alone would accept a plus sign.
    ordinal.parse().ok().filter(|_| ordinal.bytes().all(|byte| byte.is_ascii_digit())).map(ReplicaId)
}

/// Reads `cluster.replica_id`, which is a number or [`KEYWORD`].
pub(super) fn read_id(entry: &Entry<'_>, sources: &dyn Sources) -> Option<ReplicaId> {
    if !entry.is_keyword(KEYWORD) {
        return entry.integer(&integer_hint(0, u8::MAX)).map(ReplicaId);
    }
    let host_name = sources.host_name();
    let id = host_name.as_deref().and_then(replica_id_of_host);
    if id.is_none() {
        let name = host_name.map_or_else(|| "unknown".to_owned(), |name| quoted(&name));
        entry.report(
            format!("is \"{KEYWORD}\", but the host name is {name}"),
            "set a number, or use a host name that ends in a hyphen and an id from 0 to 255, such as db-2",
        );
    }
    id
}

/// Returns the kernel's host name. Unlike `$HOSTNAME`, it does not depend on a shell or a container runtime.
#[cfg(unix)]
pub(super) fn system() -> Option<String> {
    rustix::system::uname().nodename().to_str().ok().map(ToOwned::to_owned)
}

#[cfg(not(unix))]
pub(super) fn system() -> Option<String> {
    None
}
