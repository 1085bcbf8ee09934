//! The error type of all measurements.

use std::error::Error;

/// The error returned when a measurement fails.
pub type Failure = Box<dyn Error + Send + Sync>;
