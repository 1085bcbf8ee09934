//! What the serde codecs share with `replink-openraft`. It may change in any release.

mod decoded;
mod digest;
#[cfg(feature = "cbor")]
mod probe;
mod round_trip;
#[cfg(feature = "cbor")]
mod tagged;

pub use decoded::Decoded;
pub use round_trip::{Changed, check_round_trip, check_round_trip_cached};
#[cfg(feature = "cbor")]
pub(crate) use tagged::check_cbor;
