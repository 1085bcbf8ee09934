//! [`Key`]: how the checks refer to a link.

use replink_sim::internals::network::ProcessId;
use replink_transport::mesh::LinkId;

/// Identifies a link at one of its ends.
pub(super) type Key = (ProcessId, LinkId);
