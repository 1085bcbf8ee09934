//! Tests the membership example of `docs/embedding.md`, which must match the code below.

use std::error::Error;
use std::path::Path;

use replink_transport::config::{Config, NodeConfig};
use replink_transport::node::Handle;

/// Keeps the roster from the log in force.
struct Membership {
    /// The members in the log, each a `NodeConfig::new(id, address, role)`.
    members: Vec<NodeConfig>,
}

impl Membership {
    /// Applies a membership change from the log. Links to removed members close.
    fn apply(&mut self, handle: &Handle, members: Vec<NodeConfig>) -> Result<(), Box<dyn Error>> {
        self.members = members;
        handle.set_nodes(self.members.clone())?;
        Ok(())
    }

    /// Reloads the file, for example during a key rotation.
    fn reload(&self, handle: &Handle, path: &Path) -> Result<(), Box<dyn Error>> {
        handle.reload(Config::load(path)?.with_nodes(self.members.clone())?)?;
        Ok(())
    }
}

#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use replink_tests::free_addresses::free_addresses;
    use replink_tests::watchdog::with_watchdog;
    use replink_transport::frame::ReplicaId;
    use replink_transport::mesh::Role;
    use replink_transport::node::{Event, Node, NodeOptions, Shard};

    use super::*;

    #[test]
    fn the_manual_shows_this_code() {
        let source =
            fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/membership.rs")).unwrap();
        let (_, source) = source.split_once("\n\n").unwrap();
        let (program, _) = source.split_once("\n#[allow").unwrap();
        let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/embedding.md"))
            .unwrap();
        assert!(
            page.contains(&format!("\n{program}```\n")),
            "docs/embedding.md shows different membership code"
        );
    }

    /// Waits for the next reload and returns the keys that it changed.
    fn changed(shard: &mut Shard) -> Vec<&'static str> {
        loop {
            let mut events = shard.poll(None).unwrap();
            while let Some(event) = events.next() {
                if let Event::Reloaded(reloaded) = event {
                    return reloaded.changed;
                }
            }
        }
    }

    #[test]
    fn log_changes_and_file_changes_do_not_undo_each_other() {
        with_watchdog(|| {
            let folder = tempfile::tempdir().unwrap();
            let (file, key) = (folder.path().join("cluster.toml"), folder.path().join("key"));
            let address = free_addresses(1)[0];
            let text = format!(
                "[cluster]\nname = \"orders\"\n[cluster.auth]\nshared_secret_file = \"key\"\n\
                 [[cluster.nodes]]\nid = 0\naddress = \"{address}\"\n"
            );
            fs::write(&file, text).unwrap();
            fs::write(&key, "the secret before, of 32 bytes or more").unwrap();
            fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
            let config = Config::load(&file).unwrap();
            let node = Node::bind(config.clone(), NodeOptions::new(ReplicaId(0))).unwrap();
            let mut shard = node.into_shards(1).unwrap().remove(0);
            let handle = shard.handle();
            let mut membership = Membership { members: config.nodes };

            fs::write(&key, "the secret after, of 32 bytes or more").unwrap();
            membership.reload(&handle, &file).unwrap();
            assert_eq!(changed(&mut shard), ["cluster.auth secrets"]);
            let mut members = membership.members.clone();
            members.push(NodeConfig::new(ReplicaId(1), free_addresses(1)[0], Role::Voter));
            membership.apply(&handle, members).unwrap();
            assert_eq!(changed(&mut shard), ["cluster.nodes"]);
            membership.reload(&handle, &file).unwrap();
            assert_eq!(changed(&mut shard), [""; 0]);
        });
    }
}
