//! [`Storage`]: the bytes behind a frame's buffer, which replink or the server has allocated.

use std::any::Any;
use std::mem;
use std::ops::{Deref, DerefMut};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use bytes::Bytes;

/// Fully initialized bytes, which do not move when this value does.
pub(crate) enum Storage {
    Heap(Vec<u8>),
    Own(Box<Wrapped>),
}

/// A buffer of the server's.
pub(crate) struct Wrapped {
    owner: Box<dyn Owner>,
    /// The number of bytes at the front that may hold a frame which the server has not been given.
    withheld: usize,
    shelf: Weak<Mutex<Option<Storage>>>,
}

// The buffers that wrap a `Vec` have these traits, and only bytes are ever seen of an owner.
impl UnwindSafe for Wrapped {}
impl RefUnwindSafe for Wrapped {}

trait Owner: Any + AsRef<[u8]> + AsMut<[u8]> + Send + Sync {}

impl<B: Any + AsRef<[u8]> + AsMut<[u8]> + Send + Sync> Owner for B {}

/// Where a buffer of the server's waits while a driver that needs a `Vec` reads into a substitute.
pub(crate) struct Shelf(Arc<Mutex<Option<Storage>>>);

impl Storage {
    pub(crate) fn own(owner: impl AsRef<[u8]> + AsMut<[u8]> + Send + Sync + 'static) -> Self {
        Self::Own(Box::new(Wrapped { owner: Box::new(owner), withheld: 0, shelf: Weak::new() }))
    }

    /// Makes sure that the server does not see the first `len` bytes until [`Storage::disclose`]. Returns a
    /// shelf if the buffer is the server's.
    pub(crate) fn withhold(&mut self, len: usize) -> Option<Shelf> {
        let Self::Own(wrapped) = self else { return None };
        let slot = Arc::default();
        wrapped.withheld = len;
        wrapped.shelf = Arc::downgrade(&slot);
        Some(Shelf(slot))
    }

    /// Records that the bytes are a whole, verified frame.
    pub(crate) fn disclose(&mut self) {
        if let Self::Own(wrapped) = self {
            wrapped.withheld = 0;
        }
    }

    /// Zeroes the withheld bytes.
    pub(crate) fn wipe(&mut self) {
        if let Self::Own(wrapped) = self {
            wrapped.wipe();
        }
    }

    /// Returns replink's own allocation. A buffer of the server's goes to its shelf instead.
    pub(crate) fn into_vec_or_shelve(self) -> Option<Vec<u8>> {
        match self {
            Self::Heap(bytes) => return Some(bytes),
            Self::Own(wrapped) => {
                // Without a shelf, the codec is gone and needs the buffer no more.
                let slot = wrapped.shelf.upgrade()?;
                *slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(Self::Own(wrapped));
            }
        }
        None
    }

    /// Returns the server's buffer, if it has the type `B`.
    pub(crate) fn into_owner<B: Any>(mut self) -> Result<B, Self> {
        if let Self::Own(wrapped) = &mut self
            && (&*wrapped.owner as &dyn Any).is::<B>()
        {
            wrapped.wipe();
            let owner = mem::replace(&mut wrapped.owner, Box::new([0u8; 0]));
            return Ok(*(owner as Box<dyn Any>).downcast().expect("the type was checked"));
        }
        Err(self)
    }

    pub(crate) fn into_shared(self) -> Bytes {
        match self {
            Self::Heap(bytes) => bytes.into(),
            Self::Own(_) => Bytes::from_owner(self),
        }
    }
}

impl Shelf {
    pub(crate) fn take(&self) -> Option<Storage> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl Wrapped {
    fn wipe(&mut self) {
        let withheld = mem::take(&mut self.withheld);
        (*self.owner).as_mut().iter_mut().take(withheld).for_each(|byte| *byte = 0);
    }
}

impl Drop for Wrapped {
    /// The owner's own `drop` may return it to a pool, where the server could read it.
    fn drop(&mut self) {
        self.wipe();
    }
}

impl Default for Storage {
    fn default() -> Self {
        Self::Heap(Vec::new())
    }
}

impl Deref for Storage {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Heap(bytes) => bytes,
            Self::Own(wrapped) => (*wrapped.owner).as_ref(),
        }
    }
}

impl DerefMut for Storage {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        match self {
            Self::Heap(bytes) => bytes,
            Self::Own(wrapped) => (*wrapped.owner).as_mut(),
        }
    }
}

impl AsRef<[u8]> for Storage {
    fn as_ref(&self) -> &[u8] {
        self
    }
}
