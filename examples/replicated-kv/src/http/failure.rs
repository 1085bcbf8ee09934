//! HTTP error responses: a status code and one line of text.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use crate::peers::OperationError;
use crate::readiness::Unavailable;

/// A failed request: its status code and message.
pub(super) struct Failure(StatusCode, String);

impl Failure {
    pub(super) fn bad_request(problem: impl Into<String>) -> Self {
        Self(StatusCode::BAD_REQUEST, problem.into())
    }

    pub(super) fn forbidden(problem: impl Into<String>) -> Self {
        Self(StatusCode::FORBIDDEN, problem.into())
    }

    pub(super) fn request_timeout(problem: impl Into<String>) -> Self {
        Self(StatusCode::REQUEST_TIMEOUT, problem.into())
    }

    pub(super) fn not_found(problem: impl Into<String>) -> Self {
        Self(StatusCode::NOT_FOUND, problem.into())
    }
}

impl From<OperationError> for Failure {
    fn from(error: OperationError) -> Self {
        let status = match error {
            OperationError::Invalid(_) => StatusCode::BAD_REQUEST,
            OperationError::NoSuchReplica(_) => StatusCode::NOT_FOUND,
            OperationError::NotLeader | OperationError::Unknown(_) | OperationError::Failed(_) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
        };
        Self(status, error.to_string())
    }
}

impl From<Unavailable> for Failure {
    fn from(cause: Unavailable) -> Self {
        Self(StatusCode::SERVICE_UNAVAILABLE, cause.to_string())
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.0, self.1 + "\n").into_response()
    }
}
