//! The error types of configuration loading and validation.

use std::path::{Path, PathBuf};
use std::{fmt, slice};

use replink_frame::ReplicaId;
use thiserror::Error;

use super::text::path_text;
use crate::debug::debug_as_display;
use crate::proto::endpoint::EndpointError;

/// One error in a configuration: its location, the problem and the remedy.
///
/// It never contains a secret. Values of keys that may hold a secret are never quoted, and neither is any
/// other value that is long enough to be one.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConfigError {
    /// The path given to [`super::Config::load`], or the path of the pair file joined to the configuration's
    /// directory. `None` if the configuration was built or changed in code.
    pub file: Option<PathBuf>,
    /// The line number, from 1. `None` if the error has no line, for example in an environment variable.
    pub line: Option<u32>,
    /// The full key, such as `cluster.auth.min_version`, or the environment variable. Empty if no key
    /// applies, for example when the file is unreadable.
    pub key: String,
    /// The problem, phrased to follow the key: `is 3`.
    pub problem: String,
    /// The remedy: `must be 1 or 2`.
    pub cure: String,
}

debug_as_display!(ConfigError);

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(file) = &self.file {
            write!(f, "{}:", path_text(file))?;
            if let Some(line) = self.line {
                write!(f, "{line}:")?;
            }
            f.write_str(" ")?;
        }
        if !self.key.is_empty() {
            write!(f, "{}: ", self.key)?;
        }
        write!(f, "{}; {}", self.problem, self.cure)
    }
}

impl std::error::Error for ConfigError {}

/// A remedy for many errors at once, whose common cause may be that the file is shared with a server. If
/// several apply, only the first variant is shown, because it also removes errors that suggest the later one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Advice {
    /// `cluster.nodes` may be in the server's own format.
    DeclareRoster,
    /// Some unknown keys may be the server's.
    DeclareKeys,
}

impl Advice {
    fn line(self, file: Option<&Path>) -> ConfigError {
        let line = |key: &str, problem: &str, cure: &str| ConfigError {
            file: file.map(Path::to_owned),
            line: None,
            key: key.to_owned(),
            problem: problem.to_owned(),
            cure: cure.to_owned(),
        };
        match self {
            Self::DeclareRoster => line(
                "cluster.nodes",
                "has no entry in replink's format",
                "if the format is the server's own, pass --own-key cluster.nodes and give the roster with --node ID=ADDR, \
                 or use ConfigLoader::own_keys and default_nodes in its code",
            ),
            Self::DeclareKeys => line(
                "cluster",
                "has keys that replink does not know",
                "declare those that are the server's with --own-key, or with ConfigLoader::own_keys in its code, by full \
                 names such as cluster.nodes.http_port",
            ),
        }
    }
}

/// The errors of a configuration in line order, followed by those of its pair file. Never empty.
///
/// At most 1,000 errors are kept.
///
/// `Display` prints one per line: `cluster.toml:12: cluster.auth.min_version: is 3; must be 1 or 2`. If
/// unknown keys or the roster may be the embedder's, a line before the errors says how to
/// [declare](super::ConfigLoader::own_keys) them.
#[derive(Clone, PartialEq, Eq)]
pub struct ConfigErrors {
    /// The line that is displayed before the errors.
    advice: Option<Box<ConfigError>>,
    errors: Vec<ConfigError>,
    /// Whether errors beyond [`ERRORS_MAX`] were dropped.
    truncated: bool,
}

debug_as_display!(ConfigErrors);

/// The number of errors that are kept, which bounds the memory that an invalid file can take.
pub(super) const ERRORS_MAX: usize = 1000;

impl ConfigErrors {
    /// Sorts `errors`, with those of `file` before those of other files. Returns `None` if there are none.
    pub(super) fn new(mut errors: Vec<ConfigError>, file: Option<&Path>) -> Option<Self> {
        let truncated = errors.len() > ERRORS_MAX;
        errors.truncate(ERRORS_MAX);
        // The sort is stable, so the errors of one line stay in the order in which they were found.
        errors.sort_by_key(|error| (error.file.as_deref() != file, error.line.unwrap_or(u32::MAX)));
        (!errors.is_empty()).then_some(Self { advice: None, errors, truncated })
    }

    /// Adds the `advice` about `file`.
    pub(super) fn with_advice(self, advice: Option<Advice>, file: Option<&Path>) -> Self {
        Self { advice: advice.map(|advice| Box::new(advice.line(file))), ..self }
    }

    /// Iterates over the errors. There is at least one.
    pub fn iter(&self) -> slice::Iter<'_, ConfigError> {
        self.errors.iter()
    }
}

impl From<ConfigError> for ConfigErrors {
    fn from(error: ConfigError) -> Self {
        Self { advice: None, errors: vec![error], truncated: false }
    }
}

impl<'a> IntoIterator for &'a ConfigErrors {
    type Item = &'a ConfigError;
    type IntoIter = slice::Iter<'a, ConfigError>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// The number of errors that `Display` prints. A file with more is probably not a configuration.
const SHOWN_MAX: usize = 50;

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(advice) = &self.advice {
            writeln!(f, "{advice}")?;
        }
        for (index, error) in self.iter().take(SHOWN_MAX).enumerate() {
            let separator = if index == 0 { "" } else { "\n" };
            write!(f, "{separator}{error}")?;
        }
        match self.iter().count().saturating_sub(SHOWN_MAX) {
            0 => Ok(()),
            more if self.truncated => write!(f, "\nand over {more} more"),
            more => write!(f, "\nand {more} more"),
        }
    }
}

impl std::error::Error for ConfigErrors {}

/// The reason why [`Config::endpoint`](super::Config::endpoint) failed.
#[derive(Error, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum UnusableConfig {
    /// Validation failed. This happens only if the configuration was changed after it was loaded or built.
    #[error("the configuration is invalid:\n{0}")]
    Invalid(#[from] ConfigErrors),
    /// The pair file belongs to another replica ([K-3](crate::protocol#k-3)).
    #[error(
        "the file in cluster.auth.pairwise has the pair secrets of replica {holder}, not those of replica \
         {replica}; give each replica its own file"
    )]
    NotOurPairSecrets {
        /// The replica that the file belongs to.
        holder: ReplicaId,
        /// The replica that the endpoint was requested for.
        replica: ReplicaId,
    },
    /// The settings do not describe a valid endpoint, for example because the replica is not in the roster.
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
}

debug_as_display!(UnusableConfig);
