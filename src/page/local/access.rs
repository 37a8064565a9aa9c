//! Decides who may use the local page: only a browser that has the secret from the printed link, and no other web site.
//!
//! The secret travels in a header and not in a cookie, because a browser would send a cookie to every port of the host,
//! and so to other users' servers.

use super::{Error, Shared};
use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use leasehold_rpc::security::peer::{hash, same};

const LOGIN: &str = "leasehold-login";

fn forbidden(why: &str) -> Error {
    Error(StatusCode::FORBIDDEN, why.to_owned())
}

/// Whether `host` names loopback. Any port will do, because the browser may be at the other end of a port forwarding.
fn is_loopback(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|it| ["127.0.0.1", "localhost", "[::1]"].contains(&it.host()))
}

/// Refuses a request whose `Host` is not a loopback name, which guards against DNS rebinding. Also refuses a request
/// whose `Origin` is another site.
pub(super) async fn check_site(request: Request, next: Next) -> Result<Response, Error> {
    let headers = request.headers();
    let host = headers.get(header::HOST).and_then(|it| it.to_str().ok()).filter(|it| is_loopback(it));
    let host = host.ok_or_else(|| forbidden("Host: expected 127.0.0.1, localhost or [::1]"))?;
    if headers.get(header::ORIGIN).is_some_and(|origin| *origin != format!("http://{host}")) {
        return Err(forbidden("Origin: other sites may not use this page"));
    }
    Ok(next.run(request).await)
}

/// Refuses a request without the link's secret, and a change if the page is read-only.
pub(super) async fn check_login(local: Shared, request: Request, next: Next) -> Result<Response, Error> {
    let given = request.headers().get(LOGIN).map(HeaderValue::as_bytes).unwrap_or_default();
    if !same(&hash(local.login.as_bytes()), &hash(given)) {
        let why = "open the link that `shard-manager page` or `shard-manager dev` has printed";
        return Err(Error(StatusCode::UNAUTHORIZED, why.to_owned()));
    }
    if local.options.read_only && !request.method().is_safe() {
        return Err(forbidden("this page was started with --read-only"));
    }
    Ok(next.run(request).await)
}
