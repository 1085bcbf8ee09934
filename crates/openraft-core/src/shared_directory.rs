//! [`SharedDirectory`]: a group's `Directory`, which a running server may replace.

use std::fmt::Display;
use std::sync::{Arc, PoisonError, RwLock};

use crate::in_config::{InConfig, SlotError};
use crate::router::Router;

/// Clones refer to the same directory.
#[derive(Default)]
pub struct SharedDirectory<D>(Arc<RwLock<Arc<D>>>);

impl<D> SharedDirectory<D> {
    pub fn new(directory: D) -> Self {
        Self(Arc::new(RwLock::new(Arc::new(directory))))
    }

    pub fn get(&self) -> Arc<D> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }
}

impl<Id: Ord + Display> SharedDirectory<InConfig<Id>> {
    /// Replaces the table of `group` and the links of `router`'s cluster, or neither.
    pub fn set_table(&self, router: &Router, group: u64, table: InConfig<Id>) -> Result<(), SlotError> {
        // The lock keeps two calls from leaving the links of one with the table of the other.
        let mut current = self.0.write().unwrap_or_else(PoisonError::into_inner);
        current.check_successor(&table)?;
        // While a group drives the roster, the cluster does not see the table's nodes, and so cannot refuse
        // them.
        if let Some(driving) = router.driving_group() {
            let replica = router.cluster.replica();
            // The roster task builds the roster from the node IDs that its group's table has.
            let drops_own_id = driving == group && current.has_id_in(replica) && !table.has_id_in(replica);
            if drops_own_id || !table.nodes().iter().any(|node| node.id == replica) {
                return Err(SlotError::lacks_own(replica));
            }
        }
        router.set_members(table.nodes()).map_err(|error| SlotError::from_links(&error))?;
        *current = Arc::new(table);
        Ok(())
    }
}

impl<D> Clone for SharedDirectory<D> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}
