//! [`PayloadLen`]: what `Debug` prints in place of a payload.

use std::fmt;

/// Prints only the length of a payload, whose bytes may be many or private.
pub(crate) struct PayloadLen<'a>(pub(crate) &'a [u8]);

impl fmt::Debug for PayloadLen<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}
