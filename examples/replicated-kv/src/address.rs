//! Canonical replica addresses. A node rejects a roster in which two replicas share an address, however it is
//! spelled.

use replink_transport::config::Address;

/// Returns the same value for all spellings of an address, or `None` if no peer could connect to it.
pub(crate) fn canonical_address(address: &str) -> Option<Address> {
    address.parse().ok().filter(Address::is_dialable).map(|address| address.canonical())
}

/// Returns whether two usable addresses differ at most in their spelling.
pub(crate) fn is_same_address(one: &str, other: &str) -> bool {
    canonical_address(one).is_some_and(|one| Some(one) == canonical_address(other))
}
