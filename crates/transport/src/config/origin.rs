//! Where the values of a configuration came from, and which inputs may not have the intended effect.

use std::fmt;

/// The place that set a value. See [`Config::origins`](super::Config::origins).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Origin {
    /// This line of the file, from 1.
    Line(u32),
    /// The environment variable with this name.
    Variable(String),
    /// The settings that the embedder deserialized.
    Settings,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(line) => write!(f, "line {line}"),
            Self::Variable(name) => write!(f, "environment variable {name}"),
            Self::Settings => f.write_str("the server's settings"),
        }
    }
}

/// A key or a variable that seems to be meant for replink, but is ignored.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum LoadWarning {
    /// A key outside `[cluster]` has the name of one of replink's settings.
    OutsideCluster {
        /// The full key, such as `auth.allow`.
        key: String,
        /// The key's line, from 1.
        line: u32,
        /// The advice for the case that the key is meant for replink.
        hint: String,
    },
    /// An environment variable starts with `REPLINK_CLUSTER_`, but overrides no key.
    UnknownVariable {
        /// The variable's name, with invisible characters escaped.
        name: String,
        /// The known variable with the most similar name, if any is close.
        closest: Option<String>,
    },
}

impl fmt::Display for LoadWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OutsideCluster { key, line, hint } => write!(
                f,
                "{key} in line {line} is outside [cluster], so replink ignores it; if it is the server's, declare \
                 it as an own key, and otherwise {hint}"
            ),
            Self::UnknownVariable { name, closest } => {
                write!(f, "the environment variable {name} overrides no key and is ignored; ")?;
                match closest {
                    Some(closest) => write!(f, "did you mean {closest}?"),
                    None => f.write_str("only scalar keys and cluster.auth.allow can be overridden"),
                }
            }
        }
    }
}
