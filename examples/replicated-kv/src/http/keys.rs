//! The `/kv` routes: list, get, put and delete keys.

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;

use super::Http;
use super::body::LimitedBody;
use super::failure::Failure;
use crate::types::Write;

type Key = Result<Path<String>, PathRejection>;

fn key(path: Key) -> Result<String, Failure> {
    path.map(|Path(key)| key).map_err(|error| Failure::bad_request(error.to_string()))
}

pub(super) async fn list(State(http): State<Http>) -> Result<impl IntoResponse, Failure> {
    Ok(Json(http.store.keys().await?))
}

pub(super) async fn get(State(http): State<Http>, path: Key) -> Result<impl IntoResponse, Failure> {
    let key = key(path)?;
    match http.store.get(&key).await? {
        Some(value) => Ok(([(CONTENT_TYPE, "application/octet-stream")], value)),
        None => Err(Failure::not_found("no such key")),
    }
}

pub(super) async fn put(
    State(http): State<Http>,
    path: Key,
    LimitedBody(value): LimitedBody,
) -> Result<StatusCode, Failure> {
    let key = key(path)?;
    http.store.write(Write::Put { key, value }).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn delete(State(http): State<Http>, path: Key) -> Result<StatusCode, Failure> {
    let key = key(path)?;
    http.store.write(Write::Delete { key }).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn empty() -> Failure {
    Failure::bad_request("the key must not be empty")
}
