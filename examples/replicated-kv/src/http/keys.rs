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
use crate::leader::check;
use crate::types::Write;

type Key = Result<Path<String>, PathRejection>;

fn key(path: Key) -> Result<String, Failure> {
    path.map(|Path(key)| key).map_err(|error| Failure::bad_request(error.to_string()))
}

pub(super) async fn list(State(http): State<Http>) -> Result<impl IntoResponse, Failure> {
    Ok(Json(http.serving_store().await?.keys().await?))
}

pub(super) async fn get(State(http): State<Http>, path: Key) -> Result<impl IntoResponse, Failure> {
    let key = key(path)?;
    match http.serving_store().await?.get(&key).await? {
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
    commit(&http, Write::Put { key, value }).await
}

pub(super) async fn delete(State(http): State<Http>, path: Key) -> Result<StatusCode, Failure> {
    let key = key(path)?;
    commit(&http, Write::Delete { key }).await
}

async fn commit(http: &Http, write: Write) -> Result<StatusCode, Failure> {
    // An invalid write gets its 400 in any state, because a 503 would invite the client to repeat it.
    check(&write).map_err(Failure::bad_request)?;
    http.serving_store().await?.write(write).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn empty() -> Failure {
    Failure::bad_request("the key must not be empty")
}
