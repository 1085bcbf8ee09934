//! Protects a store on loopback from DNS rebinding.
//!
//! The owner of a website controls its DNS name and can point it at 127.0.0.1 after the page has loaded. The
//! browser then treats the store as the same origin and lets the page read and write it. The `Host` header
//! still carries the site's name, so checking it defeats the attack.

use std::net::IpAddr;

use axum::extract::Request;
use axum::http::header::HOST;
use axum::http::uri::Authority;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::failure::Failure;

/// Middleware that responds with 403 unless `Host` is an IP address or `localhost`.
pub(super) async fn only_local(request: Request, next: Next) -> Response {
    if request.headers().get_all(HOST).iter().all(|host| is_local(host.as_bytes())) {
        return next.run(request).await;
    }
    Failure::forbidden("on loopback, the Host header must be an IP address or localhost").into_response()
}

/// Returns whether `host` is `localhost` or an IP address, neither of which a third party can rebind.
fn is_local(host: &[u8]) -> bool {
    let Ok(authority) = Authority::try_from(host) else { return false };
    let host = authority.host();
    let address = host.trim_start_matches('[').trim_end_matches(']');
    host.eq_ignore_ascii_case("localhost") || address.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_localhost_and_ip_addresses_are_accepted() {
        for good in [
            "127.0.0.1:8000",
            "127.0.0.1",
            "10.0.0.1:80",
            "[::1]:8000",
            "[::1]",
            "localhost:8000",
            "LocalHost",
        ] {
            assert!(is_local(good.as_bytes()), "{good}");
        }
        for bad in [
            "evil.example:8000",
            "evil.example",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "",
            "a b",
        ] {
            assert!(!is_local(bad.as_bytes()), "{bad}");
        }
    }
}
