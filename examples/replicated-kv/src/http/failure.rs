//! HTTP error responses: a status code and one line of text.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use crate::peers::NotDone;

/// A failed request: its status code and message.
pub(super) struct Failure(StatusCode, String);

impl Failure {
    pub(super) fn bad(problem: impl Into<String>) -> Self {
        Self(StatusCode::BAD_REQUEST, problem.into())
    }

    pub(super) fn forbidden(problem: impl Into<String>) -> Self {
        Self(StatusCode::FORBIDDEN, problem.into())
    }

    pub(super) fn not_found(problem: impl Into<String>) -> Self {
        Self(StatusCode::NOT_FOUND, problem.into())
    }
}

impl From<NotDone> for Failure {
    fn from(not_done: NotDone) -> Self {
        let status = match not_done {
            NotDone::Invalid(_) => StatusCode::BAD_REQUEST,
            NotDone::NoSuchReplica(_) => StatusCode::NOT_FOUND,
            NotDone::NotLeader | NotDone::Unknown(_) | NotDone::Failed(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self(status, not_done.to_string())
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.0, self.1 + "\n").into_response()
    }
}
