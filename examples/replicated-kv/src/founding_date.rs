//! The date of `--found` and `store.founding`.
//!
//! Such a setting tends to stay in a unit or a manifest. If it lasted, founders that miss their volumes would
//! found a second cluster. So it names its day, and expires.

use jiff::civil::Date;
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};

/// How far the date may be from that in UTC. This covers the operator's time zone.
const TOLERANCE: SignedDuration = SignedDuration::from_hours(24);

/// Returns this machine's date in UTC.
pub(crate) fn today() -> Date {
    Offset::UTC.to_datetime(Timestamp::now()).date()
}

/// Returns whether a setting with this `date` lets a replica found that starts `today`.
pub(crate) fn counts(date: Date, today: Date) -> bool {
    date.duration_since(today).abs() <= TOLERANCE
}

/// Returns the flag with which a replica may found today.
pub(crate) fn todays_flag() -> String {
    format!("--found {}", today())
}
