//! The `/cluster` routes: cluster status and membership changes.

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, CACHE_CONTROL, HOST, ORIGIN};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::IntoResponse;
use serde::Deserialize;

use super::Http;
use super::body::LimitedBody;
use super::failure::Failure;

/// The body of `POST /cluster/replicas`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewReplica {
    id: u64,
    address: String,
}

pub(super) async fn show(State(http): State<Http>) -> impl IntoResponse {
    // Allow any origin, because the status page queries other replicas when its own is down. The status is
    // not secret from anyone who can reach the port.
    ([(ACCESS_CONTROL_ALLOW_ORIGIN, "*"), (CACHE_CONTROL, "no-store")], Json(http.observer.cluster().await))
}

pub(super) async fn add(
    State(http): State<Http>,
    headers: HeaderMap,
    LimitedBody(body): LimitedBody,
) -> Result<StatusCode, Failure> {
    if is_cross_origin(&headers) {
        return Err(Failure::forbidden("cross-origin requests cannot change the membership"));
    }
    let new: NewReplica = serde_json::from_slice(&body).map_err(|error| {
        Failure::bad_request(format!(
            "{error}; expected a body like {{\"id\": 3, \"address\": \"10.0.0.4:7400\"}}"
        ))
    })?;
    http.store.add(new.id, new.address).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn remove(
    State(http): State<Http>,
    path: Result<Path<u64>, PathRejection>,
) -> Result<StatusCode, Failure> {
    let Path(id) = path.map_err(|error| Failure::bad_request(error.to_string()))?;
    http.store.remove(id).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns whether a browser sent the request on behalf of another origin. A cross-origin PUT or DELETE needs
/// a CORS preflight, which this server never approves, but a POST does not.
fn is_cross_origin(headers: &HeaderMap) -> bool {
    let text = |value: &HeaderValue| value.to_str().unwrap_or_default().to_owned();
    let origin = headers.get(ORIGIN).map(text);
    let host = headers.get(HOST).map_or_default(text);
    origin.is_some_and(|origin| origin != format!("http://{host}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cross_origin_requests_are_detected() {
        let from = |origin: Option<&'static str>| {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, HeaderValue::from_static("127.0.0.1:8000"));
            if let Some(origin) = origin {
                headers.insert(ORIGIN, HeaderValue::from_static(origin));
            }
            is_cross_origin(&headers)
        };
        assert!(!from(None));
        assert!(!from(Some("http://127.0.0.1:8000")));
        assert!(from(Some("http://127.0.0.1:8001")));
        assert!(from(Some("https://example.com")));
        assert!(from(Some("null")));
    }
}
