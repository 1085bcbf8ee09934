//! The name of the embedding product, used for domain separation.

use alloc::sync::Arc;
use core::fmt;

use thiserror::Error;

/// The maximum length of an app name, in bytes.
const APP_LEN_MAX: usize = 64;

/// The fixed name of the embedding product (section 3, `app`). It is an input to every key and MAC, so two
/// products never accept each other's handshakes.
#[derive(Clone, PartialEq, Eq)]
pub struct App(Arc<str>);

/// An app name that is empty, longer than 64 bytes, or holds control characters.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[error("app must be 1 to {APP_LEN_MAX} bytes without control characters")]
#[expect(clippy::exhaustive_structs, reason = "a unit error with no details to add")]
pub struct InvalidApp;

impl App {
    /// Creates an app name.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidApp`] if the name is empty, is longer than 64 bytes, or contains control characters.
    pub fn new(name: &str) -> Result<Self, InvalidApp> {
        let valid = !name.is_empty() && name.len() <= APP_LEN_MAX && !name.chars().any(char::is_control);
        if valid { Ok(Self(name.into())) } else { Err(InvalidApp) }
    }

    /// Returns the name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for App {
    /// Returns `replink`, for embedders that do not choose a name.
    fn default() -> Self {
        Self("replink".into())
    }
}

impl fmt::Display for App {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for App {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}
