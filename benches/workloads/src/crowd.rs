//! The workloads in which many tasks use one `Cluster`, or one TLS connection for each peer.

use serde::{Deserialize, Serialize};

/// The followers of [`Crowd::Majority`].
pub(crate) const FOLLOWERS: u8 = 20;

/// What the tasks do, each in a loop. Every payload has [`REQUEST_SIZE`](crate::job::REQUEST_SIZE).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Crowd {
    /// Each sends a message to the same peer.
    Messages { tasks: usize },
    /// Each waits for that peer's echo.
    Requests { tasks: usize },
    /// Each asks all [`FOLLOWERS`], and waits for the echoes of half of them.
    Majority { tasks: usize },
}

impl Crowd {
    pub(crate) const ALL: [Self; 5] = [
        Self::Messages { tasks: 64 },
        Self::Messages { tasks: 1024 },
        Self::Requests { tasks: 1024 },
        Self::Requests { tasks: 10_240 },
        Self::Majority { tasks: 64 },
    ];

    pub(crate) fn peers(self) -> u8 {
        if let Self::Majority { .. } = self { FOLLOWERS } else { 1 }
    }

    pub(crate) fn label(self) -> String {
        match self {
            Self::Messages { tasks } => format!("`send`, {tasks} tasks"),
            Self::Requests { tasks } => format!("`request`, {tasks} tasks"),
            Self::Majority { tasks } => format!("`majority` of {FOLLOWERS}, {tasks} tasks"),
        }
    }
}
