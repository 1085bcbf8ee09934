//! Reads request bodies within a size limit and a time limit.

use std::future::poll_fn;
use std::pin::Pin;

use axum::body::{Bytes, HttpBody};
use axum::extract::{FromRequest, Request};
use tokio::time::timeout;

use super::connections::CLIENT_TIMEOUT;
use super::failure::Failure;
use crate::types::VALUE_BYTES_MAX;

/// Extracts a complete request body of at most [`VALUE_BYTES_MAX`] bytes.
pub(super) struct LimitedBody(pub(super) Bytes);

impl<S: Sync> FromRequest<S> for LimitedBody {
    type Rejection = Failure;

    async fn from_request(request: Request, _: &S) -> Result<Self, Failure> {
        let mut body = request.into_body();
        // Refuse on Content-Length alone, without waiting for the body. A chunked body is cut off below.
        let announced = body.size_hint().lower();
        if announced > VALUE_BYTES_MAX as u64 {
            let problem = format!("the body has {announced} bytes; the limit is {VALUE_BYTES_MAX}");
            return Err(Failure::bad_request(problem));
        }
        let read = async {
            // Copy each chunk as it arrives: keeping them would pin a read buffer for every tiny chunk.
            let mut bytes = Vec::new();
            while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
                let frame =
                    frame.map_err(|error| Failure::bad_request(format!("cannot read the body: {error}")))?;
                let chunk = frame.into_data().unwrap_or_default();
                if bytes.len() + chunk.len() > VALUE_BYTES_MAX {
                    return Err(Failure::bad_request(format!(
                        "the body is too long; the limit is {VALUE_BYTES_MAX}"
                    )));
                }
                bytes.extend_from_slice(&chunk);
            }
            // The log's cache limits the length of its values, so spare capacity would go uncounted.
            bytes.shrink_to_fit();
            Ok(Self(bytes.into()))
        };
        timeout(CLIENT_TIMEOUT, read).await.unwrap_or_else(|_| {
            Err(Failure::request_timeout(format!("the body did not arrive within {CLIENT_TIMEOUT:?}")))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll};

    use axum::body::Body;
    use axum::http::StatusCode;
    use axum::response::IntoResponse;
    use hyper::body::Frame;

    use super::*;

    struct StalledBody;

    impl HttpBody for StalledBody {
        type Data = Bytes;
        type Error = !;

        fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, !>>> {
            Poll::Pending
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_body_times_out() {
        let result = LimitedBody::from_request(Request::new(Body::new(StalledBody)), &()).await;
        assert_eq!(result.err().unwrap().into_response().status(), StatusCode::REQUEST_TIMEOUT);
    }
}
