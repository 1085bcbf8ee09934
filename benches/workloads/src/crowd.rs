//! The workloads in which many tasks use one `Cluster`, or one TLS connection for each peer.

use serde::{Deserialize, Serialize};

/// What the tasks do, each in a loop. Every payload has [`REQUEST_SIZE`](crate::job::REQUEST_SIZE).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Crowd {
    /// Each sends a message to the same peer.
    Messages { tasks: usize },
    /// Each waits for that peer's echo.
    Requests { tasks: usize },
    /// Each asks all `followers`, and waits for the echoes of half of them.
    Majority { followers: u8, tasks: usize },
}

impl Crowd {
    pub(crate) const ALL: [Self; 8] = [
        Self::Messages { tasks: 1024 },
        Self::Requests { tasks: 1024 },
        Self::Majority { followers: 2, tasks: 1 },
        Self::Majority { followers: 2, tasks: 8 },
        Self::Majority { followers: 2, tasks: 64 },
        Self::Majority { followers: 4, tasks: 1 },
        Self::Majority { followers: 4, tasks: 8 },
        Self::Majority { followers: 4, tasks: 64 },
    ];

    pub(crate) fn peers(self) -> u8 {
        if let Self::Majority { followers, .. } = self { followers } else { 1 }
    }

    pub(crate) fn label(self) -> String {
        match self {
            Self::Messages { tasks } => format!("`send`, {tasks} tasks"),
            Self::Requests { tasks } => format!("`request`, {tasks} tasks"),
            Self::Majority { followers, tasks: 1 } => format!("{followers} followers, 1 task"),
            Self::Majority { followers, tasks } => format!("{followers} followers, {tasks} tasks"),
        }
    }
}
