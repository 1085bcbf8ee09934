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
    /// Replaces the table and the links of `router`'s cluster, or neither.
    pub fn set_table(&self, router: &Router, table: InConfig<Id>) -> Result<(), SlotError> {
        // The lock keeps two calls from leaving the links of one with the table of the other.
        let mut current = self.0.write().unwrap_or_else(PoisonError::into_inner);
        current.check_successor(&table)?;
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
