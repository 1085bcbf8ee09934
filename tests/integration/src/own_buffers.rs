//! A buffer type such as a server has, which records what happens to its buffers.

use std::mem;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use replink_transport::memory::{OwnBuffer, OwnMemory};

/// Counts the buffers that were allocated, and keeps the contents of those that were dropped.
#[derive(Clone, Debug, Default)]
pub struct Ledger(Arc<Entries>);

#[derive(Debug, Default)]
struct Entries {
    allocated: AtomicUsize,
    returned: Mutex<Vec<Vec<u8>>>,
}

/// A buffer of a [`Ledger`].
#[derive(Debug)]
pub struct Tracked {
    bytes: Vec<u8>,
    ledger: Ledger,
}

impl Ledger {
    /// Returns a memory whose buffers have the length that it is asked for.
    pub fn memory(&self) -> Arc<OwnMemory<Tracked>> {
        self.memory_with(|len| len)
    }

    /// Returns a memory that passes each length through `len_of`.
    pub fn memory_with(
        &self,
        len_of: impl Fn(usize) -> usize + Send + Sync + 'static,
    ) -> Arc<OwnMemory<Tracked>> {
        let ledger = self.clone();
        Arc::new(OwnMemory::new(move |len| {
            ledger.0.allocated.fetch_add(1, Ordering::SeqCst);
            Tracked { bytes: vec![0; len_of(len)], ledger: ledger.clone() }
        }))
    }

    /// Returns the number of buffers so far.
    pub fn allocated(&self) -> usize {
        self.0.allocated.load(Ordering::SeqCst)
    }

    /// Returns the bytes that each dropped buffer had at that moment.
    pub fn returned(&self) -> Vec<Vec<u8>> {
        self.0.returned.lock().unwrap().clone()
    }
}

impl AsRef<[u8]> for Tracked {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl AsMut<[u8]> for Tracked {
    fn as_mut(&mut self) -> &mut [u8] {
        &mut self.bytes
    }
}

impl OwnBuffer for Tracked {
    fn truncate(&mut self, len: usize) {
        self.bytes.truncate(len);
    }
}

impl Drop for Tracked {
    /// Frees the memory, so that the sanitizer finds any later use.
    fn drop(&mut self) {
        self.ledger.0.returned.lock().unwrap().push(mem::take(&mut self.bytes).clone());
    }
}
